//! Lists every kind of stored message, with its facts and its current wording.
//!
//! A wording can change at any time, and may use any of the kind's facts as `{name}`. The names of kinds and facts are
//! stored: once they are released, never rename or remove them.

use std::collections::BTreeMap;
use std::sync::LazyLock;

/// A kind, the names of its facts, and its wording.
pub(crate) type Message = (&'static str, &'static [&'static str], &'static str);

/// Defines messages as `Kind(fact, …) "wording"`, and a type for each, against which `text!` is checked.
macro_rules! messages {
    ($($kind:ident $(($($fact:ident),+))? $wording:literal)*) => {
        $(
            #[allow(dead_code, reason = "a stored kind outlives the code that produced it")]
            pub(crate) struct $kind { $($(pub(crate) $fact: ()),+)? }
        )*

        pub(super) const MESSAGES: &[super::Message] =
            &[$((stringify!($kind), &[$($(stringify!($fact)),+)?], $wording)),*];
    };
}

mod cluster;
mod migrations;
mod operations;
mod placement;
mod rejections;
mod remotes;
mod replicas;
mod storage;
mod vms;

pub(crate) use self::cluster::*;
pub(crate) use self::migrations::*;
pub(crate) use self::operations::*;
pub(crate) use self::placement::*;
pub(crate) use self::rejections::*;
pub(crate) use self::remotes::*;
pub(crate) use self::replicas::*;
pub(crate) use self::storage::*;
pub(crate) use self::vms::*;

pub(crate) fn all() -> Vec<Message> {
    [
        cluster::MESSAGES,
        migrations::MESSAGES,
        operations::MESSAGES,
        placement::MESSAGES,
        rejections::MESSAGES,
        remotes::MESSAGES,
        replicas::MESSAGES,
        storage::MESSAGES,
        vms::MESSAGES,
    ]
    .concat()
}

pub(super) fn wording(kind: &str) -> Option<&'static str> {
    static WORDINGS: LazyLock<BTreeMap<&str, &str>> = LazyLock::new(|| {
        let messages = all().into_iter();
        messages.map(|(kind, _, wording)| (kind, wording)).collect()
    });
    WORDINGS.get(kind).copied()
}
