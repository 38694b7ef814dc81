//! Defines the records of the audit log.
//!
//! From level 4 the log has three lists with separate limits, so that refusals displace nothing else:
//!
//! ```text
//!  a user's command ─┬─ a change ───────────────────────► Trust::audit
//!                    ├─ a sign-in or sign-out ──────────► Trust::accesses
//!                    └─ rejected, of a token with tags ─► Trust::refusals
//!  a node's report ──┬─ a console or a download ────────► Trust::accesses
//!                    └─ a refused call or sign-in ──────► Trust::refusals
//! ```

use serde::{Deserialize, Serialize};

use crate::ids::LogIndex;
use crate::replicated::object::Object;
use crate::text::clip;

/// The changes kept in the state; older ones are in the nodes' own logs.
pub const AUDIT_MAX: usize = 4_096;
/// The reports in one log entry, which bounds the time that it takes to apply.
pub const ACTIVITY_REPORTS_MAX: usize = 64;
/// The longest text in a field of an activity. It holds a name, an address or the start of an error message.
const ACTIVITY_FIELD_BYTES_MAX: usize = 256;

/// The origin and reason of a user's request, carried in its log entry.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct AuditContext {
    /// The address that the request came from, or `local`.
    pub from: String,
    pub reason: String,
    /// The API method, such as `VmCreate`.
    pub method: String,
    /// A digest of the request, which is the same for a retry.
    #[serde(default)]
    pub content: u64,
    /// The ID of the caller's access token. A record has the token that a session was started with, and below level 4
    /// none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub token: String,
    /// The [revision](crate::ClusterState::revision_of) of the object from which the command was built, from level 6.
    /// A record does not keep it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expects: Option<u64>,
}

/// A request of a user.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct AuditRecord {
    pub index: LogIndex,
    /// Milliseconds since the Unix epoch.
    pub at_ms: u64,
    pub actor: String,
    pub asked: AuditContext,
    /// The request ID.
    pub request: String,
    /// The object, such as `vm/web-1`; empty for the cluster itself.
    pub object: String,
    /// The ID of the VM, node or volume that the request concerns, from level 5.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<Object>,
    /// The rejection; empty on success. Show it with [`crate::worded`].
    pub refused: String,
    /// The person of the session, or the user of the token.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub person: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub changes: Vec<FieldChange>,
    /// The number of changed fields that did not fit.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub changes_omitted: u32,
    /// The node that reported this activity; empty if the record describes its log entry's own command.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub node: String,
    /// The position among the reports of the log entry.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub sequence: u32,
    /// The number of further identical activities after `at_ms`.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub repeats: u32,
}

fn is_zero(number: &u32) -> bool {
    *number == 0
}

/// A changed field. An empty value was unset, or had its default. It is stored as an array, to keep snapshots small.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "[String; 3]", into = "[String; 3]")]
#[non_exhaustive]
pub struct FieldChange {
    /// A path, such as `disks.0.size_bytes`.
    pub field: String,
    pub old: String,
    pub new: String,
}

impl From<[String; 3]> for FieldChange {
    fn from([field, old, new]: [String; 3]) -> FieldChange {
        FieldChange { field, old, new }
    }
}

impl From<FieldChange> for [String; 3] {
    fn from(change: FieldChange) -> [String; 3] {
        [change.field, change.old, change.new]
    }
}

/// A request that is audited although it has no log entry of its own: a refusal, a console or a download.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Activity {
    pub actor: String,
    /// The ID of the caller's verified access token, if it has one.
    pub token: String,
    /// The address that the request came from, or `local`.
    pub from: String,
    /// The API method, such as `VmConsole`.
    pub method: String,
    /// The object, such as `vm/web-1`; empty for the cluster itself.
    pub object: String,
    /// The ID of the VM, node or volume that the request concerns, from level 5.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<Object>,
    pub reason: String,
    /// The refusal; empty if the request was allowed.
    pub refused: String,
}

impl Activity {
    /// Cuts each field to the length that a record keeps.
    #[must_use]
    pub fn shortened(self) -> Activity {
        let short = |text| clip(text, ACTIVITY_FIELD_BYTES_MAX);
        Activity {
            actor: short(self.actor),
            token: short(self.token),
            from: short(self.from),
            method: short(self.method),
            object: short(self.object),
            target: self.target,
            reason: short(self.reason),
            refused: short(self.refused),
        }
    }
}

/// An activity, as the node that served it reports it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ActivityReport {
    pub activity: Activity,
    /// See [`AuditRecord::person`]. The node looks it up, because the session may end before the report is applied.
    pub person: String,
    /// The first occurrence, in ms since the Unix epoch.
    pub at_ms: u64,
    /// The number of further occurrences.
    pub repeats: u32,
}
