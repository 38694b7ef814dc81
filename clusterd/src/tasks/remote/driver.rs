//! Sends the leader's requests to paired clusters, and records the responses.
//!
//! This task drives moves between clusters. `cluster_model::remote::protocol` derives the due requests from the state,
//! and turns responses into commands. Requests are idempotent and repeat until the log records their outcome, so a move
//! survives lost messages and leader changes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster_model::remote::protocol::{self, Outgoing};
use cluster_model::remote::{ExportState, Request, Response};
use cluster_model::{ClusterState, MigrationId};
use host_util::failpoint;
use tokio::task::JoinSet;

use super::client::exchange;
use crate::member::{Member, NodeHandle};
use crate::resources::host::definitions::{self, OWNER_TIMEOUT};
use crate::resources::host::volume_files::VolumeFiles;

/// The pause before a request is repeated, and between checks of this node's role.
const RETRY: Duration = Duration::from_millis(400);
/// The interval for refreshing a peer's certificates and nodes.
const STATUS_INTERVAL: Duration = Duration::from_secs(10);
/// Requests in flight.
const IN_FLIGHT_MAX: usize = 512;

/// Identifies a request, so that it is not sent twice at a time.
type Slot = (String, Option<MigrationId>, &'static str);

fn slot(outgoing: &Outgoing) -> Slot {
    let kind = match outgoing.request {
        Request::Status => "status",
        Request::Offer(_) => "offer",
        _ => "decision",
    };
    (outgoing.cluster.clone(), outgoing.migration, kind)
}

/// Runs for the daemon's lifetime. It keeps nothing that another leader would need.
pub(crate) async fn run(node: NodeHandle) {
    let member = loop {
        match node.member() {
            Some(member) => break member,
            None => tokio::time::sleep(RETRY).await,
        }
    };
    let mut states = member.log.raft.state();
    let (mut tasks, mut in_flight) = (JoinSet::new(), BTreeSet::new());
    let mut status_due = Instant::now();
    loop {
        let state = states.borrow_and_update().clone();
        if !state.remotes.peers.is_empty() && member.log.raft.leadership().borrow().is_me {
            let mut due = protocol::requests(&state);
            if status_due <= Instant::now() {
                status_due = Instant::now() + STATUS_INTERVAL;
                due.extend(state.remotes.peers.values().map(|peer| Outgoing {
                    cluster: peer.identity.id.clone(),
                    migration: None,
                    request: Request::Status,
                }));
            }
            for outgoing in due {
                if in_flight.len() < IN_FLIGHT_MAX && in_flight.insert(slot(&outgoing)) {
                    tasks.spawn(send(member.clone(), outgoing));
                }
            }
        }
        drop(state);
        tokio::select! {
            changed = states.changed() => if changed.is_err() { return },
            Some(Ok(slot)) = tasks.join_next() => drop(in_flight.remove(&slot)),
            () = tokio::time::sleep(RETRY) => {}
        }
    }
}

async fn send(member: Arc<Member>, outgoing: Outgoing) -> Slot {
    if let Err(error) = send_once(&member, &outgoing).await {
        tracing::debug!(cluster = outgoing.cluster, %error, "a request to a paired cluster had no effect");
    }
    tokio::time::sleep(RETRY).await;
    slot(&outgoing)
}

async fn send_once(
    member: &Member,
    outgoing: &Outgoing,
) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    let is_decision = matches!(outgoing.request, Request::Decided { .. });
    if is_decision {
        failpoint::reach("remote.before_tell").await?;
    }
    let mut request = outgoing.request.clone();
    if let Request::Offer(offer) = &mut request {
        super::space::measure_files(member, offer).await;
    }
    let state = member.state();
    let response = match owner_conflict(member, &state, outgoing).await {
        Some(why) => Err(why),
        None => exchange(&member.dialer, &state, &outgoing.cluster, &request)
            .await
            .map_err(|error| error.to_string()),
    };
    if is_decision && response.is_ok() {
        failpoint::reach("remote.before_forget").await?;
    }
    if is_decision && matches!(response, Ok(Response::Acknowledged)) {
        record_handover(member, outgoing).await;
    }
    if let Some(command) = protocol::outcome(&member.state(), outgoing, response) {
        member.log.propose_own(command).await?;
    }
    Ok(())
}

/// Names the new owner on the storage before this log forgets a committed move. Otherwise this cluster would take the
/// files for its own orphans until the destination has written its record.
async fn record_handover(member: &Member, outgoing: &Outgoing) {
    let state = member.state();
    let export = outgoing
        .migration
        .and_then(|id| state.remotes.exports.get(&id));
    let Some(ExportState::Committed { vm, .. }) = export.map(|it| &it.state) else {
        return;
    };
    let volumes = state.recording_volumes(vm).into_iter();
    for volume in volumes.filter(|volume| state.is_shared(volume.id)) {
        let files = VolumeFiles::new(&member.host.broker, &state, volume);
        // The VM may be taken back during the read.
        let handed_over = |stored: Option<_>| member.state().handed_over(volume.id, &stored?);
        let write = definitions::change_owner(&files, vm.uuid(), &state, handed_over);
        let written = tokio::time::timeout(OWNER_TIMEOUT, write).await;
        // A full volume must not block the move. The destination writes the record too.
        if let Err(error) = written.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            tracing::warn!(vm = %vm.name, volume = %volume.name, %error, "cannot record the new owner of a moved VM");
        }
    }
}

/// Checks the owner of an offered VM, because a drain's moves do not pass through the API.
async fn owner_conflict(
    member: &Member,
    state: &ClusterState,
    outgoing: &Outgoing,
) -> Option<String> {
    let is_offer = matches!(outgoing.request, Request::Offer(_));
    let migration = state
        .migrations
        .get(&outgoing.migration.filter(|_| is_offer)?)?;
    definitions::move_conflict(&member.host.broker, state, state.vms.get(&migration.vm)?).await
}
