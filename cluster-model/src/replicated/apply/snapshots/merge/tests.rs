//! Runs the real agent and flows against the log, with a broker and a monitor that only keep records.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::ids::{Incarnation, LogIndex, NodeId, SnapshotId, Token, VmId};
use crate::node::agent::{
    Memory, MonitorActivity, MonitorPhase, MonitorView, NodeObservation, Work,
};
use crate::node::flow::{Answer, Failure, FailureKind, Flow, FlowContext, Next, Step};
use crate::replicated::command::{Command, ReleaseReason};
use crate::replicated::rules::snapshots::{TRACKERS_MAX, USER_SNAPSHOTS_MAX};
use crate::replicated::state::recovery::UnknownTokens;
use crate::replicated::state::{Desired, MergeStage, OwnershipCause, SnapshotChange, SnapshotKind};
use crate::safeguards::Safeguards;
use crate::testing::{World, name};

const NODE: NodeId = NodeId(1);
const LEASE_NS: u64 = 5_000_000_000;

struct Host {
    world: World,
    vm: VmId,
    memory: Memory,
    monitor: Option<MonitorView>,
    now_ns: u64,
    /// Whether creating files and taking snapshots fails.
    is_full: bool,
    /// Whether the steps of merges fail.
    merges_fail: bool,
    created: BTreeSet<SnapshotId>,
    /// The tokens for which a stopped VM's retired files were claimed.
    sealing_claims: Vec<Token>,
}

impl Host {
    fn running(level: u32) -> Host {
        let mut world = World::new(2, 1_024);
        world.state.level = level;
        let vm = world.running("db", 64, NODE);
        let token = world.token(vm);
        world.done(Command::DisksMade { vm, token });
        let monitor = MonitorView {
            vm,
            token,
            nonce: 7,
            phase: MonitorPhase::Running,
            said_quiet: false,
            writes_unanswered: false,
            write_latency_p999_us: 0,
            stop_asked: false,
            undrained: false,
            reboots: 0,
            to_restart: false,
            snapshots: Vec::new(),
            migration: None,
            failure: None,
            lease_deadline_passed: false,
            attends: MonitorActivity {
                resumes_snapshots: level >= 3,
                ..MonitorActivity::default()
            },
        };
        Host {
            world,
            vm,
            memory: Memory::default(),
            monitor: Some(monitor),
            now_ns: 0,
            is_full: false,
            merges_fail: false,
            created: BTreeSet::new(),
            sealing_claims: Vec::new(),
        }
    }

    fn change(&mut self, change: SnapshotChange) -> SnapshotId {
        let vm = self.vm;
        self.world.done(Command::Snapshot { vm, change });
        SnapshotId::of(self.world.state.applied)
    }

    fn request(&mut self, label: &str, keeps: SnapshotKind) -> SnapshotId {
        let name = name(label);
        self.change(SnapshotChange::Take { name, keeps })
    }

    fn take(&mut self, label: &str) -> SnapshotId {
        let id = self.request(label, SnapshotKind::Contents);
        self.settle();
        id
    }

    fn request_temporary(&mut self) -> SnapshotId {
        let name = name("backup");
        self.change(SnapshotChange::TakeTemporary { name })
    }

    fn delete(&mut self, snapshot: SnapshotId) {
        self.change(SnapshotChange::Delete { snapshot });
    }

    fn ids(&self) -> Vec<SnapshotId> {
        let snapshots = &self.world.vm(self.vm).snapshots;
        snapshots.iter().map(|known| known.id).collect()
    }

    fn is_taken(&self, id: SnapshotId) -> bool {
        self.world.vm(self.vm).snapshot(id).unwrap().taken
    }

    fn stop(&mut self, reason: ReleaseReason) {
        let (vm, expects) = (self.vm, self.world.token(self.vm));
        self.world.desire(vm, Desired::Stopped);
        self.world.done(Command::Release {
            vm,
            node: NODE,
            expects,
            reason,
        });
        self.monitor = None;
    }

    /// Lets the agent look once. Returns whether it found work.
    fn look(&mut self) -> bool {
        self.now_ns += LEASE_NS;
        let state = &self.world.state;
        let me = state.merging_node(self.world.vm(self.vm)).unwrap();
        let sight = NodeObservation {
            me,
            incarnation: Incarnation(1),
            session_since: Some(LogIndex(1)),
            lease_valid: true,
            monitors: self.monitor.iter().cloned().collect(),
            now_ns: self.now_ns,
        };
        let all = self.memory.look(state, sight);
        let found = !all.is_empty();
        for work in all {
            self.run(me, work);
        }
        // Stands in for the deletion of files.
        self.world.state.leftovers.clear();
        found
    }

    /// Lets the agent work until it is idle, or only repeats failures.
    fn settle(&mut self) {
        let mut looks = 0;
        while looks < 200 && (self.look() || self.look()) {
            looks += 1;
        }
        assert!(looks < 200 || self.is_full || self.merges_fail);
    }

