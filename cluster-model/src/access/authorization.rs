//! Authenticates callers and authorizes every call of the admin API.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::fmt;

use crate::access::Call;
use crate::access::call::Scope;
use crate::ids::{Name, NodeId};
use crate::replicated::state::{ClusterState, DiskSource, DiskSpec, San, Vm, VmSpec};
use crate::replicated::trust::{Role, Sha256};

/// The caller's identity, as authenticated by the listener that accepted the request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CallerIdentity {
    /// A client of the node's Unix socket, which only the service user and root can open. Has full access.
    Local {
        /// The user ID that the kernel reports.
        uid: u32,
    },
    /// A node acting for itself, identified by its certificate. Has read-only access. A node that forwards a user's
    /// call sends that user's credential instead. [`ClusterState::may_propose`] governs its proposals.
    Node(NodeId),
    /// The holder of an access token.
    Bearer(Bearer),
    /// A trusted cluster, identified by a certificate under its root. May send VMs, but make no API call.
    Foreign(Name),
    /// A caller without valid credentials.
    Nobody,
}

/// The identity and permissions of an access token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bearer {
    /// The token's id.
    pub token: String,
    pub user: Name,
    pub role: Role,
    /// Limits the token to VMs with one of these tags. If empty, the token covers all VMs and the cluster.
    pub tags: BTreeSet<Name>,
}

impl CallerIdentity {
    /// Returns the caller's role, or `None` if the caller has no access.
    pub fn role(&self) -> Option<Role> {
        match self {
            CallerIdentity::Local { .. } => Some(Role::Admin),
            CallerIdentity::Node(_) => Some(Role::Viewer),
            CallerIdentity::Bearer(bearer) => Some(bearer.role),
            CallerIdentity::Foreign(_) | CallerIdentity::Nobody => None,
        }
    }

    /// Returns the tags that the caller is limited to, if any.
    pub fn narrowed_to(&self) -> Option<&BTreeSet<Name>> {
        match self {
            CallerIdentity::Bearer(bearer) if !bearer.tags.is_empty() => Some(&bearer.tags),
            CallerIdentity::Bearer(_)
            | CallerIdentity::Local { .. }
            | CallerIdentity::Node(_)
            | CallerIdentity::Foreign(_)
            | CallerIdentity::Nobody => None,
        }
    }

    /// Whether lists show this VM and its related records to the caller.
    pub fn sees(&self, vm: &Vm) -> bool {
        self.role().is_some()
            && self
                .narrowed_to()
                .is_none_or(|tags| !tags.is_disjoint(&vm.spec.tags))
    }
}

impl fmt::Display for CallerIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CallerIdentity::Local { uid } => write!(f, "the local user {uid}"),
            CallerIdentity::Node(node) => write!(f, "{node}"),
            CallerIdentity::Bearer(bearer) => {
                write!(f, "{} ({})", bearer.user, bearer.role.as_str())
            }
            CallerIdentity::Foreign(cluster) => write!(f, "the cluster `{cluster}`"),
            CallerIdentity::Nobody => f.write_str("a caller without a token"),
        }
    }
}

/// The permission that a denied caller lacks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Needs {
    /// A token with at least this role.
    Role(Role),
    /// A VM with one of the token's tags. Does not reveal whether the requested VM exists.
    Tags(BTreeSet<Name>),
    /// A token that is not limited to tags.
    Unnarrowed(BTreeSet<Name>),
}

impl fmt::Display for Needs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |tags: &BTreeSet<Name>| {
            let tags: Vec<&str> = tags.iter().map(Name::as_str).collect();
            tags.join(", ")
        };
        match self {
            Needs::Role(role) => write!(
                f,
                "it requires the role {0}; ask an admin for a token: clusterctl token create USER --role {0}",
                role.as_str()
            ),
            Needs::Tags(tags) => write!(
                f,
                "the token is limited to VMs tagged {}; choose one of those, or ask an admin for a token with another tag",
                list(tags)
            ),
            Needs::Unnarrowed(tags) => write!(
                f,
                "the token is limited to VMs tagged {}; this call requires a token without tags",
                list(tags)
            ),
        }
    }
}

/// A denied call and the permission that it needs. Does not reveal which objects exist.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{who} may not call {call}: {needs}")]
pub struct Denied {
    /// A description of the caller.
    pub who: String,
    pub call: Call,
    pub needs: Needs,
}

/// Checks that the caller may make a call, on the VM `on` if the call concerns one.
///
/// For a list, pass no VM and filter with [`CallerIdentity::sees`]. For a new VM, use [`authorise_new`].
pub fn authorise(who: &CallerIdentity, call: Call, on: Option<&Vm>) -> Result<(), Denied> {
    authorise_tagged(who, call, on.map(|vm| &vm.spec.tags))
}

