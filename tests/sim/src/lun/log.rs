//! The replicated state, and each host's slow and unreliable access to it.

use std::rc::Rc;
use std::sync::Arc;

use async_trait::async_trait;
use cluster_model::storage::lun::{FileStage, HostKey, LunRecord, LunStep, Standing};
use cluster_model::{
    ClusterState, Command, Envelope, FenceClass, Incarnation, LEVELS, LogIndex, Name, NodeFacts,
    NodeId, RequestId, Token, VolumeId,
};
use lun_server::{Ledger, ServerError, View};
use tokio::sync::{oneshot, watch};

use super::runtime::world;
use super::{Goal, HOSTS, Mutant, World};

type Result<T> = std::result::Result<T, ServerError>;

/// The time after which a call to the log fails.
const TIMEOUT_MS: u64 = 1_000;

pub(super) struct Log {
    pub(super) state: ClusterState,
    /// Keeps counting when an older state is restored.
    index: LogIndex,
    volume: VolumeId,
    /// The number of recoveries. No proposal outlasts one.
    pub(super) recoveries: u32,
}

/// The log, as a host's server sees it.
pub(super) struct SimulatedLedger {
    pub(super) host: usize,
}

impl SimulatedLedger {
    /// Runs a call in a task of its own, because the server's futures must be `Send`.
    fn call(&self, step: Option<(HostKey, LunStep)>) -> oneshot::Receiver<Result<()>> {
        let (world, host, (sender, answer)) = (world(), self.host, oneshot::channel());
        let (executor, process) = (world.executor.clone(), world.hosts[host].process());
        if let Some((key, LunStep::Join { .. })) = step {
            process.key.set(Some(key));
        }
        executor.spawn(&process.scope, async move {
            let _ = sender.send(match step {
                Some((key, step)) => world.propose(host, key, step).await,
                None => world.confirm(host).await,
            });
        });
        answer
    }
}

#[async_trait]
impl Ledger for SimulatedLedger {
    fn node(&self) -> NodeId {
        node_of(self.host)
    }

    fn views(&self) -> watch::Receiver<View> {
        world().hosts[self.host].views.subscribe()
    }

    async fn confirm(&self) -> Result<()> {
        self.call(None).await.map_err(|_| no_answer())?
    }

    async fn propose(&self, key: HostKey, step: LunStep) -> Result<()> {
        let answer = self.call(Some((key, step)));
        answer.await.map_err(|_| no_answer())?
    }
}

fn no_answer() -> ServerError {
    ServerError::Log("timeout".into())
}

pub(super) fn node_of(host: usize) -> NodeId {
    // Each later node has the index of its `JoinNode`, which follows a `CreateJoinToken`.
    NodeId(2 * host as u64 + 1)
}

impl Log {
    pub(super) fn new(is_fenced: bool) -> Log {
        let name = |text| Name::new(text).expect("a valid name");
        let mut log = Log {
            state: ClusterState::default(),
            index: LogIndex(0),
            volume: VolumeId(0),
            recoveries: 0,
        };
        log.apply(Command::InitCluster {
            id: "aaaaaaaa".into(),
            name: name("lun"),
            broker_uid: 5_000,
            node_name: name("n1"),
            address: "127.0.0.1:1".into(),
            level: LEVELS.newest,
        });
        for command in (2..=HOSTS).flat_map(crate::setup::join) {
            log.apply(command);
        }
        for host in 0..HOSTS {
            log.apply(log.registration(host, Incarnation(1)));
        }
        // A run packs an hour of faults into a minute, which must not quarantine a node.
        log.state.settings.losses_max = u8::MAX;
        log.apply(Command::AddVolume {
            name: name("san"),
            url: "lun:/dev/sdb".into(),
            uuid: "san".into(),
            fence: if is_fenced {
                FenceClass::Reservation
            } else {
                FenceClass::None
            },
            settle_ms: super::SETTLE_MS as u32,
            size_bytes: 1 << 32,
            nodes: Default::default(),
            tls_ca: None,
        });
        log.volume = *log.state.luns.keys().next().expect("a LUN");
        log
    }

