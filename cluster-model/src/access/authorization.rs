//! Authenticates callers and authorizes every call of the admin API.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::fmt;

use crate::access::Call;
use crate::access::call::Scope;
use crate::ids::{Name, NodeId};
use crate::replicated::state::{ClusterState, DiskSource, DiskSpec, Vm, VmSpec};
use crate::replicated::trust::{Role, Sha256};

/// Who asks, as the edge that took the request has proved it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CallerIdentity {
    /// Over the node's own socket, which only its service and root can open: may do everything.
    Local {
        /// The kernel's word for it.
        uid: u32,
    },
    /// A node, by its certificate, for itself: it only looks. With a person's call it passes on what the person
    /// showed, and then it is the person who asks; what it may hand to the leader says
    /// [`ClusterState::may_propose`].
    Node(NodeId),
    /// Whoever showed an access token.
    Bearer(Bearer),
    /// A trusted cluster, by a certificate that leads to its root: its machines may come, it may call nothing.
    Foreign(Name),
    /// Whoever showed nothing that holds.
    Nobody,
}

/// What an access token says of whoever shows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bearer {
    /// The token's id.
    pub token: String,
    /// Whose it is.
    pub user: Name,
    /// What they may do.
    pub role: Role,
    /// To machines with one of these tags; empty: to all, and to the cluster.
    pub tags: BTreeSet<Name>,
}

impl CallerIdentity {
    /// What they may do at most, if anything.
    pub fn role(&self) -> Option<Role> {
        match self {
            CallerIdentity::Local { .. } => Some(Role::Admin),
            CallerIdentity::Node(_) => Some(Role::Viewer),
            CallerIdentity::Bearer(bearer) => Some(bearer.role),
            CallerIdentity::Foreign(_) | CallerIdentity::Nobody => None,
        }
    }

    /// The tags that they are narrowed to, if they are.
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

    /// Whether a list shows them this machine, and what is about it.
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

/// What would let a refused caller do it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Needs {
    /// A token of that role, or of a higher one.
    Role(Role),
    /// The caller's token is narrowed to these tags, and the machine has none of them (or there is none:
    /// which of both is not said).
    Tags(BTreeSet<Name>),
    /// A token that is not narrowed.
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
                "it requires the role {0}; ask an admin for a token: clusterctl token create --role {0}",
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

/// Who may not do what, and what would let them. Says nothing about what exists.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{who} may not call {call}: {needs}")]
pub struct Denied {
    /// Who asked, in words.
    pub who: String,
    /// For what.
    pub call: Call,
    /// What would let them.
    pub needs: Needs,
}

/// Whether somebody may make a call, on that machine if it is about one.
///
/// A list is asked for with no machine and shows what [`CallerIdentity::sees`]. A machine that is to be created is none
/// yet: [`authorise_new`].
///
/// # Errors
/// Who may not do what, and what role or tag would do.
pub fn authorise(who: &CallerIdentity, call: Call, on: Option<&Vm>) -> Result<(), Denied> {
    authorise_tagged(who, call, on.map(|vm| &vm.spec.tags))
}

/// Whether somebody may create such a machine.
///
/// # Errors
/// As [`authorise`]: whose token is narrowed to tags may only create machines that carry one of them, and none of a kept
/// file, which may be anybody's.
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

/// Why an access token is worth nothing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenRefusal {
    /// There is no such token, or that is not its secret: which of both is not said.
    #[error(
        "this access token is unknown or was revoked; ask an admin for another one: clusterctl token create"
    )]
    Unknown,
    /// Its time is over.
    #[error("this access token has expired; ask an admin for another one: clusterctl token create")]
    Expired,
}

impl ClusterState {
    /// Whether the caller may create a VM with this specification, or change one that had `before`.
    /// The node that takes a request asks this, and so does the leader for a request from a learner.
    ///
    /// # Errors
    /// A token that is limited to tags may not attach a kept file or a device, which can hold anyone's data,
    /// and may not remove a tag that it does not have.
    pub fn authorize_spec(
        &self,
        who: &CallerIdentity,
        before: Option<&VmSpec>,
        spec: &VmSpec,
        new_disks: &[DiskSpec],
    ) -> Result<(), Denied> {
        let call = before.map_or(Call::VmCreate, |_| Call::VmSet);
        authorise_new(who, spec, new_disks).map_err(|denied| Denied { call, ..denied })?;
        let Some(tags) = who.narrowed_to() else {
            return Ok(());
        };
        let mut volumes = new_disks
            .iter()
            .filter_map(|disk| self.volume_named(&disk.volume));
        let mut removed = before
            .iter()
            .flat_map(|before| before.tags.difference(&spec.tags));
        if volumes.any(|volume| volume.is_device()) || removed.any(|tag| !tags.contains(tag)) {
            return Err(Denied {
                who: who.to_string(),
                call,
                needs: Needs::Unnarrowed(tags.clone()),
            });
        }
        Ok(())
    }

    /// Who it is that shows an access token, given the hash of the secret they showed.
    ///
    /// A hash is no proof: it stands in every replica. Whoever asks this has hashed the secret itself.
    ///
    /// # Errors
    /// [`TokenRefusal`]; that a token has expired is said to those alone who know its secret.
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