/// Checks that the caller may create this VM.
///
/// # Errors
/// A token that is limited to tags may create only VMs with one of those tags, and may not attach a kept file, which
/// can hold anyone's data.
pub fn authorise_new(
    who: &CallerIdentity,
    spec: &VmSpec,
    disks: &[DiskSpec],
) -> Result<(), Denied> {
    authorise_tagged(who, Call::VmCreate, Some(&spec.tags))?;
    let mut sources = disks.iter().map(|disk| &disk.source);
    match who.narrowed_to() {
        Some(tags) if sources.any(|source| *source == DiskSource::Existing) => Err(Denied {
            who: who.to_string(),
            call: Call::VmCreate,
            needs: Needs::Unnarrowed(tags.clone()),
        }),
        _ => Ok(()),
    }
}

pub(crate) fn authorise_tagged(
    who: &CallerIdentity,
    call: Call,
    machine: Option<&BTreeSet<Name>>,
) -> Result<(), Denied> {
    let denied = |needs| {
        Err(Denied {
            who: who.to_string(),
            call,
            needs,
        })
    };
    if who.role() < Some(call.role()) {
        return denied(Needs::Role(call.role()));
    }
    let Some(tags) = who.narrowed_to() else {
        return Ok(());
    };
    let touches = machine.map(|machine| !machine.is_disjoint(tags));
    match (call.scope(), touches) {
        (Scope::Look, None | Some(true)) | (Scope::Machine, Some(true)) => Ok(()),
        (Scope::Look, Some(false)) | (Scope::Machine, None | Some(false)) => {
            denied(Needs::Tags(tags.clone()))
        }
        (Scope::Cluster, _) => denied(Needs::Unnarrowed(tags.clone())),
    }
}

/// The reason for rejecting an access token.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenRefusal {
    /// The token does not exist or the secret is wrong. The caller cannot tell which.
    #[error(
        "this access token is unknown or was revoked; ask an admin for another one: clusterctl token create"
    )]
    Unknown,
    #[error("this access token has expired; ask an admin for another one: clusterctl token create")]
    Expired,
}

impl ClusterState {
    /// Checks that the caller may create a VM with `spec`, or change a VM from `before` to `spec`. The node that
    /// receives a request checks this, and so does the leader for a request from a learner.
    ///
    /// # Errors
    /// A token that is limited to tags may not attach a kept file or a device, which can hold anyone's data,
    /// may not remove a tag that it does not have, and must pass [`ClusterState::check_team_rules`]. Only an admin
    /// without tags may attach a LUN or a Fibre Channel adapter.
    pub fn authorize_spec(
        &self,
        who: &CallerIdentity,
        before: Option<&VmSpec>,
        spec: &VmSpec,
        new_disks: &[DiskSpec],
    ) -> Result<(), Denied> {
        let call = before.map_or(Call::VmCreate, |_| Call::VmSet);
        authorise_new(who, spec, new_disks).map_err(|denied| Denied { call, ..denied })?;
        let none = San::default();
        let [had, wanted] = [before, Some(spec)]
            .map(|it| it.and_then(|it| it.boot.pc()).map_or(&none, |pc| &pc.san));
        let lacks = match who.narrowed_to() {
            _ if wanted.is_within(had) => None,
            _ if who.role() < Some(Role::Admin) => Some(Needs::Role(Role::Admin)),
            tags => tags.cloned().map(Needs::Unnarrowed),
        };
        if let Some(needs) = lacks {
            let who = who.to_string();
            return Err(Denied { who, call, needs });
        }
        let Some(tags) = who.narrowed_to() else {
            return Ok(());
        };
        let mut volumes = new_disks
            .iter()
            .filter_map(|disk| self.volume_named(&disk.volume));
        let mut removed = before
            .iter()
            .flat_map(|before| before.tags.difference(&spec.tags));
        if volumes.any(|volume| volume.is_device())
            || removed.any(|tag| !tags.contains(tag))
            || self.check_team_rules(who, before, spec).is_err()
        {
            return Err(Denied {
                who: who.to_string(),
                call,
                needs: Needs::Unnarrowed(tags.clone()),
            });
        }
        Ok(())
    }

    /// Authenticates an access token by the hash of the presented secret.
    ///
    /// Always compute the hash from the secret. A presented hash proves nothing, because every replica stores it.
    ///
    /// # Errors
    /// If the token is unknown or expired. Expiry is reported only if the secret is correct.
    pub fn bearer(
        &self,
        token: &str,
        secret_hash: &Sha256,
        now_ms: u64,
    ) -> Result<CallerIdentity, TokenRefusal> {
        let known = self
            .trust
            .access_tokens
            .get(token)
            .filter(|known| known.secret_hash.matches(secret_hash))
            .ok_or(TokenRefusal::Unknown)?;
        if known.expires_at_ms <= now_ms {
            return Err(TokenRefusal::Expired);
        }
        Ok(CallerIdentity::Bearer(Bearer {
            token: token.to_owned(),
            user: known.user.clone(),
            role: known.role,
            tags: known.tags.clone(),
        }))
    }
}