    pub(super) fn registration(&self, host: usize, incarnation: Incarnation) -> Command {
        Command::RegisterNode {
            node: node_of(host),
            incarnation,
            replaces: self.state.nodes[&node_of(host)].incarnation,
            address: format!("127.0.0.{}:1", host + 1),
            facts: NodeFacts {
                levels: LEVELS,
                ..NodeFacts::default()
            },
        }
    }

    fn apply(&mut self, command: Command) {
        self.index.0 += 1;
        let envelope = Envelope {
            request: RequestId(self.index.0.to_string()),
            actor: "simulation".into(),
            at_ms: self.index.0,
            asked: None,
            command,
        };
        self.state.apply(self.index, &envelope);
    }

    fn record_mut(&mut self) -> &mut LunRecord {
        Arc::make_mut(self.state.luns.get_mut(&self.volume).expect("a LUN"))
    }
}

impl World {
    /// The committed record.
    pub(super) fn record(&self) -> Arc<LunRecord> {
        let log = self.log.borrow();
        log.state.luns[&log.volume].clone()
    }

    pub(super) fn commit(self: &Rc<World>, command: Command) {
        let before = self.record();
        self.log.borrow_mut().apply(command);
        self.committed(&before);
    }

    fn committed(self: &Rc<World>, before: &LunRecord) {
        self.check_files(before);
        self.check_segments();
        self.hosts.iter().for_each(|host| host.behind.notify());
    }

    fn commit_step(self: &Rc<World>, host: usize, key: HostKey, step: LunStep) {
        let (node, before) = (node_of(host), self.record());
        let step = self.weakened(&before, host, step);
        let (index, volume) = {
            let log = self.log.borrow();
            (LogIndex(log.index.0 + 1), log.volume)
        };
        self.trace(format_args!(
            "entry {} of host {host} as {key}: {step:?}",
            index.0
        ));
        // The other steps depend on the record alone, and skip the costly bookkeeping of requests.
        if matches!(step, LunStep::Join { .. }) {
            return self.commit(Command::Lun {
                volume,
                node,
                key,
                step,
            });
        }
        let mut log = self.log.borrow_mut();
        log.index = index;
        let record = log.record_mut();
        let mut is_fenced = self.is_fenced;
        match (self.mutant, &step) {
            (Some(Mutant::EvictsUndrained), LunStep::Evicted { .. }) => is_fenced = true,
            (Some(Mutant::ReclaimsDuringDeletion), LunStep::Reclaimed { .. }) => {
                record.files.clear()
            }
            (Some(Mutant::LockLowersToken), LunStep::Lock { file, token }) => {
                let file = record.files.get_mut(&file.head).filter(|it| it.id == *file);
                file.into_iter()
                    .for_each(|it| it.token = it.token.min(*token));
            }
            _ => {}
        }
        record.apply(index, is_fenced, (node, key), &step);
        match (self.mutant, &step) {
            (Some(Mutant::ReclaimsDuringDeletion), LunStep::Reclaimed { .. }) => {
                record.files = before.files.clone();
            }
            (Some(Mutant::TrimKeepsPools), LunStep::Trim { .. }) => {
                for (key, host) in &mut record.hosts {
                    host.pool = before.hosts[key].pool.clone();
                }
            }
            (Some(Mutant::DeletionKeepsPools), LunStep::Deleted { .. }) => {
                record.hosts = before.hosts.clone();
            }
            _ => {}
        }
        drop(log);
        self.note_goals(&before, &step);
        self.committed(&before);
    }