    fn run(&mut self, me: NodeId, work: Work) {
        let state = Arc::new(self.world.state.clone());
        let mut flow = Flow::new(me, work, state, Safeguards::ALL);
        let mut answer = Answer::Begin;
        loop {
            let seen = FlowContext {
                lease_deadline_ns: self.now_ns + LEASE_NS,
                state: Arc::new(self.world.state.clone()),
                monitors: self.monitor.iter().cloned().collect(),
                now_ns: self.now_ns,
            };
            answer = match flow.next(answer, &seen) {
                Next::Do(step) => self.step(step),
                Next::Over { ended, .. } => return self.memory.take_in(ended),
            };
        }
    }

    fn step(&mut self, step: Step) -> Answer {
        let full = Answer::Failed(Failure::new(FailureKind::Storage, "full"));
        let vm = self.world.vm(self.vm).clone();
        match step {
            Step::MakeDisks { .. } if self.is_full => return full,
            Step::MakeDisks { .. } => self.created.extend(self.ids()),
            Step::KeepSnapshots { snapshots, .. } => {
                let takes = snapshots.iter().any(|id| !self.is_taken(*id));
                if takes && self.is_full {
                    return full;
                }
                self.monitor.as_mut().unwrap().snapshots = snapshots;
            }
            Step::Merge { .. } if self.merges_fail => return full,
            Step::Merge { deadline_ns, .. } => {
                assert_eq!(deadline_ns, self.now_ns + LEASE_NS);
                let merge = vm.merge().unwrap();
                let written = self.monitor.iter().flat_map(|it| &it.snapshots);
                assert!(written.into_iter().all(|id| *id != merge.source.id));
                let step = merge.source.disk_bytes[0] / 4;
                return Answer::Remaining(vec![merge.remaining[0].saturating_sub(step)]);
            }
            Step::Propose(command) => drop(self.world.done(*command)),
            Step::Confirm => return Answer::Confirmed(Arc::new(self.world.state.clone())),
            Step::ClaimRetired { token, .. } => self.sealing_claims.push(token),
            Step::Rekey { token, .. } => {
                let monitor = self.monitor.as_mut().unwrap();
                monitor.token = token;
                return Answer::Monitor(monitor.clone());
            }
            _ => {}
        }
        Answer::Done
    }
}

#[test]
fn deleting_any_snapshot_of_a_running_vm_frees_it() {
    let mut host = Host::running(3);
    let [first, second, third] = ["a", "b", "c"].map(|label| host.take(label));
    let token = host.world.token(host.vm);
    host.delete(second);
    host.settle();
    assert_eq!(host.ids(), [first, third]);
    host.delete(third);
    host.settle();
    assert_eq!(host.ids(), [first]);
    assert_eq!(host.monitor.as_ref().unwrap().snapshots, [first]);
    assert_eq!(host.world.token(host.vm), token, "no re-key was needed");
}

#[test]
fn backups_wait_for_merges() {
    let mut host = Host::running(3);
    let kept = host.take("kept");
    for _ in 0..=crate::replicated::rules::snapshots::SNAPSHOTS_MAX {
        let temporary = host.request_temporary();
        let is_taken = (0..50).any(|_| host.look() && host.is_taken(temporary));
        assert!(is_taken, "{:?}", host.world.vm(host.vm).snapshots);
        host.delete(temporary);
        assert!(host.ids().len() <= 12, "{:?}", host.ids());
    }
    host.settle();
    assert_eq!(host.ids(), [kept]);
}

#[test]
fn snapshots_of_a_stopped_vm_leave_nothing_behind() {
    let mut host = Host::running(3);
    let kept = host.take("kept");
    host.stop(ReleaseReason::Stopped);
    for _ in 0..400 {
        let temporary = host.request_temporary();
        host.delete(temporary);
        assert_eq!(host.ids(), [kept]);
    }
}

#[test]
fn offline_merge_fences_an_unclean_owner() {
    for (reason, claims) in [
        (ReleaseReason::Stopped, 0),
        (ReleaseReason::StoppedUndrained, 1),
    ] {
        let mut host = Host::running(3);
        let [first, second] = ["a", "b"].map(|label| host.take(label));
        host.stop(reason);
        let before = host.world.vm(host.vm).ownership.clone();
        host.delete(second);
        assert_eq!(host.world.vm(host.vm).read_through(second), None);
        host.settle();
        assert_eq!(host.ids(), [first]);
        assert_eq!(host.sealing_claims.len(), claims);
        assert_eq!(host.world.vm(host.vm).ownership, before);
    }
}

#[test]
fn a_merge_that_waits_for_the_administrator_says_so() {
    let mut host = Host::running(3);
    let [first, second] = ["a", "b"].map(|label| host.take(label));
    host.stop(ReleaseReason::StoppedUndrained);
    let (above, up_to) = (Token(100), Token(200));
    host.world.state.vms.get_mut(&host.vm).unwrap().unheard = Some(UnknownTokens { above, up_to });
    host.delete(second);
    host.settle();
    assert_eq!(host.ids(), [first, second]);
    host.world.state.level = 5;
    let why = host
        .world
        .state
        .keeps_its_disks(host.world.vm(host.vm), &[]);
    assert!(why.as_ref().unwrap().contains("--accept-disks"), "{why:?}");
}

