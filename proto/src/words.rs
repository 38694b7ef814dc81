//! The names of the API's enum values in JSON and in tables.

use std::fmt;

use crate::admin::{
    Bus, CpuModel, DrainState, FileState, FindingState, Firmware, HotGuest, ImageKind,
    JoinTokenState, LeaseState, MigrationState, NicModel, NodeState, OnEnd, OnIsolation, Os,
    RuleKind, Transport, VmState, VolumeState,
};

/// Defines the names of an enum's values, and a serde module that uses them.
macro_rules! words {
    ($($module:ident: $kind:ident { $($value:ident = $word:literal,)* })*) => {
        /// The word for value `number` of the enum with this protobuf name, such as `VmState`.
        pub fn of_number(enumeration: &str, number: i32) -> Option<&'static str> {
            match enumeration {
                $(stringify!($kind) => $kind::try_from(number).ok().map($kind::word),)*
                _ => None,
            }
        }
        $(
        impl $kind {
            /// Returns the value's name.
            pub const fn word(self) -> &'static str {
                match self { $($kind::$value => $word,)* }
            }

            /// Parses a value's name.
            pub fn of_word(word: &str) -> Option<$kind> {
                match word {
                    $($word => Some($kind::$value),)*
                    _ => None,
                }
            }
        }

        impl fmt::Display for $kind {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(self.word())
            }
        }

        pub(crate) mod $module {
            use serde::de::Error;
            use serde::{Deserialize, Deserializer, Serializer};

            use super::$kind;

            // serde passes every field by reference.
            #[allow(clippy::trivially_copy_pass_by_ref)]
            pub(crate) fn serialize<S: Serializer>(value: &i32, to: S) -> Result<S::Ok, S::Error> {
                to.serialize_str($kind::try_from(*value).unwrap_or_default().word())
            }

            pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<i32, D::Error> {
                let word = String::deserialize(from)?;
                let known: &[&str] = &[$($word),*];
                $kind::of_word(&word)
                    .map(i32::from)
                    .ok_or_else(|| {
                        D::Error::custom(format!("unknown value `{word}`; expected one of {}", known.join(", ")))
                    })
            }
        }
    )*};
}

/// Serializes large numbers as hexadecimal text, because many JSON readers lose precision above 2^53 (RFC 8259, section
/// 6).
pub(crate) mod number {
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};

    // serde passes every field by reference.
    #[allow(clippy::trivially_copy_pass_by_ref)]
    pub(crate) fn serialize<S: Serializer>(value: &u64, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(&format_args!("{value:x}"))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
        u64::from_str_radix(&String::deserialize(from)?, 16).map_err(D::Error::custom)
    }
}

words! {
    node_state: NodeState {
        Unknown = "unknown",
        Joining = "joining",
        Up = "up",
        Suspect = "suspect",
        Draining = "draining",
        Drained = "drained",
        Leaving = "leaving",
        Lost = "lost",
        Quarantined = "quarantined",
        Isolated = "isolated",
        Cordoned = "cordoned",
    }
    finding_state: FindingState {
        Unknown = "unknown",
        Ok = "ok",
        Warning = "warning",
        Failed = "failed",
    }
    drain_state: DrainState {
        NotDraining = "not-draining",
        Draining = "draining",
        Drained = "drained",
        Incomplete = "incomplete",
    }
    on_isolation: OnIsolation {
        Freeze = "freeze",
        RunUntilFenced = "run-until-fenced",
    }
    on_end: OnEnd {
        Restart = "restart",
        Stop = "stop",
    }
    hot_guest: HotGuest {
        Usual = "usual",
        Slow = "slow",
        Leave = "leave",
        Stop = "stop",
        PostCopy = "post-copy",
    }
    transport: Transport {
        Usual = "usual",
        Tcp = "tcp",
        Compression = "compression",
        Multichannel = "multichannel",
        Rdma = "rdma",
    }
    cpu_model: CpuModel {
        Common = "common",
        Host = "host",
    }
    firmware: Firmware {
        Bios = "bios",
        Uefi = "uefi",
        UefiSecure = "uefi-secure",
    }
    os: Os {
        Linux = "linux",
        Windows11 = "windows-11",
        Windows2025 = "windows-2025",
        Other = "other",
    }
    bus: Bus {
        Virtio = "virtio",
        Scsi = "scsi",
        Sata = "sata",
        Nvram = "nvram",
    }
    nic_model: NicModel {
        Virtio = "virtio",
        E1000e = "e1000e",
    }
    image_kind: ImageKind {
        Disk = "disk",
        Iso = "iso",
        Firmware = "firmware",
    }
    vm_state: VmState {
        Unknown = "unknown",
        Waiting = "waiting",
        Starting = "starting",
        Running = "running",
        Migrating = "migrating",
        Frozen = "frozen",
        Refused = "refused",
        Stopping = "stopping",
        Stopped = "stopped",
        Held = "held",
        Lost = "lost",
        Failed = "failed",
        Exported = "exported",
        Paused = "paused",
    }
    volume_state: VolumeState {
        Unknown = "unknown",
        Healthy = "healthy",
        ReadOnly = "read-only",
        Unreachable = "unreachable",
    }
    file_state: FileState {
        Unknown = "unknown",
        Disk = "disk",
        Kept = "kept",
        Deleting = "deleting",
        Image = "image",
        Temporary = "temporary",
        Trashed = "trashed",
    }
    lease_state: LeaseState {
        Unowned = "unowned",
        Held = "held",
        Frozen = "frozen",
    }
    migration_state: MigrationState {
        Unknown = "unknown",
        Queued = "queued",
        Active = "active",
        CutOver = "cut-over",
        Aborted = "aborted",
    }
    rule_kind: RuleKind {
        Unknown = "unknown",
        Affinity = "affinity",
        AntiAffinity = "anti-affinity",
        PossibleOwners = "possible-owners",
        PreferredOwners = "preferred-owners",
    }
    join_token_state: JoinTokenState {
        Waiting = "waiting",
        Used = "used",
        Expired = "expired",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::{VmSpec, VmView, vm_spec};

    #[test]
    fn a_state_is_a_word_in_json_and_back() {
        let vm = VmView {
            state: VmState::Migrating.into(),
            ..VmView::default()
        };
        let json = serde_json::to_value(&vm).expect("JSON");
        assert_eq!(json["state"], "migrating");
        assert_eq!(serde_json::from_value::<VmView>(json).expect("a view"), vm);
    }

    #[test]
    fn a_spec_is_read_as_people_write_it() {
        let text =
            r#"{"vcpus": 2, "boot": {"self-check": {"dirty_mib_s": 5}}, "on_reboot": "stop"}"#;
        let spec: VmSpec = serde_json::from_str(text).expect("a spec");
        assert_eq!((spec.vcpus, spec.on_reboot()), (2, OnEnd::Stop));
        assert!(
            matches!(spec.boot, Some(vm_spec::Boot::SelfCheck(guest)) if guest.dirty_mib_s == 5)
        );
        for wrong in [r#"{"colour": "red"}"#, r#"{"on_crash": "weep"}"#] {
            assert!(serde_json::from_str::<VmSpec>(wrong).is_err(), "{wrong}");
        }
    }
}
