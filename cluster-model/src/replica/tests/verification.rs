//! The schedule of the verification, and the effects of its results.

use super::sites::Sites;
use crate::cluster::alert;
use crate::feature_levels::REPLICAS;
use crate::remote::{ReplicaRequest, ReplicaResponse, Response, SliceResult};
use crate::replica::sender::{self, Duty};
use crate::replica::verification::{self, Slice};
use crate::replica::*;

const DAY_MS: u64 = 86_400_000;

impl Sites {
    /// Compares the slice that is due, with or without a difference. Returns `None` if the replica needs a pass first.
    fn compare(&mut self, at: usize, differs: bool) -> Option<Slice> {
        let (world, vm) = (&self.worlds[at], self.vm(at).clone());
        assert!(verification::is_due(&world.state, &vm, world.now_ms));
        let bases: Vec<PassId> = vm.pass_bases(PassId(0)).map(|it| it.0).collect();
        let offer = sender::announcement(&world.state, &vm, (PassId(0), bases), world.now_ms);
        let request = ReplicaRequest::Slice(Box::new(offer.unwrap()));
        let plan = match self.serve(1 - at, &request) {
            Response::Replica(ReplicaResponse::Slice(plan)) => *plan,
            Response::Replica(ReplicaResponse::NeedsPass) => return None,
            other => panic!("no slice: {other:?}"),
        };
        let slice = Slice::due(&vm, &plan.verification, self.worlds[at].now_ms).unwrap();
        let result = SliceResult {
            replica: self.replica(at).id,
            base: plan.base,
            began_at_ms: plan.verification.began_at_ms,
            outcome: if differs {
                SliceOutcome::Differs
            } else {
                slice.equal_until(&vm, slice.range.end)
            },
        };
        self.serve(1 - at, &ReplicaRequest::Compared(result));
        self.exchange(at);
        Some(slice)
    }

    fn request_verification(&mut self, at: usize) {
        let vms = vec![self.vm(at).id];
        self.worlds[at].done(ReplicaCommand::Verify { vms }.into());
        self.exchange(at);
    }

    fn marks(&self, at: usize) -> Vec<bool> {
        self.vm(at).points().map(|it| it.suspect).collect()
    }
}

#[test]
fn slices_cover_every_disk_once_within_a_week() {
    let sites = Sites::replicating();
    let mut vm = sites.vm(0).clone();
    let sizes = [1 << 40, 528 << 10, (3 << 30) + 512];
    let disk = |size_bytes| crate::Disk {
        size_bytes,
        ..vm.disks[0].clone()
    };
    vm.disks = sizes.map(disk).to_vec();
    let (mut progress, mut covered) = (Verification::default(), [0; 3]);
    for now_ms in (0..7 * DAY_MS).step_by(60_000) {
        let Some(slice) = Slice::due(&vm, &progress, now_ms) else {
            continue;
        };
        assert_eq!(slice.range.start, covered[slice.disk as usize]);
        assert!(slice.range.end - slice.range.start < 1 << 30);
        covered[slice.disk as usize] = slice.range.end;
        match slice.equal_until(&vm, slice.range.end) {
            SliceOutcome::Equal(position) => progress.position = position,
            _ => {
                assert!(now_ms >= 6 * DAY_MS);
                break;
            }
        }
    }
    assert_eq!(covered, sizes);
}

#[test]
fn a_late_verification_raises_an_alert_at_both_sites() {
    let alerts = |sites: &Sites| {
        sites.worlds.each_ref().map(|world| {
            let alerts = alert::for_reader(&world.state, &alert::Unrestricted, world.now_ms);
            alerts.iter().any(|it| it.kind == "replica-unverified")
        })
    };
    let mut sites = Sites::replicating();
    for (days, is_late) in [(7, false), (1, true)] {
        sites.advance(days * DAY_MS);
        sites.cycle(0);
        sites.exchange(0);
        assert_eq!(alerts(&sites), [is_late; 2]);
    }
    while verification::is_due(&sites.worlds[0].state, sites.vm(0), sites.worlds[0].now_ms) {
        sites.compare(0, false).unwrap();
    }
    assert_eq!(alerts(&sites), [false; 2]);
}

