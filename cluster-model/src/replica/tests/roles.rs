//! Failovers, switches and restores.

use super::sites::Sites;
use crate::ids::NodeId;
use crate::replica::sender::Duty;
use crate::replica::*;
use crate::replicated::command::Command;
use crate::replicated::state::Desired;

fn runs(sites: &Sites) -> [bool; 2] {
    [0, 1].map(|at| sites.vm(at).ownership.owner.is_some())
}

fn request_switch(sites: &mut Sites, at: usize) {
    let vms = vec![sites.vm(at).id];
    sites.worlds[at].done(ReplicaCommand::Switch { vms }.into());
    sites.settle(at);
    sites.advance(1_000);
}

fn switch(sites: &mut Sites, at: usize) {
    request_switch(sites, at);
    sites.pass(at, true);
    assert_eq!(runs(sites), [false; 2]);
    sites.exchange(at);
}

fn kinds(sites: &Sites, at: usize) -> Vec<PointKind> {
    sites
        .vm(at)
        .points()
        .map(|it| it.point().unwrap().1)
        .collect()
}

#[test]
fn a_switch_reverses_the_direction_without_a_comparison() {
    let mut sites = Sites::replicating();
    for round in 0..100 {
        let (from, to) = (round % 2, 1 - round % 2);
        switch(&mut sites, from);
        assert_eq!(runs(&sites), [to == 0, to == 1]);
        assert!(matches!(sites.cycle(to), PassMethod::Changes(_)));
        assert!(sites.vm(from).snapshots.len() < 26);
    }
}

#[test]
fn a_takeover_is_unheard_until_the_sites_meet() {
    let mut sites = Sites::replicating();
    sites.fail_over(1, None);
    sites.settle(1);
    let unheard = |sites: &Sites| [0, 1].map(|at| sites.replica(at).is_takeover_unheard());
    assert_eq!(unheard(&sites), [false, true]);
    let state = ReplicaState::of(&sites.worlds[1].state, sites.vm(1), sites.replica(1), 0);
    assert!(matches!(state, ReplicaState::Stalled(why) if why.contains("may still run")));
    sites.exchange(0);
    sites.exchange(1);
    assert_eq!(unheard(&sites), [false, false]);
}

#[test]
fn a_switch_is_refused_while_other_disks_wait_for_a_restart() {
    let mut sites = Sites::replicating();
    sites.define(0, |_| {}, vec![crate::testing::disk("other")]);
    let vms = vec![sites.vm(0).id];
    let refusal = sites.worlds[0].refused(ReplicaCommand::Switch { vms }.into());
    assert!(refusal.to_string().contains("vm stop db"), "{refusal}");
}

#[test]
fn a_stalled_switch_starts_its_guest_again() {
    let mut sites = Sites::replicating();
    request_switch(&mut sites, 0);
    assert_eq!(runs(&sites), [false; 2]);
    let start = Command::SetDesired {
        vm: sites.vm(0).id,
        desired: Desired::Running,
        forced: false,
        on: None,
    };
    assert!(
        sites.worlds[0]
            .refused(start)
            .to_string()
            .contains("--cancel")
    );
    sites.prepare(0);
    sites.step(
        0,
        ReplicaStep::Stalled {
            problem: "no link".into(),
        },
    );
    sites.settle(0);
    assert_eq!(runs(&sites), [true, false]);
}

#[test]
fn the_pass_of_a_cancelled_switch_does_not_complete_the_next_one() {
    let mut sites = Sites::replicating();
    request_switch(&mut sites, 0);
    sites.prepare(0);
    let vms = vec![sites.vm(0).id];
    sites.worlds[0].done(ReplicaCommand::CancelSwitch { vms }.into());
    sites.settle(0);
    request_switch(&mut sites, 0);
    sites.pass(0, true);
    assert!(sites.replica(0).is_primary());
    sites.advance(1_000);
    sites.pass(0, true);
    assert!(!sites.replica(0).is_primary());
}

#[test]
fn after_a_failover_the_original_stops_and_keeps_its_writes() {
    let mut sites = Sites::replicating();
    sites.advance(300_000);
    sites.begin(0);
    sites.claim(1);
    sites.fail_over(1, None);
    assert!(sites.vm(1).reverts_to.is_some() && sites.vm(1).ownership.settle);
    let (vm, expects) = (sites.vm(1).id, sites.vm(1).ownership.token);
    sites.worlds[1].refused(Command::StartVm {
        vm,
        node: NodeId(1),
        expects,
        why: crate::Why::rule("test"),
    });
    sites.settle(1);
    assert_eq!(runs(&sites), [true, true]);
    sites.exchange(0);
    assert_eq!(
        (runs(&sites), kinds(&sites, 0)),
        ([false, true], vec![PointKind::Unreplicated])
    );
    assert_eq!(sites.cycle(1), PassMethod::Comparison);
    sites.worlds[0].now_ms += 1_000 * 86_400_000;
    for _ in 0..3 {
        sites.cycle(1);
    }
    assert_eq!(kinds(&sites, 0)[0], PointKind::Unreplicated);
    switch(&mut sites, 1);
    assert_eq!(runs(&sites), [true, false]);
}