#[test]
fn start_during_merge_opens_both_files() {
    let mut host = Host::running(3);
    let [first, second] = ["a", "b"].map(|label| host.take(label));
    host.stop(ReleaseReason::Stopped);
    host.delete(second);
    host.look();
    let vm = host.world.vm(host.vm);
    assert_eq!(vm.merge().unwrap().target.id, first);
    let opened: Vec<SnapshotId> = vm.written_snapshots().map(|it| it.id).collect();
    assert_eq!(opened, [second, first]);
    assert_eq!(vm.read_through(first).unwrap().len(), 2);
}

#[test]
fn deleted_target_is_merged_last() {
    let mut host = Host::running(3);
    let [first, second, third] = ["a", "b", "c"].map(|label| host.take(label));
    host.stop(ReleaseReason::Stopped);
    host.delete(third);
    host.delete(second);
    let vm = host.world.vm(host.vm);
    let merge = vm.merge().unwrap();
    assert_eq!((merge.source.id, merge.target.id), (third, second));
    assert_eq!(vm.snapshot(second).unwrap().merge, Some(MergeStage::Sealed));
    host.settle();
    assert_eq!(host.ids(), [first]);
}

#[test]
fn unclaimed_predecessor_causes_a_rekey() {
    let mut host = Host::running(3);
    let [first, second] = ["a", "b"].map(|label| host.take(label));
    let token = host.world.rekey(host.vm, false);
    host.settle();
    host.monitor.as_mut().unwrap().attends.storage_waits = true;
    host.delete(second);
    host.settle();
    assert_eq!(host.world.token(host.vm), token, "not on a full volume");
    host.monitor.as_mut().unwrap().attends.storage_waits = false;
    host.settle();
    let record = &host.world.vm(host.vm).ownership;
    assert!(record.token > token && record.cause == OwnershipCause::Rekey);
    assert_eq!(host.ids(), [first]);
}

#[test]
fn nothing_is_retired_or_removed_during_a_migration() {
    let mut host = Host::running(3);
    let [first, second] = ["a", "b"].map(|label| host.take(label));
    host.delete(second);
    let token = host.world.token(host.vm);
    let (migration, _) = host.world.migrate(host.vm, NodeId(2));
    host.change(SnapshotChange::Merge(
        crate::replicated::state::MergeChange::Retire {
            token,
            snapshots: vec![second],
        },
    ));
    assert_eq!(host.world.vm(host.vm).kept_up(), [second]);
    host.world.abort(migration);
    host.settle();
    assert_eq!(host.ids(), [first]);
}

#[test]
fn an_old_monitor_keeps_only_the_newest_deleted_snapshot() {
    let mut host = Host::running(2);
    let [first, second, third] = ["a", "b", "c"].map(|label| host.take(label));
    host.delete(second);
    host.delete(third);
    host.settle();
    assert_eq!(host.ids(), [first, second, third]);
    host.world.state.level = 3;
    host.settle();
    assert_eq!(host.ids(), [first, third]);
    assert_eq!(host.monitor.as_ref().unwrap().snapshots, [third]);
    host.stop(ReleaseReason::Stopped);
    host.settle();
    assert_eq!(host.ids(), [first]);
}

#[test]
fn full_volume_still_frees_snapshots() {
    for level in [2, 3] {
        let mut host = Host::running(level);
        let old = host.take("old");
        host.is_full = true;
        let given_up = host.request("given-up", SnapshotKind::Contents);
        let waiting = host.request("waiting", SnapshotKind::Changes);
        host.delete(given_up);
        host.delete(old);
        host.settle();
        assert_eq!(host.ids(), [waiting]);
        host.is_full = false;
        host.settle();
        assert!(host.is_taken(waiting) && !host.created.contains(&given_up));
    }
}

#[test]
fn a_snapshot_that_cannot_be_taken_does_not_delay_a_merge() {
    let mut host = Host::running(3);
    let [first, second] = ["a", "b"].map(|label| host.take(label));
    let pending = host.request("c", SnapshotKind::Contents);
    host.look();
    assert!(host.created.contains(&pending) && !host.is_taken(pending));
    host.is_full = true;
    host.delete(second);
    host.settle();
    assert_eq!(host.ids(), [first, pending]);
}

#[test]
fn a_failing_merge_does_not_delay_a_snapshot() {
    let mut host = Host::running(3);
    let [first, second] = ["a", "b"].map(|label| host.take(label));
    host.merges_fail = true;
    host.delete(second);
    let third = host.take("c");
    assert!(host.is_taken(third));
    assert_eq!(host.ids(), [first, second, third]);
}

#[test]
fn only_user_snapshots_count_to_the_limit() {
    let mut host = Host::running(3);
    for number in 0..TRACKERS_MAX {
        host.request(&format!("t{number}"), SnapshotKind::Changes);
    }
    for number in 0..USER_SNAPSHOTS_MAX {
        host.request(&format!("s{number}"), SnapshotKind::Contents);
    }
    let temporary = host.request_temporary();
    host.settle();
    assert!(host.is_taken(temporary));
}
