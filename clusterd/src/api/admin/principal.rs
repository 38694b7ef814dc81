//! Authenticates and authorizes the caller of the admin API, and records it with each change.
//!
//! Only the request pipeline creates a [`Principal`]. A handler checks access to a VM again when it looks the VM up
//! ([`Principal::may_touch`]), because its tags may have changed since.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

use cluster_model::access::Activity;
use cluster_model::access::{self, Call, CallerIdentity, Sha256};
use cluster_model::{ClusterState, DiskSpec, Name, Object, Vm, VmId, VmSpec};
use prost::Message;
use proto::token::{normalize_bearer, parse_bearer};
use tonic::metadata::MetadataMap;
use tonic::{Code, Request, Status};

use super::error::{invalid, name, status};
use super::pipeline::{AuthenticationKey, digest};
use crate::resources::net::{Caller, Credential};

/// The metadata key in which a forwarding node names the local user.
const FOR_LOCAL: &str = "baton-for-local";
/// The only host directory from which non-admins and tokens with tags may use images and kernels.
const IMAGE_FOLDER: &str = "/var/lib/baton/images/";

/// The caller of an API call. A handler receives it after the call has passed every stage of the pipeline.
#[derive(Clone, Debug)]
pub struct Principal {
    who: CallerIdentity,
    call: Call,
    from: String,
    credential: Option<String>,
    /// A digest of the request.
    content: u64,
    /// The cluster's format level, on which the digest depends.
    level: u32,
    /// The request's target as the client wrote it, and the object that the pipeline found for it.
    target: Option<(String, Object)>,
    /// Whether the caller is this host's shutdown hook.
    pub(super) is_host_hook: bool,
    /// Goes back to the caller with the reply.
    pub(super) warning: Arc<OnceLock<String>>,
}

impl Principal {
    /// Authenticates the caller. `now_ms` is the wall time for token expiry.
    pub(super) fn prove(
        _: AuthenticationKey,
        call: Call,
        request: &Request<()>,
        state: &ClusterState,
        now_ms: u64,
    ) -> Result<Principal, Status> {
        let caller = request
            .extensions()
            .get::<Caller>()
            .cloned()
            .ok_or_else(|| Status::unauthenticated("cannot identify the caller"))?;
        let (who, credential) = match request.extensions().get::<web::LocalViewer>() {
            Some(viewer) => (local_viewer(&viewer.0)?, None),
            None => who(&caller, request.metadata(), state, now_ms)?,
        };
        let is_host_hook = matches!(caller.shown, Credential::Local { .. })
            && credential.is_none()
            && request.metadata().contains_key(super::HOST_HOOK);
        Ok(Principal {
            is_host_hook,
            who,
            call,
            from: caller.from,
            credential,
            content: 0,
            level: state.level,
            target: None,
            warning: Arc::default(),
        })
    }

    /// Authorizes the call before its handler runs. Only the check of tags waits until the VM is known.
    pub(super) fn may_call(&self) -> Result<(), Status> {
        let has_role = self.who.role() >= Some(self.call.role());
        if has_role && self.narrowed_to().is_some() && self.call.concerns_vm() {
            return Ok(());
        }
        allowed(self, None)
    }

    #[cfg(test)]
    pub(super) fn of(who: CallerIdentity, call: Call) -> Principal {
        Principal {
            who,
            call,
            from: "test".into(),
            credential: None,
            content: 0,
            level: 0,
            target: None,
            is_host_hook: false,
            warning: Arc::default(),
        }
    }

    /// Sets the digest of the encoded request, by which the log recognizes a retry.
    pub(super) fn set_content(&mut self, request: &[u8]) {
        self.content = digest(self.call, self.level, request);
    }

    /// Replaces the digest, for a request with parts that differ in each retry.
    pub(super) fn with_content(mut self, request: &impl Message) -> Principal {
        self.set_content(&request.encode_to_vec());
        self
    }

    pub(super) fn content(&self) -> u64 {
        self.content
    }

    pub(super) fn set_target(&mut self, text: &str, object: Object) {
        self.target = Some((text.to_owned(), object));
    }

    /// Returns the object that `text` meant when the request was admitted, if it is the request's target.
    pub(super) fn resolved(&self, text: &str) -> Option<Object> {
        let (written, object) = self.target.as_ref()?;
        (written == text).then_some(*object)
    }

    /// Identifies the caller in a request that is forwarded to another node.
    pub(super) fn forward_credentials(&self, metadata: &mut MetadataMap) {
        let (key, value) = match (&self.credential, &self.who) {
            (Some(credential), _) => ("authorization", credential.clone()),
            (None, CallerIdentity::Local { uid }) => (FOR_LOCAL, uid.to_string()),
            _ => return,
        };
        if let Ok(value) = value.parse() {
            metadata.insert(key, value);
        }
    }

