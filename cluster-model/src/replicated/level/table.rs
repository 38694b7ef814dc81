//! Computes the level of a value from tables that list every field and variant.

use std::collections::{BTreeMap, BTreeSet};

use crate::feature_levels::{CPU_FEATURES, FIRST, HARDWARE_REVISIONS};
use crate::ids::{
    DiskId, Incarnation, LogIndex, MigrationId, Name, NodeId, OperationId, RequestId, SnapshotId,
    Token, VmId, VolumeId,
};
use crate::replicated::cpu::CpuFeatures;
use crate::replicated::state::replicas::{PassId, ReplicaId};
use crate::replicated::state::{
    CpuBaseline, CpuFlags, FeatureMask, HostKey, QemuVersion, SegmentSet, VmUuid, Wwid, Wwn,
};
use crate::replicated::trust::Sha256;

/// A part of a log entry.
pub(super) trait Leveled {
    /// The lowest level whose nodes can read this value.
    fn min_level(&self) -> u32;

    /// The level of each of the type's fields and variants.
    #[cfg(test)]
    fn listed() -> Vec<u32> {
        Vec::new()
    }
}

/// Implements [`Leveled`] as the maximum over a value's type or variant, its fields and their contents.
///
/// The generated patterns have no wildcard and no `..`, so a field, variant or type that is not listed does not compile.
///
/// | Entry | Meaning |
/// |---|---|
/// | `struct Type = LEVEL { … }`, `Variant { … } = LEVEL` | The level that introduced the type or variant |
/// | `field` | The field is as old as its type or variant |
/// | `field = LEVEL` | The field was added later, and counts unless it has its type's default value |
/// | `field = LEVEL if condition` | The field counts while the condition holds |
macro_rules! levels {
    ($($item:ident $name:ident $(= $level:ident)? { $($body:tt)* })*) => {
        $(levels!(@$item $name $($level)? { $($body)* });)*

        /// The level of every listed field and variant.
        #[cfg(test)]
        pub(super) fn listed() -> Vec<u32> {
            [$(<$name as super::table::Leveled>::listed()),*].concat()
        }
    };
    (@struct $name:ident $level:ident {
        $($field:ident $(= $since:ident $(if $used:expr)?)?),* $(,)?
    }) => {
        impl super::table::Leveled for $name {
            fn min_level(&self) -> u32 {
                let $name { $($field),* } = self;
                $level $(.max(levels!(@field $field $($since $(, $used)?)?)))*
            }

            #[cfg(test)]
            fn listed() -> Vec<u32> {
                vec![$($level $(.max($since))?),*]
            }
        }
    };
    (@enum $name:ident {$(
        $variant:ident
        $(($($part:ident),*))?
        $({ $($field:ident $(= $since:ident $(if $used:expr)?)?),* $(,)? })?
        = $level:ident
    ),* $(,)?}) => {
        impl super::table::Leveled for $name {
            fn min_level(&self) -> u32 {
                match self {$(
                    $name::$variant $(($($part),*))? $({ $($field),* })? => $level
                        $($(.max(levels!(@field $part)))*)?
                        $($(.max(levels!(@field $field $($since $(, $used)?)?)))*)?,
                )*}
            }

            #[cfg(test)]
            fn listed() -> Vec<u32> {
                [$(&[FIRST $($(, FIRST $(.max($since))?)*)?].map(|own| own.max($level))[..]),*].concat()
            }
        }
    };
    (@field $field:ident) => {
        super::table::Leveled::min_level($field)
    };
    (@field $field:ident $since:ident) => {
        levels!(@field $field $since, !super::table::is_default($field))
    };
    (@field $field:ident $since:ident, $used:expr) => {
        if $used {
            $since.max(levels!(@field $field))
        } else {
            FIRST
        }
    };
}

pub(super) use levels;

pub(super) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Implements [`Leveled`] for types that are serialized as one number, string or boolean.
macro_rules! scalars {
    ($($name:ty),* $(,)?) => {$(
        impl Leveled for $name {
            fn min_level(&self) -> u32 {
                FIRST
            }
        }
    )*};
}

scalars! {
    bool, u8, u16, u32, u64, i64, String, Name, Sha256, VmUuid, Token, Incarnation, LogIndex,
    DiskId, MigrationId, NodeId, OperationId, RequestId, SnapshotId, VmId, VolumeId,
    CpuBaseline, CpuFlags, FeatureMask, HostKey, SegmentSet, Wwid, Wwn, PassId, ReplicaId,
}

impl Leveled for QemuVersion {
    fn min_level(&self) -> u32 {
        let QemuVersion(major, minor) = self;
        major.min_level().max(minor.min_level())
    }
}

impl Leveled for CpuFeatures {
    fn min_level(&self) -> u32 {
        match self.arch_capabilities() {
            Some(_) => HARDWARE_REVISIONS,
            None => CPU_FEATURES,
        }
    }
}

fn highest<'v, T: Leveled + 'v>(values: impl IntoIterator<Item = &'v T>) -> u32 {
    values.into_iter().map(T::min_level).fold(FIRST, u32::max)
}

impl<T: Leveled> Leveled for Box<T> {
    fn min_level(&self) -> u32 {
        T::min_level(self)
    }
}

impl<T: Leveled> Leveled for std::sync::Arc<T> {
    fn min_level(&self) -> u32 {
        T::min_level(self)
    }
}

impl<T: Leveled> Leveled for Option<T> {
    fn min_level(&self) -> u32 {
        highest(self)
    }
}

impl<T: Leveled> Leveled for Vec<T> {
    fn min_level(&self) -> u32 {
        highest(self)
    }
}

impl<T: Leveled> Leveled for BTreeSet<T> {
    fn min_level(&self) -> u32 {
        highest(self)
    }
}

impl<K: Leveled, V: Leveled> Leveled for BTreeMap<K, V> {
    fn min_level(&self) -> u32 {
        highest(self.keys()).max(highest(self.values()))
    }
}

impl<A: Leveled, B: Leveled> Leveled for (A, B) {
    fn min_level(&self) -> u32 {
        self.0.min_level().max(self.1.min_level())
    }
}

impl<A: Leveled, B: Leveled, C: Leveled> Leveled for (A, B, C) {
    fn min_level(&self) -> u32 {
        let (a, b, c) = self;
        a.min_level().max(b.min_level()).max(c.min_level())
    }
}
