//! API calls that pair clusters and list the remotes.

use cluster_model::remote::{self, Peer, RemoteCommand, printable, protocol};
use cluster_model::{ClusterState, Name, Sha256};
use proto::admin::{
    Allowance, ClusterLoad, Done, RemoteAddReply, RemoteAddRequest, RemoteListReply,
    RemoteListRequest, RemoteRemoveRequest, RemoteSetRequest, RemoteView,
};
use proto::token::{PairingToken, Secret};
use tonic::Status;

use super::{RemotesService, refused};
use crate::api::admin::access::tokens;
use crate::api::admin::error::{invalid, rejected};
use crate::api::admin::pipeline::Update;
use crate::api::admin::service::{ChangeRequest, name, parse_change, volume_named};
use crate::api::admin::{BackendError, Principal};
use crate::resources::certificates;
use crate::tasks::remote::client;

/// Returns the allowance of a remote, or of its unused invitation, after a request.
fn updated_allowance(
    state: &ClusterState,
    name: &Name,
    update: &Update,
    written: Option<Allowance>,
) -> Result<remote::Allowance, Status> {
    let invited = state
        .remotes
        .invitations
        .get(name)
        .filter(|it| it.used_by.is_none());
    let paired = state.remotes.peers.get(name).map(|it| &it.allowance);
    let stored = paired.or(invited.map(|it| &it.allowance));
    let mut stored = stored.and_then(allowance_view);
    if let Some(stored) = &mut stored {
        // An allowance still lists the volumes that were removed, which a request cannot name.
        stored.volumes.retain(|it| volume_named(state, it).is_ok());
    }
    let allowance = update.apply(written.unwrap_or_default(), stored)?;
    let volumes = allowance
        .volumes
        .iter()
        .map(|text| match volume_named(state, text)? {
            volume if volume.is_device() => Err(invalid(format!(
                "{text} is a block device and cannot receive disks"
            ))),
            volume => Ok(volume.name.clone()),
        });
    Ok(remote::Allowance {
        volumes: volumes.collect::<Result<_, _>>()?,
        networks: allowance.networks.into_iter().collect(),
        directories: allowance.directories.into_iter().collect(),
        memory_mib: allowance.memory_mib,
        vcpus: allowance.vcpus,
        storage_bytes: allowance.storage_bytes,
    })
}

fn allowance_view(allowance: &remote::Allowance) -> Option<Allowance> {
    Some(Allowance {
        volumes: allowance.volumes.iter().map(Name::to_string).collect(),
        networks: allowance.networks.iter().map(|it| printable(it)).collect(),
        directories: allowance
            .directories
            .iter()
            .map(|it| printable(it))
            .collect(),
        memory_mib: allowance.memory_mib,
        vcpus: allowance.vcpus,
        storage_bytes: allowance.storage_bytes,
    })
}

impl RemotesService {
    pub(super) async fn remote_add(
        &self,
        principal: &Principal,
        request: RemoteAddRequest,
    ) -> Result<RemoteAddReply, Status> {
        let update = Update::of(request.change.as_ref());
        let change = parse_change(principal, request.change)?;
        let (state, name) = (
            self.admin.state_for_update(&change).await?,
            name(&request.name)?,
        );
        let allowance = updated_allowance(&state, &name, &update, request.allowance)?;
        let own = protocol::own_identity(&state).ok_or(BackendError::NoCluster)?;
        let mut reply = RemoteAddReply {
            cluster: own.name.to_string(),
            ..RemoteAddReply::default()
        };
        if request.token.is_empty() {
            let token = self.invite(&change, name, allowance, request.ttl_s).await?;
            (reply.token, reply.expires_at_ms) = (token.line(), token.expires_at_ms);
            return Ok(reply);
        }
        if self.admin.answered(&change)?.is_some() {
            return Ok(reply);
        }
        let token =
            PairingToken::parse(&request.token).map_err(|error| invalid(error.to_string()))?;
        // Run this cluster's checks before the token is consumed.
        let pair = |identity| RemoteCommand::Pair {
            name: name.clone(),
            identity,
            allowance: allowance.clone(),
        };
        (state.may_write(&pair(own.clone()).into()))
            .and_then(|()| state.may_pair(&name, Some(&token.cluster), &allowance))
            .map_err(|rejection| rejected(&state, &rejection))?;
        let identity = client::pair(self.node.dialer(), &token, &own)
            .await
            .map_err(refused)?;
        self.admin.propose(&change, pair(identity).into()).await?;
        if let Some(member) = self.node.member() {
            // The next command may need the new remote before the renewal task has seen it.
            let _ = member.keeper.believe(&member.state());
        }
        Ok(reply)
    }

