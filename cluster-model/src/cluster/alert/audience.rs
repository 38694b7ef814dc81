//! Decides who sees an alert, from its objects and its least role.

use std::collections::BTreeSet;

use crate::ids::Name;
use crate::replicated::event::Object;
use crate::replicated::state::{ClusterState, Vm};
use crate::replicated::trust::Role;
use crate::text::worded;

/// An alert that is worded for one [`Reader`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ActiveAlert {
    /// The stable name of the alert's kind.
    pub kind: &'static str,
    /// The start time in ms since the Unix epoch, or 0 if it was not recorded.
    pub since_ms: u64,
    /// The message. Outside a [`Reader::quote`], it names no VM that is not in `objects`.
    pub says: String,
    pub objects: Vec<Object>,
    pub least_role: Role,
}

impl ActiveAlert {
    /// An alert for every role.
    pub fn new(kind: &'static str, objects: &[Object], says: String) -> ActiveAlert {
        ActiveAlert {
            kind,
            since_ms: 0,
            says,
            objects: objects.to_vec(),
            least_role: Role::Viewer,
        }
    }

    /// Whether the reader has the alert's role and sees all its objects.
    pub fn is_for(&self, state: &ClusterState, reader: &dyn Reader) -> bool {
        reader.has_role(self.least_role)
            && self.objects.iter().all(|it| reader.sees_object(state, *it))
    }
}

/// The recipient of alerts or events.
pub trait Reader {
    /// Whether the reader has this role for the whole cluster.
    fn has_role(&self, role: Role) -> bool;

    /// The tags to which the reader is limited, if any.
    fn tags(&self) -> Option<&BTreeSet<Name>>;

    /// Words a stored error or reason, which may name any VM.
    fn quote(&self, stored: &str) -> String;

    fn sees(&self, vm: &Vm) -> bool {
        self.tags()
            .is_none_or(|tags| !tags.is_disjoint(&vm.spec.tags))
    }

    /// A reader with tags sees no deleted VM.
    fn sees_object(&self, state: &ClusterState, object: Object) -> bool {
        match (object, self.tags()) {
            (Object::Vm(vm), Some(_)) => state.vms.get(&vm).is_some_and(|vm| self.sees(vm)),
            _ => true,
        }
    }
}

/// Reads everything, as the metrics, the webhook and alert mail do.
#[derive(Clone, Copy, Debug)]
pub struct Unrestricted;

impl Reader for Unrestricted {
    fn has_role(&self, _: Role) -> bool {
        true
    }

    fn tags(&self) -> Option<&BTreeSet<Name>> {
        None
    }

    fn quote(&self, stored: &str) -> String {
        worded(stored)
    }
}