#[test]
fn without_consent_both_run_until_the_administrator_decides() {
    let mut sites = Sites::new(false);
    sites.pass(0, true);
    sites.fail_over(1, None);
    sites.settle(1);
    sites.exchange(0);
    assert!(runs(&sites) == [true, true] && sites.replica(0).is_disputed());
    sites.set(
        0,
        ReplicaChange {
            allows_stop: Some(true),
            ..Default::default()
        },
    );
    sites.settle(0);
    assert_eq!(runs(&sites), [false, true]);
}

#[test]
fn a_compromised_first_site_can_neither_stop_the_vm_nor_use_up_the_terms() {
    let mut sites = Sites::replicating();
    let forge = |sites: &mut Sites, term| {
        let role = Some(PeerRole {
            term,
            handover: None,
        });
        let reports = vec![ReplicaReport {
            role,
            ..protocol::reports(&sites.worlds[0].state, "b").remove(0)
        }];
        let (cluster, missing) = ("a".into(), Vec::new());
        sites.worlds[1].done(
            ReplicaCommand::Heard {
                cluster,
                reports,
                missing,
            }
            .into(),
        );
        sites.settle(1);
    };
    forge(&mut sites, u64::MAX - 1);
    sites.fail_over(1, None);
    sites.settle(1);
    forge(&mut sites, 2);
    assert!(sites.replica(1).is_primary() && runs(&sites)[1]);
}

#[test]
fn a_restored_receiver_does_not_overwrite_a_vm_that_has_run() {
    let mut sites = Sites::replicating();
    let backup = sites.worlds[1].state.clone();
    sites.fail_over(1, None);
    sites.settle(1);
    sites.restore(1, backup);
    assert!(sites.replica(1).is_primary());
    sites.advance(300_000);
    assert!(matches!(
        sites.announce(0),
        crate::remote::Response::Busy(_)
    ));
}

#[test]
fn a_restored_receiver_fails_over_without_an_answer() {
    let mut sites = Sites::replicating();
    let backup = sites.worlds[1].state.clone();
    sites.restore(1, backup);
    assert_eq!(kinds(&sites, 1), [PointKind::Unverified]);
    sites.fail_over(1, None);
    sites.settle(1);
    assert!(runs(&sites)[1]);
}

#[test]
fn a_restored_former_primary_stays_stopped() {
    let mut sites = Sites::replicating();
    let backup = sites.worlds[0].state.clone();
    switch(&mut sites, 0);
    sites.restore(0, backup);
    assert!(sites.vm(0).is_replica() && sites.vm(0).desired == Desired::Stopped);
    assert!(!matches!(sites.duty(0), Some(Duty::Track)));
    assert_eq!(sites.cycle(1), PassMethod::Comparison);
}

#[test]
fn a_new_leader_asks_before_it_starts_a_replicated_vm() {
    let mut sites = Sites::replicating();
    sites.worlds[0].lose(NodeId(1));
    let (state, mut contacts) = (sites.worlds[0].state.clone(), Contacts::default());
    assert_eq!(contacts.awaited(&state, 0).len(), 1);
    contacts.asks("b", 1_000);
    assert_eq!(
        [30_999, 31_000].map(|at_ms| contacts.awaited(&state, at_ms).len()),
        [1, 0]
    );
    let observed = crate::Observed {
        awaiting_peers: contacts.awaited(&state, 0),
        ..Default::default()
    };
    let starts = |observed| {
        crate::scheduling::failover::plan(&state, observed)
            .iter()
            .any(|it| matches!(it, Command::StartVm { .. }))
    };
    assert!(!starts(&observed) && starts(&Default::default()));

    // A failover that is not on its volume yet is no answer.
    sites.fail_over(1, None);
    contacts.heard(&state, "b", &protocol::reports(&sites.worlds[1].state, "a"));
    assert_eq!(contacts.awaited(&state, 2_000).len(), 1);
    assert!(
        Contacts::default()
            .awaited(&sites.worlds[1].state, 0)
            .is_empty()
    );
    sites.settle(1);
    contacts.heard(&state, "b", &protocol::reports(&sites.worlds[1].state, "a"));
    assert!(contacts.awaited(&state, 2_000).is_empty());
}