    async fn invite(
        &self,
        change: &ChangeRequest<'_>,
        name: Name,
        allowance: remote::Allowance,
        ttl_s: u64,
    ) -> Result<PairingToken, Status> {
        let state = self.admin.cluster_state()?;
        let ttl_s = tokens::ttl(ttl_s, tokens::JOIN_TTL_S, tokens::JOIN_TTL_S_MAX)?;
        let token = PairingToken {
            cluster: state
                .cluster
                .as_ref()
                .map(|it| it.id.clone())
                .unwrap_or_default(),
            ca_sha256: tokens::root(&state)?.to_string(),
            addresses: tokens::join_addresses(&state),
            name: name.to_string(),
            secret: Secret::new(&certificates::random().map_err(tokens::no_randomness)?),
            expires_at_ms: self.admin.backend.wall_ms().saturating_add(ttl_s * 1_000),
        };
        let secret_hash = Sha256(token.secret.hash());
        let invite = RemoteCommand::Invite {
            name: name.clone(),
            secret_hash,
            expires_at_ms: token.expires_at_ms,
            allowance,
        };
        self.admin.propose(change, invite.into()).await?;
        let state = self.admin.state();
        match state.remotes.invitations.get(&name) {
            Some(invitation) if invitation.secret_hash == secret_hash => Ok(token),
            _ => Err(tokens::shown_before("clusterctl remote remove")),
        }
    }

    pub(super) async fn remote_set(
        &self,
        principal: &Principal,
        request: RemoteSetRequest,
    ) -> Result<Done, Status> {
        let update = Update::of(request.change.as_ref());
        let change = parse_change(principal, request.change)?;
        let (state, name) = (
            self.admin.state_for_update(&change).await?,
            name(&request.name)?,
        );
        let allowance = updated_allowance(&state, &name, &update, request.allowance)?;
        let command = RemoteCommand::Allow { name, allowance };
        let (index, _) = self.admin.propose(&change, command.into()).await?;
        Ok(Done { log_index: index.0 })
    }

    pub(super) async fn remote_remove(
        &self,
        principal: &Principal,
        request: RemoteRemoveRequest,
    ) -> Result<Done, Status> {
        let change = parse_change(principal, request.change)?;
        let command = RemoteCommand::Remove {
            name: name(&request.name)?,
            force: request.force,
        };
        let (index, _) = self.admin.propose(&change, command.into()).await?;
        Ok(Done { log_index: index.0 })
    }

    pub(super) async fn remote_list(
        &self,
        _: &Principal,
        request: RemoteListRequest,
    ) -> Result<RemoteListReply, Status> {
        let (state, now_ms) = (self.admin.cluster_state()?, self.admin.backend.wall_ms());
        let peers = state.remotes.peers.iter();
        let views = peers.map(|(name, peer)| self.view(&state, name, peer, !request.local_only));
        let mut remotes = futures::future::join_all(views).await;
        let invitations = state.remotes.invitations.iter();
        let open = invitations.filter(|(_, it)| it.used_by.is_none() && it.expires_at_ms > now_ms);
        remotes.extend(open.map(|(name, invitation)| RemoteView {
            name: name.to_string(),
            state: "invited".into(),
            allowance: allowance_view(&invitation.allowance),
            ..RemoteView::default()
        }));
        Ok(RemoteListReply { remotes })
    }

    async fn view(&self, state: &ClusterState, name: &Name, peer: &Peer, asks: bool) -> RemoteView {
        let view = RemoteView {
            name: name.to_string(),
            state: "paired".into(),
            cluster_id: peer.identity.id.clone(),
            addresses: peer
                .identity
                .nodes
                .iter()
                .map(|it| it.address.clone())
                .collect(),
            allowance: allowance_view(&peer.allowance),
            unconfirmed: peer.must_ask,
            ..RemoteView::default()
        };
        if !asks {
            return view;
        }
        match self.status_of(state, &peer.identity.id).await {
            Ok(status) => RemoteView {
                state: "online".into(),
                granted: allowance_view(&status.allowance),
                load: Some(ClusterLoad {
                    nodes: status.load.nodes,
                    vms: status.load.vms,
                    memory_mib: status.load.memory_mib,
                    used_memory_mib: status.load.used_memory_mib,
                    vcpus: status.load.vcpus,
                    used_vcpus: status.load.used_vcpus,
                    spare_memory_mib: status.load.spare_memory_mib,
                }),
                level: status.level,
                shared_volumes: status.lent.iter().map(|it| it.name.to_string()).collect(),
                ..view
            },
            Err(error) => RemoteView {
                state: "unreachable".into(),
                error: error.to_string(),
                ..view
            },
        }
    }
}
