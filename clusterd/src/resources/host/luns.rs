//! Connects the broker's servers of LUNs, shares and pools to the Raft log: sends them each volume's record or account,
//! and proposes their steps.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cluster_model::storage::lun::{HostKey, LunDifference, LunRecord};
use cluster_model::{ClusterState, Command, Incarnation, NodeId, NodeRole, Volume, VolumeId};
use proto::broker::lun_message::Message;
use proto::broker::luns_client::LunsClient;
use proto::broker::{AttachedLun, LunAnswer, LunCall, LunUpdate, SignedIn};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;

use super::accounts;
use super::broker::{self, Broker, BrokerError};
use super::relays::Relays;
use crate::base::log::Log;
use crate::resources::certificates::CertificateStore;

/// The pause before the broker is started or attached again. Guests on LUNs wait meanwhile.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

#[derive(Debug, thiserror::Error)]
enum LinkError {
    #[error(transparent)]
    Broker(#[from] BrokerError),
    #[error(transparent)]
    Read(#[from] crate::raft::ReadError),
    #[error("the storage broker has failed: {}", .0.message())]
    Stream(#[from] tonic::Status),
    #[error("the storage broker has exited")]
    Ended,
}

/// Lists the volumes that this node's broker serves.
pub(crate) fn of_node(state: &ClusterState, me: NodeId) -> impl Iterator<Item = &Volume> {
    let runs_vms = state
        .nodes
        .get(&me)
        .is_some_and(|it| it.role != NodeRole::Witness);
    let is_served = |it: &&Volume| state.luns.contains_key(&it.id) || it.capabilities().has_account;
    let served = state.volumes.values().filter(is_served);
    served.filter(move |volume| runs_vms && volume.reaches(me))
}

/// Keeps the LUNs attached until the task is dropped.
pub(crate) async fn keep(
    me: NodeId,
    incarnation: Incarnation,
    log: Log,
    broker: Broker,
    cert_store: CertificateStore,
) {
    let mut states = log.raft.state();
    // The registration after a reboot tells the log that none of this node's keys has a write left.
    let is_registered = |state: &Arc<ClusterState>| {
        state
            .nodes
            .get(&me)
            .is_some_and(|it| it.incarnation == incarnation)
    };
    if states.wait_for(is_registered).await.is_err() {
        return;
    }
    // A broker that has outlived an earlier daemon may still have LUNs that were removed since.
    let mut may_have_luns = broker.socket().exists();
    let mut reported = String::new();
    loop {
        let has_luns =
            |state: &Arc<ClusterState>| may_have_luns || of_node(state, me).next().is_some();
        if states.wait_for(has_luns).await.is_err() {
            return;
        }
        may_have_luns = false;
        broker.relays().detach_luns();
        let Err(error) = link(me, &log, &broker, &cert_store).await;
        if std::mem::replace(&mut reported, error.to_string()) != reported
            && of_node(&log.state(), me).next().is_some()
        {
            tracing::warn!(%error, "cannot keep the volumes attached");
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

async fn link(
    me: NodeId,
    log: &Log,
    broker: &Broker,
    cert_store: &CertificateStore,
) -> Result<std::convert::Infallible, LinkError> {
    broker.ensure().await?;
    // The broker may have seen a newer record through an earlier daemon, and must never get an older one.
    log.raft.read_index().await?;
    let (updates, queue) = mpsc::channel(1);
    let mut client = LunsClient::new(proto::unix::channel(broker.socket()));
    let mut messages = client
        .attach(ReceiverStream::new(queue))
        .await?
        .into_inner();
    let (mut states, mut calls) = (log.raft.state(), JoinSet::new());
    let mut keys = cert_store.watch_account_keys();
    let (mut sent, mut answers) = (None, Vec::new());
    loop {
        let state = states.borrow_and_update().clone();
        let paused = paused_trims(&state, me);
        let described = of_node(&state, me).map(|volume| {
            let record = state.luns.get(&volume.id).cloned().unwrap_or_default();
            (
                volume.id,
                (
                    describe(&state, volume, me, cert_store),
                    record,
                    paused.contains(&volume.id),
                ),
            )
        });
        let now: Sent = described.collect();
        if let Some(luns) = changes(sent.as_ref(), &now, !answers.is_empty()) {
            let answers = std::mem::take(&mut answers);
            let update = LunUpdate {
                node: me.0,
                luns,
                answers,
            };
            updates.send(update).await.map_err(|_| LinkError::Ended)?;
            sent = Some(now);
        }
        tokio::select! {
            changed = states.changed() => changed.map_err(|_| LinkError::Ended)?,
            Ok(()) = keys.changed() => {}
            Some(Ok(answer)) = calls.join_next() => answers.push(answer),
            message = messages.message() => match message?.ok_or(LinkError::Ended)?.message {
                Some(Message::Call(call)) => drop(calls.spawn(answer(me, log.clone(), call))),
                Some(Message::Routes(routes)) => {
                    let routes = routes.relays.into_iter();
                    broker.relays().attach_luns(routes.map(|(id, relay)| (VolumeId(id), relay)).collect());
                }
                Some(Message::SignedIn(verdict)) => drop(host_util::spawn(report(me, log.clone(), verdict))),
                None => {}
            },
        }
    }
}

/// Each LUN's description and record, and whether its trims are paused.
type Sent = BTreeMap<VolumeId, (AttachedLun, Arc<LunRecord>, bool)>;

/// Lists the LUNs with a large file of a VM that is leaving this node. If the file released a segment, the destination
/// would have to load its map again, possibly during the downtime.
fn paused_trims(state: &ClusterState, me: NodeId) -> BTreeSet<VolumeId> {
    let leaving = (state.migrations.values())
        .filter(|it| it.from == me && it.to != me && it.is_active())
        .filter_map(|it| state.vms.get(&it.vm));
    let files = Vec::from_iter(leaving.flat_map(|vm| vm.written()));
    let large = state.large_maps(&files);
    large.iter().map(|(volume, ..)| *volume).collect()
}

fn describe(
    state: &ClusterState,
    volume: &Volume,
    me: NodeId,
    cert_store: &CertificateStore,
) -> AttachedLun {
    let known = state.accounts.get(&volume.id);
    AttachedLun {
        id: volume.id.0,
        volume: Some(broker::volume(state, volume, &Relays::default())),
        volume_uuid: volume.uuid.clone(),
        settle_ms: volume.late_write_ms(&state.settings),
        record: Default::default(),
        is_difference: false,
        account: known.map(|it| accounts::open(cert_store, &it.account)),
        is_refused: known.is_some_and(|it| it.refusal.is_some()),
        suspension: state.sign_in_suspension(volume.id, me).map(str::to_owned),
    }
}

/// The broker repeats a verdict that has not reached the log.
async fn report(me: NodeId, log: Log, verdict: SignedIn) {
    let command = Command::SignedIn {
        volume: VolumeId(verdict.volume),
        node: me,
        key: verdict.key,
        refusal: verdict.refusal,
    };
    if let Err(error) = log.propose_own(command).await {
        tracing::debug!(%error, "cannot record the result of a sign-in");
    }
}

/// Returns the LUNs of the next update, if one is needed. Only a new description comes with the whole record.
fn changes(sent: Option<&Sent>, now: &Sent, is_needed: bool) -> Option<Vec<AttachedLun>> {
    let is_known =
        |id: &VolumeId, (lun, record, is_paused): &(AttachedLun, Arc<LunRecord>, bool)| {
            let old = sent.and_then(|sent| sent.get(id));
            old.is_some_and(|old| {
                old.0 == *lun && old.1.changed == record.changed && old.2 == *is_paused
            })
        };
    let is_same =
        sent.map(Sent::len) == Some(now.len()) && now.iter().all(|(id, it)| is_known(id, it));
    let luns = now.iter().map(|(id, entry)| {
        let old = sent.and_then(|sent| sent.get(id));
        let old = old.filter(|old| old.0 == entry.0);
        let new = || {
            let mut record = entry.1.clone();
            if entry.2 {
                Arc::make_mut(&mut record).may_trim = false;
            }
            record
        };
        let record = match old {
            _ if is_known(id, entry) => Ok(Vec::new()),
            Some(old) => serde_json::to_vec(&LunDifference::between(&old.1, &new())),
            None => serde_json::to_vec(&new()),
        };
        AttachedLun {
            record: record.unwrap_or_default(),
            is_difference: old.is_some(),
            ..entry.0.clone()
        }
    });
    (is_needed || !is_same).then(|| luns.collect())
}

async fn answer(me: NodeId, log: Log, call: LunCall) -> LunAnswer {
    let error = if call.step.is_empty() {
        log.raft.read_index().await.err().map(|it| it.to_string())
    } else {
        match serde_json::from_slice(&call.step) {
            Ok(step) => {
                let (volume, key) = (VolumeId(call.volume), HostKey(call.key));
                let proposed = log.propose_own(Command::Lun {
                    volume,
                    node: me,
                    key,
                    step,
                });
                proposed.await.err().map(|it| it.to_string())
            }
            Err(error) => Some(error.to_string()),
        }
    };
    LunAnswer {
        call: call.id,
        error: error.unwrap_or_default(),
    }
}

#[cfg(test)]
mod tests {
    use cluster_model::{
        FIRST_NODE, LogIndex, Migration, MigrationCause, MigrationId, MigrationState, Token,
    };

    use super::*;

    #[test]
    fn only_the_source_of_a_large_disks_migration_pauses_trims() {
        let active = MigrationState::Active {
            expects: Token(1),
            reserved: Token(2),
            reserved_at: LogIndex(1),
            renewals: 0,
            ticket: String::new(),
        };
        for (stage, to, size_bytes, is_paused) in [
            (active.clone(), NodeId(2), 8 << 30, true),
            (active.clone(), NodeId(2), 1 << 30, false),
            (active, FIRST_NODE, 8 << 30, false),
            (MigrationState::Queued, NodeId(2), 8 << 30, false),
        ] {
            let mut state = crate::api::admin::tests::cluster();
            let vm = state.vms.values_mut().next().unwrap();
            (vm.disks[0].made, vm.disks[0].size_bytes) = (true, size_bytes);
            let (vm, volume) = (vm.id, vm.disks[0].volume);
            state.volumes.get_mut(&volume).unwrap().url = "lun:/dev/sdb".into();
            let migration = Migration {
                id: MigrationId(99),
                vm,
                from: FIRST_NODE,
                to,
                state: stage,
                options: Default::default(),
                cause: MigrationCause::Asked,
                actor: String::new(),
                queued_at_ms: 0,
                started_at_ms: 0,
                ended_at_ms: 0,
                summary: None,
                disks: Vec::new(),
                remote: None,
            };
            state.migrations.insert(migration.id, migration);
            assert_eq!(
                paused_trims(&state, FIRST_NODE).contains(&volume),
                is_paused
            );
            assert!(paused_trims(&state, NodeId(2)).is_empty());
        }
    }

    #[test]
    fn the_broker_learns_when_trims_pause_and_resume() {
        let mut record = Arc::new(LunRecord::default());
        Arc::make_mut(&mut record).may_trim = true;
        let sent = |is_paused: bool| {
            let entry = (AttachedLun::default(), record.clone(), is_paused);
            Sent::from([(VolumeId(1), entry)])
        };
        for is_paused in [true, false] {
            let (before, now) = (sent(!is_paused), sent(is_paused));
            let luns = changes(Some(&before), &now, false).unwrap();
            let difference: LunDifference = serde_json::from_slice(&luns[0].record).unwrap();
            assert_eq!(difference.apply_to(&record).unwrap().may_trim, !is_paused);
            assert!(changes(Some(&now), &now, false).is_none());
        }
    }
}
