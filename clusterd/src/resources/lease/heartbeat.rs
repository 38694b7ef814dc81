//! The node's side of its lease: registers, renews, and passes each renewal to its monitors.
//!
//! Every member runs [`register`] and [`renew`]. Each VM's monitor process pauses the guest when the lease expires. The
//! node counts the lease from before the leader granted it, so guests pause before the leader can declare the node
//! lost.
//!
//! ```text
//!  sent ──► leader ──► quorum ──► reply(lease, read index) ──► applied here? ──► monitors' deadlines
//!    └── the lease counts from here, on CLOCK_BOOTTIME
//! ```
//! A renewal reaches the monitors only after this replica has applied everything that the leader had at the grant, so a
//! VM that has been taken from this node is not extended.
//!
//! Before a planned stop, [`announce_absence`] makes the leader wait longer and extends the monitors' deadlines to
//! match. The restarted daemon shortens each deadline to its own lease, and records the end of the absence when all
//! monitors have confirmed.

use std::time::Duration;

use cluster_model::access::MemberStatus;
use cluster_model::ownership::lease::registration_due;
use cluster_model::{ClusterState, Command, Grant, Liveness, NodeFacts};
use futures::StreamExt;
use proto::peer::peer_client::PeerClient;
use proto::peer::{HeartbeatReply, HeartbeatRequest};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::deadlines::{self, Deadlines};
use super::leader::{self, Leader};
use super::qemu_detection::{self, Probe};
use crate::base::clock::Clock;
use crate::base::identity::Identity;
use crate::base::log::{CommandError, Log};
use crate::resources::host::networks::link_mbit_s;
use crate::resources::host::{Host, monitors};
use crate::resources::net::{self, Dialer};
use crate::resources::node_lease::{Lease, LeaseView};

/// Heartbeats may overlap, so that a slow leader cannot keep the node from contacting its successor.
const IN_FLIGHT_MAX: usize = 8;
/// The histogram of renewal durations.
pub const RENEWALS: &str = "clusterd_lease_renew_duration_seconds";
/// The time allowed for this replica to apply a grant's read index.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
const REGISTER_PAUSE: Duration = Duration::from_millis(300);
/// The heartbeat interval until the first grant.
const FIRST_INTERVAL: Duration = Duration::from_millis(300);

/// Registers this daemon in the log, and repeats that when it is due, such as after the node was declared lost.
pub async fn register(me: Identity, log: Log, lease: Lease) {
    let mut state = log.raft.state();
    let config = &me.config;
    // The lease must not wait for the QEMU probe, so the recorded facts apply until it answers. A new node has no VMs
    // and can wait.
    let probe = || monitors::detect_qemu(&config.vmm, &config.qemu, config.qemu_accel);
    let mut probes = std::pin::pin!(qemu_detection::until_found(probe));
    let mut found = None;
    let mut all = NodeFacts {
        cpu_features: monitors::cpu_features(&config.vmm).await,
        migration_support: monitors::migration_support(&config.vmm).await,
        link_mbit_s: link_mbit_s(&state.borrow().migration_networks(), me.config.listen.ip()),
        ..me.config.facts()
    };
    loop {
        let (facts, due) = {
            let state = state.borrow_and_update();
            let known = state
                .nodes
                .get(&me.node)
                .filter(|node| node.liveness != cluster_model::Liveness::Joining);
            // A reboot may have disabled KVM or changed the CPU, and leaves no VM that needs the lease.
            let unchanged = known.filter(|node| {
                let used_kvm = node.facts.qemu.as_ref().is_some_and(|facts| facts.qemu.kvm);
                node.incarnation == me.incarnation || !used_kvm
            });
            let qemu = found.as_ref().or(unchanged.map(|node| &node.facts.qemu));
            all.qemu = qemu.cloned().flatten();
            if let Some(qemu) = &mut all.qemu {
                qemu.hardware.fabrics = config.fabrics.names();
            }
            let registered_mib = known.map_or(0, |node| config.with_huge_pages_mib(&node.facts));
            if registered_mib != all.memory_mib {
                all.memory_mib = config.memory_offer_mib(registered_mib);
            }
            let mut facts = all.clone().at_level(state.level);
            facts.memory_mib = facts
                .memory_mib
                .saturating_sub(config.offered_huge_pages_mib(&facts));
            let registered = lease.session_since().is_some();
            let due = registration_due(&state, me.node, me.incarnation, registered, &facts);
            (facts, due.filter(|_| qemu.is_some()))
        };
        let Some(replaces) = due else {
            tokio::select! {
                biased;
                Some(probe) = probes.next() => found = Some(match probe {
                    Probe::Found(qemu) => Some(qemu),
                    Probe::Absent => None,
                    Probe::Unknown => all.qemu.clone(),
                }),
                changed = state.changed() => if changed.is_err() { return },
            }
            continue;
        };
        let command = Command::RegisterNode {
            node: me.node,
            incarnation: me.incarnation,
            replaces,
            address: me.config.advertise.clone(),
            facts,
        };
        match log.propose_own(command).await {
            Ok((index, _)) => {
                tracing::info!(node = %me.node, entry = %index, "registered");
                lease.registered(index);
                let (name, configured) = (log.node_name(), &config.name);
                if name != *configured {
                    tracing::warn!(
                        "this node is named {name} in its cluster, but {configured} by its host or configuration; to use that name: clusterctl node rename {name} {configured}"
                    );
                }
            }
            Err(error) => {
                tracing::warn!(%error, "not registered yet");
                tokio::time::sleep(REGISTER_PAUSE).await;
            }
        }
    }
}