    /// Rewrites a step so that it passes the check which the mutant lacks.
    fn weakened(&self, record: &LunRecord, host: usize, step: LunStep) -> LunStep {
        match (self.mutant, step) {
            (Some(Mutant::LateJoinRetires), LunStep::Join { .. }) => {
                record.join_step(node_of(host))
            }
            (Some(Mutant::UnlockIgnoresTurn), LunStep::Unlock { file, since }) => {
                let since = record.file(file).map_or(since, |it| it.held_since);
                LunStep::Unlock { file, since }
            }
            (Some(Mutant::AbandonsPublishedFile), LunStep::Abandon { file }) => {
                let token = record.file(file).map_or(Token::NONE, |it| it.token);
                LunStep::Remove { file, token }
            }
            (Some(Mutant::ReclaimsWholePool), LunStep::Reclaimed { host, .. }) => {
                let unused = (0..record.segments).into();
                LunStep::Reclaimed { host, unused }
            }
            (Some(Mutant::ReportsUnlinkedSegments), LunStep::Refill { grants, mut used }) => {
                if let Some((key, remaining)) = self.hosts[host].pool()
                    && let Some(known) = record.hosts.get(&key)
                {
                    used = known
                        .pool
                        .difference(&remaining.iter().map(|it| it.0).collect());
                }
                LunStep::Refill { grants, used }
            }
            (_, step) => step,
        }
    }

    /// Updates a host's view. A mutant's view lacks the fact that would withhold a duty.
    fn learn(&self, host: usize, mut record: Arc<LunRecord>) {
        if record.changed <= self.hosts[host].view().changed {
            return;
        }
        if self.is(Mutant::EvictsUndrained) {
            for known in Arc::make_mut(&mut record).hosts.values_mut() {
                if let Standing::Retired { is_drained } = &mut known.standing {
                    *is_drained = true;
                }
            }
        } else if self.is(Mutant::ReclaimsDuringDeletion) {
            let key = self.hosts[host].process().key.get();
            let files = &mut Arc::make_mut(&mut record).files;
            files.retain(|_, it| it.holder == key || !matches!(it.stage, FileStage::Deleted(_)));
        }
        let views = &self.hosts[host].views;
        views.send_modify(|view| view.record = record);
    }

    /// Keeps a host's view up to date, with a delay.
    pub(super) async fn follow(self: Rc<World>, id: usize) {
        let host = &self.hosts[id];
        loop {
            host.behind
                .until(|| host.view().changed < self.record().changed)
                .await;
            let (record, lags) = (self.record(), self.chance(self.weather.get().stale_views));
            self.pause(if lags { 100..5_000 } else { 1..10 }).await;
            self.sleep(host.cut_until.get().saturating_sub(self.now()))
                .await;
            self.learn(id, record);
        }
    }

    async fn reach_leader(&self, host: usize) -> Result<()> {
        self.pause(1..10).await;
        if self.now() < self.hosts[host].cut_until.get() {
            self.sleep(TIMEOUT_MS).await;
            return Err(no_answer());
        }
        Ok(())
    }

    async fn answer(&self, host: usize) {
        let record = self.record();
        self.pause(1..10).await;
        self.learn(host, record);
    }

    /// Returns once the host's view includes every entry that was committed before the call.
    async fn confirm(&self, host: usize) -> Result<()> {
        if self.is(Mutant::PreemptsByOlderRecord) {
            self.sleep(1).await;
            return Ok(());
        }
        self.reach_leader(host).await?;
        self.answer(host).await;
        Ok(())
    }

    /// Returns once the host's view includes the step. After an error, it may still be applied later.
    async fn propose(self: &Rc<World>, host: usize, key: HostKey, step: LunStep) -> Result<()> {
        self.reach_leader(host).await?;
        if !self.chance(self.weather.get().failed_proposals) {
            self.commit_step(host, key, step);
            self.answer(host).await;
            return Ok(());
        }
        match self.pick(0..6) {
            0 => {}
            1 => self.commit_step(host, key, step),
            _ => {
                let (world, recoveries) = (self.clone(), self.log.borrow().recoveries);
                self.spawn(async move {
                    let ms_max = if world.chance(500) { 3_000 } else { 10_000 };
                    world.pause(100..ms_max).await;
                    if world.log.borrow().recoveries == recoveries {
                        world.reach(Goal::LateProposal);
                        world.commit_step(host, key, step);
                    }
                });
            }
        }
        self.pause(10..TIMEOUT_MS).await;
        Err(no_answer())
    }
}