    /// Returns the actor's name for the log. A local user's own claim is accepted, because only root and the daemon's
    /// user can open the socket.
    pub(super) fn name(&self, says: &str) -> String {
        match &self.who {
            CallerIdentity::Bearer(bearer) => bearer.user.to_string(),
            CallerIdentity::Local { .. } if says.is_empty() => "local".to_owned(),
            CallerIdentity::Local { .. } => says.to_owned(),
            CallerIdentity::Node(node) => node.to_string(),
            CallerIdentity::Foreign(_) | CallerIdentity::Nobody => "nobody".to_owned(),
        }
    }

    /// Builds the audit data for a change.
    pub(super) fn record(&self, reason: &str) -> cluster_model::AuditContext {
        cluster_model::AuditContext {
            from: self.from.clone(),
            reason: reason.to_owned(),
            method: self.call.to_string(),
            content: self.content,
            token: self.token_id(),
            expects: None,
        }
    }

    /// Builds the audit data for a call that writes no log entry. `refused` is empty if it succeeded.
    pub(super) fn activity(&self, object: &str, refused: &str) -> Activity {
        Activity {
            actor: self.name(""),
            token: self.token_id(),
            from: self.from.clone(),
            method: self.call.to_string(),
            object: object.to_owned(),
            target: self.target.as_ref().map(|(_, object)| *object),
            reason: String::new(),
            refused: refused.to_owned(),
        }
    }

    fn token_id(&self) -> String {
        match &self.who {
            CallerIdentity::Bearer(bearer) => bearer.token.clone(),
            _ => String::new(),
        }
    }

    /// The authenticated caller.
    pub(super) fn who(&self) -> &CallerIdentity {
        &self.who
    }

    /// Returns the caller's access token, for the leader to verify.
    pub(super) fn credential(&self) -> Option<&str> {
        self.credential.as_deref()
    }

    /// Returns the tags to which the caller is limited, if any.
    pub(super) fn narrowed_to(&self) -> Option<&BTreeSet<Name>> {
        self.who.narrowed_to()
    }

    /// Whether the caller may see this VM and its records.
    pub(super) fn sees(&self, vm: &Vm) -> bool {
        self.who.sees(vm)
    }

    /// Like `sees`, for a VM that may be deleted. A caller that is limited to tags cannot see those.
    pub(super) fn sees_records_of(&self, vm: Option<&Vm>) -> bool {
        vm.map_or(self.narrowed_to().is_none(), |vm| self.sees(vm))
    }

    /// Authorizes the call for a VM. A caller that is limited to tags does not learn whether a missing VM (`None`)
    /// exists.
    pub(super) fn may_touch(&self, vm: Option<&Vm>) -> Result<(), Status> {
        let Some(tags) = self.narrowed_to() else {
            return Ok(());
        };
        if vm.is_some_and(|vm| self.sees(vm)) {
            return allowed(self, vm);
        }
        // Clients look a VM up with this call, which the caller may make.
        if self.call == Call::VmList {
            let tags = tags.iter().map(Name::as_str).collect::<Vec<_>>().join(", ");
            let message = format!(
                "the token is limited to VMs tagged {tags}, and none of them has this name; list them: clusterctl vm list"
            );
            return Err(status(Code::PermissionDenied, "E-DENIED", message));
        }
        let denied = access::Denied {
            who: self.who.to_string(),
            call: self.call,
            needs: access::Needs::Tags(tags.clone()),
        };
        Err(refuse(self, &denied))
    }

    /// Refuses a command that uses a network, VLAN or volume outside the lists of the caller's team, or that deletes
    /// a recovery point without the role for it.
    pub(super) fn may_use(
        &self,
        state: &ClusterState,
        command: &cluster_model::Command,
    ) -> Result<(), Status> {
        let deletion = state.authorize_point_deletion(&self.who, command);
        deletion.map_err(|denied| refuse(self, &denied))?;
        let verdict = state.check_team_request(&self.who, command);
        verdict.map_err(|why| refuse_team(&self.who, &why))
    }

    /// Repeats the checks of an open call: the token may have been revoked or have expired, or the VM's tags changed.
    pub(super) fn recheck(
        &self,
        state: &ClusterState,
        vm: Option<VmId>,
        now_ms: u64,
    ) -> Result<(), Status> {
        if let Some(credential) = &self.credential {
            bearer(credential, state, now_ms)?;
        }
        vm.map_or(Ok(()), |vm| self.may_touch(state.vms.get(&vm)))
    }