/// Has no grant if the heartbeat failed or was refused, or if this replica lags behind.
struct HeartbeatResult {
    sequence: u64,
    grant: Option<Grant>,
}

#[derive(Debug)]
pub struct Renewal {
    pub me: Identity,
    pub log: Log,
    pub lease: Lease,
    pub host: Host,
    /// Answers the heartbeats while this node is the leader.
    pub leader: Leader,
    pub dialer: Dialer,
    /// Cancelled when the node is removed from the cluster.
    pub removed: CancellationToken,
}

/// Renews the lease until the task is dropped. `report` builds the payload of each heartbeat.
pub async fn renew(renewal: Renewal, mut report: impl FnMut() -> Vec<u8>) {
    let Renewal {
        me,
        log,
        lease,
        host,
        leader,
        dialer,
        removed,
    } = renewal;
    let mut deadlines = Deadlines::new(lease.clone());
    let mut beats: JoinSet<HeartbeatResult> = JoinSet::new();
    let mut returning: JoinSet<()> = JoinSet::new();
    let mut leadership = log.raft.leadership();
    let mut state = log.raft.state();
    let mut next = tokio::time::Instant::now();
    loop {
        tokio::select! {
            () = tokio::time::sleep_until(next) => {}
            // Contact a new leader at once, because it knows nothing about this node's lease.
            changed = leadership.changed() => {
                if changed.is_err() { return }
                lease.acknowledge_digest(0);
            }
            // Request the first lease as soon as the log shows this node as up.
            changed = state.changed() => {
                if changed.is_err() { return }
                state.mark_unchanged();
                let up = log.state().nodes.get(&me.node)
                    .is_some_and(|known| known.liveness == Liveness::Up);
                if lease.held().deadline_ns() != 0 || !up { continue }
            }
            Some(beat) = beats.join_next() => {
                if let Ok(HeartbeatResult { sequence, grant: Some(grant) }) = beat {
                    let now_ns = host.clock.boottime_ns();
                    let table = host.monitors.table().borrow().clone();
                    if deadlines.granted(me.node, &log.state(), &*table, sequence, grant, now_ns) {
                        end_absence(&me, &log, &host, &mut deadlines, &mut returning);
                    }
                }
                continue;
            }
            shortened = deadlines.next() => {
                if shortened {
                    end_absence(&me, &log, &host, &mut deadlines, &mut returning);
                }
                continue;
            }
            Some(_) = returning.join_next() => continue,
        }
        if log.state().peer_standing(me.node) == MemberStatus::Removed {
            mark_removed(&me, &removed);
        }
        next = tokio::time::Instant::now() + interval(&log.state(), lease.view());
        if beats.len() >= IN_FLIGHT_MAX {
            continue;
        }
        // Build the report first, so that its cost does not shorten the lease.
        let report = report();
        let (sequence, heard) = {
            let mut held = lease.held();
            (held.sending(host.clock.boottime_ns()), held.heard())
        };
        let request = HeartbeatRequest {
            node_id: me.node.0,
            incarnation: me.incarnation.0,
            sequence,
            report,
            applied: log.raft.applied().unwrap_or_default(),
            heard,
        };
        let held = lease.clone();
        let (log, leader) = (log.clone(), leader.clone());
        let (clock, dialer) = (host.clock.clone(), dialer.clone());
        let (me, removed) = (me.clone(), removed.clone());
        beats.spawn(async move {
            let begun = std::time::Instant::now();
            let grant = match send_heartbeat(&log, &leader, &clock, &dialer, request).await {
                Err(status) => {
                    // The refusal comes from an authenticated member, and is final because node IDs are never reused.
                    if net::says_removed(&status) {
                        mark_removed(&me, &removed);
                    }
                    None
                }
                Ok(None) => None,
                Ok(Some(reply)) => {
                    // Record the reply now, because using its grant may have to wait for the log.
                    held.held().answered(sequence);
                    held.acknowledge_digest(reply.monitors_digest);
                    metrics::histogram!(RENEWALS).record(begun.elapsed().as_secs_f64());
                    applied_grant(&log, reply).await
                }
            };
            HeartbeatResult { sequence, grant }
        });
    }
}