#[test]
fn a_mismatch_marks_the_points_until_a_comparison_makes_a_new_one() {
    let mut sites = Sites::replicating();
    sites.cycle(0);
    sites.request_verification(1);
    sites.advance(1_000);
    assert_eq!(sites.duty(0), Some(Duty::Verify));
    sites.compare(0, true).unwrap();
    assert_eq!(sites.marks(1), [true, true]);
    for at in [0, 1] {
        let verification = sites.replica(at).verification;
        assert!(verification.is_repairing() && !verification.is_requested());
        let (world, vm) = (&sites.worlds[at], sites.vm(at));
        let state = ReplicaState::of(&world.state, vm, sites.replica(at), world.now_ms);
        assert_eq!(state, ReplicaState::Copying(0));
        let events = sites.worlds[at].state.events.iter();
        assert_eq!(events.filter(|it| it.kind == "replica.mismatch").count(), 1);
    }
    let vms = vec![sites.vm(0).id];
    sites.worlds[0].refused(ReplicaCommand::Switch { vms }.into());
    assert_eq!(sites.pass(0, false), PassMethod::Comparison);
    assert!(sites.replica(1).verification.is_repairing());
    sites.advance(1_000);
    sites.pass(0, true);
    sites.exchange(0);
    assert_eq!(sites.marks(1), [true, false]);
    let repaired = sites.replica(0).verification.mismatch;
    assert!(repaired.is_some_and(|it| it.is_repaired));

    sites.request_verification(0);
    sites.compare(0, false).unwrap();
    let verification = sites.replica(0).verification;
    assert!(verification.mismatch.is_none() && !verification.is_requested());
    assert_eq!(sites.marks(1), [true, false]);
}

#[test]
fn a_relocated_replica_is_compared() {
    let mut sites = Sites::replicating();
    sites.advance(300_000);
    sites.begin(0);
    let relocation = sites.worlds[1].relocation(sites.vm(1).disks[0].volume);
    sites.worlds[1].done(relocation);
    assert_eq!(sites.marks(1), [true]);
    assert_eq!(sites.pass(0, true), PassMethod::Comparison);
    assert_eq!(sites.marks(1), [true, false]);
}

#[test]
fn a_slice_needs_a_base_that_both_sites_trust() {
    let mut sites = Sites::replicating();
    let relocation = sites.worlds[0].relocation(sites.vm(0).disks[0].volume);
    sites.stop(0);
    sites.worlds[0].done(relocation);
    sites.settle(0);
    sites.request_verification(0);
    assert_eq!(sites.compare(0, false), None);
}

#[test]
fn a_slice_of_an_earlier_round_does_not_answer_a_request() {
    let mut sites = Sites::replicating();
    let result = SliceResult {
        replica: sites.replica(1).id,
        base: sites.replica(1).receiving.base.unwrap(),
        began_at_ms: sites.replica(1).verification.began_at_ms,
        outcome: SliceOutcome::Complete,
    };
    sites.request_verification(0);
    sites.serve(1, &ReplicaRequest::Compared(result));
    assert!(sites.replica(1).verification.is_requested());
}

#[test]
fn a_round_continues_after_a_switch() {
    let mut sites = Sites::replicating();
    let began_at_ms = sites.replica(1).verification.began_at_ms;
    let vms = vec![sites.vm(0).id];
    sites.worlds[0].done(ReplicaCommand::Switch { vms }.into());
    sites.settle(0);
    sites.advance(1_000);
    sites.pass(0, true);
    for at in [0, 1, 0] {
        sites.exchange(at);
    }
    assert!(sites.replica(1).is_primary());
    sites.advance(6 * DAY_MS);
    assert!(matches!(sites.pass(1, true), PassMethod::Changes(_)));
    assert_eq!(sites.replica(0).verification.began_at_ms, began_at_ms);
    sites.compare(1, false).unwrap();
    assert!(sites.replica(1).verification.verified_at_ms.is_some());
}

#[test]
fn an_abandoned_snapshot_of_a_slice_is_released() {
    let mut sites = Sites::replicating();
    let pass = PassId(99);
    sites.step(0, ReplicaStep::CaptureTrackers { pass });
    assert_eq!(sites.duty(0), Some(Duty::Release(pass)));
}

#[test]
fn a_cluster_at_the_previous_level_replicates_without_verification() {
    for old in [0, 1] {
        let mut sites = Sites::new(true);
        sites.worlds[old].state.level = REPLICAS;
        sites.pass(0, true);
        sites.advance(30 * DAY_MS);
        sites.exchange(0);
        assert!(matches!(sites.pass(0, true), PassMethod::Changes(_)));
        sites.advance(2_000);
        assert_eq!(sites.duty(0), None);
        let stored = crate::json::encode(sites.replica(old)).unwrap();
        assert!(!String::from_utf8_lossy(&stored).contains("verif"));
        let vms = vec![sites.vm(1 - old).id];
        sites.worlds[1 - old].refused(ReplicaCommand::Verify { vms }.into());
    }
}