    /// Refuses a specification that lacks the caller's tags, or names host files that only an admin without tags may
    /// use: such a file can be the disk of any VM.
    pub(super) fn may_create<'p>(
        &self,
        state: &ClusterState,
        before: Option<&VmSpec>,
        (spec, disks): (&VmSpec, &[DiskSpec]),
        files: impl Iterator<Item = &'p str>,
    ) -> Result<(), Status> {
        state
            .authorize_spec(&self.who, before, spec, disks)
            .map_err(|denied| refuse(self, &denied))?;
        if self.who.role() >= Some(access::Role::Admin) && self.narrowed_to().is_none() {
            return Ok(());
        }
        if spec.witness.is_some() {
            return Err(status(
                Code::PermissionDenied,
                "E-DENIED",
                "only an admin without tags may specify a witness file, because it is written on the hosts",
            ));
        }
        for path in files {
            let inside =
                path.starts_with(IMAGE_FOLDER) && !path.split('/').any(|part| part == "..");
            if !inside {
                return Err(status(
                    Code::PermissionDenied,
                    "E-DENIED",
                    format!(
                        "{path}: only an admin without tags may use images and kernels outside {IMAGE_FOLDER}"
                    ),
                ));
            }
        }
        Ok(())
    }

    /// Refuses an option that affects other teams, unless the caller is an admin without tags.
    pub(super) fn require_admin(&self, action: &str) -> Result<(), Status> {
        let who = self.who();
        if who.role() >= Some(cluster_model::access::Role::Admin) && who.narrowed_to().is_none() {
            return Ok(());
        }
        let message = format!("only an admin without tags may {action}");
        Err(super::error::status(
            tonic::Code::PermissionDenied,
            "E-DENIED",
            message,
        ))
    }
}

/// Identifies the caller, and returns its access token if it sent one.
fn who(
    caller: &Caller,
    metadata: &MetadataMap,
    state: &ClusterState,
    now_ms: u64,
) -> Result<(CallerIdentity, Option<String>), Status> {
    let text = |key: &str| metadata.get(key).and_then(|value| value.to_str().ok());
    if let Some(header) = text("authorization").map(normalize_bearer) {
        let who = bearer(&header, state, now_ms)?;
        return Ok((who, Some(header)));
    }
    let may_lead =
        |node| state.peer_standing(node) == access::MemberStatus::Member { may_lead: true };
    let who = match &caller.shown {
        Credential::Local { uid } => CallerIdentity::Local { uid: *uid },
        Credential::Node(identity) => match text(FOR_LOCAL).map(str::parse) {
            // Trust a voter's claim, because it could write to the log anyway.
            Some(Ok(uid)) if may_lead(identity.node) => CallerIdentity::Local { uid },
            _ => CallerIdentity::Node(identity.node),
        },
        Credential::Foreign(name) => CallerIdentity::Foreign(name.clone()),
        Credential::Remote(_) | Credential::Nothing => CallerIdentity::Nobody,
    };
    Ok((who, None))
}

/// The identity of a console session that has no token. Other nodes see its forwarded calls as this node's own, which
/// have the same role.
fn local_viewer(user: &str) -> Result<CallerIdentity, Status> {
    Ok(CallerIdentity::Bearer(cluster_model::Bearer {
        token: String::new(),
        user: name(user).or_else(|_| name("local"))?,
        role: access::Role::Viewer,
        tags: BTreeSet::new(),
    }))
}

fn bearer(header: &str, state: &ClusterState, now_ms: u64) -> Result<CallerIdentity, Status> {
    let refused = |why: String| status(Code::Unauthenticated, "E-TOKEN", why);
    let (id, secret) = parse_bearer(header).ok_or_else(|| {
        refused(
            "the access token is malformed; expected `Bearer BT1.…` with the whole token".into(),
        )
    })?;
    state
        .bearer(id, &Sha256(secret.hash()), now_ms)
        .map_err(|refusal| refused(refusal.to_string()))
}

fn allowed(principal: &Principal, on: Option<&Vm>) -> Result<(), Status> {
    access::authorise(&principal.who, principal.call, on)
        .map_err(|denied| refuse(principal, &denied))
}

pub(super) fn refuse(principal: &Principal, denied: &access::Denied) -> Status {
    metrics::counter!("clusterd_calls_refused_total").increment(1);
    tracing::warn!(from = principal.from, %denied, "refused");
    match principal.who {
        CallerIdentity::Nobody => status(
            Code::Unauthenticated,
            "E-TOKEN",
            "an access token is required; ask an admin for one (clusterctl token create), then run: clusterctl context add NAME HOST:PORT",
        ),
        CallerIdentity::Local { .. }
        | CallerIdentity::Node(_)
        | CallerIdentity::Bearer(_)
        | CallerIdentity::Foreign(_) => {
            status(Code::PermissionDenied, "E-DENIED", denied.to_string())
        }
    }
}

pub(super) fn refuse_team(
    who: &CallerIdentity,
    why: &cluster_model::access::TeamRefusal,
) -> Status {
    let scope = who.narrowed_to().into_iter().flatten();
    let scope = scope.map(Name::as_str).collect::<Vec<_>>().join(", ");
    let message = format!("the token is limited to VMs tagged {scope}, so {why}");
    status(Code::PermissionDenied, "E-DENIED", message)
}

/// Parses the tags of a request.
pub(super) fn tags(texts: &[String]) -> Result<BTreeSet<Name>, Status> {
    texts
        .iter()
        .map(|text| Name::new(text.as_str()).map_err(|error| invalid(format!("tag: {error}"))))
        .collect()
}