pub(super) fn mark_removed(me: &Identity, removed: &CancellationToken) {
    if !removed.is_cancelled() {
        tracing::error!(
            node = %me.node,
            "this node was removed from its cluster; stopping its VMs and waiting to join again (clusterctl node add)"
        );
        removed.cancel();
    }
}

fn interval(state: &ClusterState, lease: LeaseView) -> Duration {
    if state.cluster.is_none() || lease.deadline_ns == 0 {
        return FIRST_INTERVAL;
    }
    Duration::from_millis(u64::from(state.settings.heartbeat_ms))
}

async fn send_heartbeat(
    log: &Log,
    own: &Leader,
    clock: &Clock,
    dialer: &Dialer,
    request: HeartbeatRequest,
) -> Result<Option<HeartbeatReply>, tonic::Status> {
    let leader = log.raft.leadership().borrow().clone();
    if leader.is_me {
        return Ok(Some(leader::answer(log, own, clock, request).await));
    }
    let address = leader.address.as_deref();
    let Some(channel) = address.and_then(|address| dialer.channel(address).ok()) else {
        return Ok(None);
    };
    let mut client = PeerClient::new(channel)
        .max_encoding_message_size(crate::resources::net::MESSAGE_BYTES_MAX);
    // A reply later than the lease's length grants nothing.
    let timeout = Duration::from_millis(u64::from(log.state().settings.freeze_ms));
    match tokio::time::timeout(timeout, client.heartbeat(request)).await {
        Ok(Ok(reply)) => Ok(Some(reply.into_inner())),
        Ok(Err(status)) => {
            tracing::debug!(leader = ?leader.leader, status = status.message(), "a heartbeat failed");
            Err(status)
        }
        Err(_) => Ok(None),
    }
}

/// Returns a reply's grant after this replica has applied the reply's read index.
async fn applied_grant(log: &Log, reply: HeartbeatReply) -> Option<Grant> {
    if reply.lease_ms == 0 {
        metrics::counter!("clusterd_lease_refusals_total").increment(1);
        tracing::debug!(why = reply.refused, "no lease");
        return None;
    }
    if let Err(error) = log
        .raft
        .wait_applied(reply.read_index, CATCH_UP_TIMEOUT)
        .await
    {
        tracing::warn!(%error, "the lease was granted, but this replica lags behind the grant");
        return None;
    }
    Some(Grant {
        lease_ms: reply.lease_ms,
    })
}

/// Shortens the deadlines of a planned absence, and proposes its end when all monitors have confirmed.
fn end_absence(
    me: &Identity,
    log: &Log,
    host: &Host,
    deadlines: &mut Deadlines,
    returning: &mut JoinSet<()>,
) {
    let state = log.state();
    // A monitor that has not answered yet may still hold a long deadline.
    let known = (state.nodes.get(&me.node)).filter(|_| host.monitors.are_all_known());
    let Some(known) = known.filter(|_| state.scheduling.disarmed.is_none()) else {
        return;
    };
    let table = host.monitors.table().borrow().clone();
    let end = deadlines.end_absence(known, &*table, host.clock.boottime_ns());
    if let Some(end) = end
        && returning.is_empty()
    {
        let log = log.clone();
        returning.spawn(async move {
            match log.propose_own(end).await {
                Ok(_) => tracing::info!("the planned absence has ended"),
                Err(error) => {
                    tracing::warn!(%error, "cannot record the end of the planned absence yet")
                }
            }
        });
    }
}

/// Commits a planned absence, and then extends the monitors' deadlines by its duration. Stop the renewals first.
///
/// If this fails, the guests pause when the current lease expires.
pub async fn announce_absence(
    me: &Identity,
    log: &Log,
    host: &Host,
    lease: &Lease,
    duration: Duration,
) -> Result<(), CommandError> {
    let duration_ms = u32::try_from(duration.as_millis())
        .unwrap_or(u32::MAX)
        .min(cluster_model::ABSENT_MS_MAX);
    log.propose_own(Command::Absent {
        node: me.node,
        incarnation: me.incarnation,
        duration_ms,
    })
    .await?;
    let now_ns = host.clock.boottime_ns();
    let Some(deadline_ns) = lease.held().absence_committed(now_ns, duration_ms) else {
        return Ok(());
    };
    // Only the monitors get this deadline. If it were published, an unfinished agent flow could put it in a run permit,
    // whose late delivery would undo the next daemon's shortening.
    let session = lease.session();
    let table = host.monitors.table().borrow().clone();
    let own = deadlines::own(me.node, &log.state(), &*table);
    let extended = own.into_iter().map(|monitor| async move {
        if let Err(error) = monitor.extend_lease(deadline_ns, session).await {
            tracing::warn!(%error, "a guest will pause while clusterd is stopped");
        }
    });
    futures::future::join_all(extended).await;
    Ok(())
}
