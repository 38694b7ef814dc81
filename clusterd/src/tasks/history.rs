//! Records a month of the resource usage of VMs, hosts and volumes.
//!
//! ```text
//!  sampling ──► store ──► journal, on this node's disk
//!                 └─────► replication ──► the stores of two mirrors
//! ```
//!
//! Each node is the *source* of the points about its host, its VMs and their I/O on each volume. Copies merge in any
//! order, so none of this needs the Raft log or a leader. `docs/design/control-plane.md` explains the design.

mod codec;
mod journal;
pub(crate) mod query;
pub(crate) mod replication;
mod sampling;
mod store;
pub(crate) mod track;

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use cluster_model::ClusterState;
use host_util::lock::MutexExt;
use tokio::sync::mpsc;

use self::journal::Journal;
use self::sampling::Reading;
use self::store::Store;
use self::track::{Subject, TICK_S, Tracks};
use crate::base::clock::Clock;
use crate::base::faults::OptionalPart;
use crate::member::{Member, NodeHandle};

const TICK: Duration = Duration::from_secs(TICK_S as u64);
const MEMBER_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Nothing is deleted this soon after a start, while the node may still be replaying its log.
const STARTUP_TICKS: u64 = 6;
/// A shorter interval between two readings would make a sample imprecise.
const SAMPLE_MS_MIN: u64 = 2_000;

/// The history that this node keeps. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct History(Arc<Mutex<Store>>);

impl History {
    fn lock(&self) -> MutexGuard<'_, Store> {
        self.0.locked()
    }

    /// Runs work on many tracks off the async runtime. Returns `None` if the runtime is shutting down.
    async fn with<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Store) -> T + Send + 'static,
    ) -> Option<T> {
        let history = self.clone();
        let result = host_util::spawn_blocking(move || work(&mut history.lock()));
        result.await.ok()
    }
}

/// The wall clock, in seconds since the Unix epoch.
fn now_s(clock: &Clock) -> u32 {
    u32::try_from(clock.wall_ms() / 1_000).unwrap_or(u32::MAX)
}

/// Records, saves and copies the history until it is dropped. A stalled disk or mirror delays only its own part.
pub(crate) async fn run(node: NodeHandle, history: History) {
    let (member, cluster) = loop {
        let cluster = node.state().cluster.clone();
        if let Some(found) = node.member().zip(cluster) {
            break found;
        }
        tokio::time::sleep(MEMBER_POLL_INTERVAL).await;
    };
    let journal = Journal::new(&member.me.config.data_dir, &cluster.id);
    let (sampled, samples) = mpsc::channel(1);
    tokio::join!(
        record(&member, &history, sampled),
        save(&node, &history, journal),
        replication::forward(&member, samples),
        replication::repair(&member, &history),
    );
}

async fn record(member: &Arc<Member>, history: &History, sampled: mpsc::Sender<Tracks>) {
    let mut previous: Option<Reading> = None;
    for tick in 0u64.. {
        let source = member.clone();
        let Ok(reading) = host_util::spawn_blocking(move || Reading::take(&source)).await else {
            return;
        };
        let samples = previous.map_or_else(Vec::new, |previous| reading.since(&previous));
        previous = Some(reading);
        let (me, now_s) = (member.me.node, now_s(&member.host.clock));
        // Only a node whose state is current gets a lease. An older state would lack the newest VMs.
        let is_current = tick >= STARTUP_TICKS && member.lease_is_valid();
        let current = is_current.then(|| member.state());
        let recording = history.with(move |store| {
            let changed = store.record(me, samples, now_s);
            store.age(tick, now_s);
            if let Some(state) = current {
                store.retain(|key| exists(&state, key.subject));
            }
            changed
        });
        // If the mirrors are slow, the next repair sends these points.
        let _ = sampled.try_send(recording.await.unwrap_or_default());
        tokio::time::sleep(until_next_sample(member.host.clock.wall_ms())).await;
    }
}

/// All nodes sample in the middle of the same intervals, so that their shares of a volume's I/O add up.
fn until_next_sample(now_ms: u64) -> Duration {
    let tick_ms = u64::from(TICK_S) * 1_000;
    let past_ms = (now_ms + SAMPLE_MS_MIN + tick_ms / 2) % tick_ms;
    Duration::from_millis(SAMPLE_MS_MIN + tick_ms - past_ms)
}

fn exists(state: &ClusterState, subject: Subject) -> bool {
    match subject {
        Subject::Vm(id) => state.vms.get(&id).is_some(),
        Subject::Node(id) => state.nodes.contains_key(&id),
        Subject::Volume(id) => state.volumes.contains_key(&id),
    }
}

async fn save(node: &NodeHandle, history: &History, mut journal: Journal) {
    loop {
        let (shared, now_s) = (history.clone(), now_s(node.clock()));
        let saving = host_util::spawn_blocking(move || (journal.sync(&shared, now_s), journal));
        let Ok((saved, returned)) = saving.await else {
            return;
        };
        journal = returned;
        let full = "it has reached its size limit, so this node keeps no copies of new points";
        let cause = match saved {
            Err(error) => Some(format!("it is kept only in memory: {error}")),
            Ok(()) => history.lock().is_full().then(|| full.to_owned()),
        };
        node.faults().set(OptionalPart::History, cause);
        tokio::time::sleep(TICK / 2).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_fall_in_the_middle_of_an_interval() {
        for (now_ms, next_ms) in [(0, 5_000), (2_999, 5_000), (4_990, 15_000), (5_020, 15_000)] {
            let pause = Duration::from_millis(next_ms - now_ms);
            assert_eq!(until_next_sample(now_ms), pause);
        }
    }
}
