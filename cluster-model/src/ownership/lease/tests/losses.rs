//! Tests pending node losses: none delays another, and a node whose loss is pending gets no lease.

use super::*;

/// Two nodes that were granted a lease at 1 s, and the losses of both, found at 7.5 s.
fn two_lost() -> (World, Term, Vec<Loss>) {
    let world = World::new(2, 64);
    let mut term = Term::new(3, 0);
    look_until(&mut term, &world, 0, 1_000);
    grant(&mut term, &world, N1, 1_000);
    grant(&mut term, &world, N2, 1_000);
    look_until(&mut term, &world, 1_000, 7_400);
    confirm(&mut term, &world, 7_500);
    let losses = look(&mut term, &world, 7_500);
    assert_eq!(of(&losses), vec![N1, N2]);
    (world, term, losses)
}

fn look(term: &mut Term, world: &World, at_ms: u64) -> Vec<Loss> {
    let look = term.look(&world.state, at_ms * MS);
    assert!(!look.stood_still, "at {at_ms} ms");
    look.losses
}

/// Asserts every 100 ms that a confirmed leader proposes no loss.
fn look_until(term: &mut Term, world: &World, from_ms: u64, to_ms: u64) {
    for at_ms in (from_ms..to_ms).step_by(100) {
        confirm(term, world, at_ms);
        assert_eq!(look(term, world, at_ms), vec![], "at {at_ms} ms");
    }
}

fn of(losses: &[Loss]) -> Vec<NodeId> {
    losses.iter().map(|loss| loss.node).collect()
}

fn asks(term: &mut Term, world: &World, node: NodeId, at_ms: u64) -> Result<Grant, LeaseRefusal> {
    term.grant(&world.state, &heartbeat(world, node, at_ms), at_ms * MS)
}

#[test]
fn pending_loss_neither_blocks_nor_repeats() {
    let world = World::new(2, 64);
    let mut term = Term::new(3, 0);
    look_until(&mut term, &world, 0, 1_000);
    grant(&mut term, &world, N1, 1_000);
    grant(&mut term, &world, N2, 2_000);
    look_until(&mut term, &world, 2_000, 7_500);
    confirm(&mut term, &world, 7_500);
    let first = look(&mut term, &world, 7_500);
    assert_eq!(of(&first), vec![N1]);
    // The first proposal is unanswered, and the second node's timeout keeps running.
    look_until(&mut term, &world, 7_600, 8_500);
    confirm(&mut term, &world, 8_500);
    assert_eq!(of(&look(&mut term, &world, 8_500)), vec![N2]);
}

#[test]
fn condemned_node_gets_no_lease() {
    let (mut world, mut term, losses) = two_lost();
    let refused = Err(LeaseRefusal::Condemned { node: N2 });
    assert_eq!(asks(&mut term, &world, N2, 7_550), refused);
    term.loss_answered(&losses[1], LossOutcome::Unknown, 7_560 * MS);
    assert_eq!(asks(&mut term, &world, N2, 7_600), refused);
    term.loss_answered(&losses[1], LossOutcome::Recorded, 7_610 * MS);
    assert_eq!(asks(&mut term, &world, N2, 7_620), refused);
    // The pending loss is cleared once it is applied and the node has registered again.
    world.done(losses[1].command.clone());
    world.register(N2, LIFE, 64);
    assert!(asks(&mut term, &world, N2, 7_700).is_ok());
}

#[test]
fn unknown_loss_is_retried_with_same_id() {
    let (world, mut term, losses) = two_lost();
    term.loss_answered(&losses[0], LossOutcome::Unknown, 7_500 * MS);
    look_until(&mut term, &world, 7_600, 8_500);
    confirm(&mut term, &world, 8_500);
    assert_eq!(look(&mut term, &world, 8_500), vec![losses[0].clone()]);
    // The retry is in flight, and is not repeated.
    look_until(&mut term, &world, 8_600, 10_000);
}

#[test]
fn unanswered_loss_is_retried_with_same_id() {
    let (world, mut term, losses) = two_lost();
    let late_ms = 7_500 + ANSWER_NS / MS;
    look_until(&mut term, &world, 7_600, late_ms);
    confirm(&mut term, &world, late_ms);
    assert_eq!(look(&mut term, &world, late_ms), losses);
    // The loss may have committed, so the node gets no lease.
    assert!(asks(&mut term, &world, N1, late_ms).is_err());
    // A loss that is reported as recorded is still retried until the state shows it.
    let recorded_ms = late_ms + 50;
    for loss in &losses {
        term.loss_answered(loss, LossOutcome::Recorded, recorded_ms * MS);
    }
    look_until(
        &mut term,
        &world,
        late_ms + 100,
        recorded_ms + ANSWER_NS / MS,
    );
    let again_ms = recorded_ms + ANSWER_NS / MS;
    confirm(&mut term, &world, again_ms);
    assert_eq!(look(&mut term, &world, again_ms), losses);
}

#[test]
fn refused_loss_is_retried_with_new_id() {
    let (world, mut term, losses) = two_lost();
    for loss in &losses {
        term.loss_answered(loss, LossOutcome::Refused, 7_500 * MS);
    }
    // Only one node sends another heartbeat.
    assert!(asks(&mut term, &world, N1, 7_550).is_ok());
    look_until(&mut term, &world, 7_600, 8_500);
    confirm(&mut term, &world, 8_500);
    let again = look(&mut term, &world, 8_500);
    assert_eq!(of(&again), vec![N2]);
    assert_ne!(again[0].request, losses[1].request);
    // An answer to the old proposal does not affect the new one.
    term.loss_answered(&losses[1], LossOutcome::Refused, 8_550 * MS);
    assert!(asks(&mut term, &world, N2, 8_600).is_err());
}

#[test]
fn quorum_loss_is_noticed_during_a_proposal() {
    let (world, mut term, losses) = two_lost();
    term.loss_answered(&losses[0], LossOutcome::Unknown, 7_500 * MS);
    // The quorum is unavailable until 20 s. N2's loss was refused, so N2 could be declared lost again.
    term.loss_answered(&losses[1], LossOutcome::Refused, 7_500 * MS);
    assert!(asks(&mut term, &world, N2, 7_600).is_ok());
    for at_ms in (7_700..20_000).step_by(100) {
        // N1's loss may be retried until the leader notices that the quorum is missing.
        let found = look(&mut term, &world, at_ms);
        assert!(!of(&found).contains(&N2), "at {at_ms} ms");
    }
    // The quorum is back, and N2 gets the full timeout again.
    confirm(&mut term, &world, 20_000);
    assert!(!of(&look(&mut term, &world, 20_000)).contains(&N2));
    for at_ms in (20_100..26_400).step_by(100) {
        confirm(&mut term, &world, at_ms);
        assert!(!of(&look(&mut term, &world, at_ms)).contains(&N2));
    }
}

#[test]
fn stalled_leader_restarts_all_timeouts() {
    let world = World::new(2, 64);
    let mut term = Term::new(3, 0);
    look_until(&mut term, &world, 0, 5_000);
    confirm(&mut term, &world, 9_000);
    let found = term.look(&world.state, 9_000 * MS);
    assert!(found.stood_still && found.losses.is_empty());
    look_until(&mut term, &world, 9_100, 15_500);
    confirm(&mut term, &world, 15_500);
    assert_eq!(of(&look(&mut term, &world, 15_500)), vec![N1, N2]);
}

#[test]
fn node_cut_off_from_the_log_is_lost() {
    let mut world = World::new(2, 64);
    let mut term = Term::new(3, 0);
    let stuck = world.state.applied;
    let mut granted_ms = 0;
    for at_ms in (1_000..30_000u64).step_by(1_000) {
        // The log advances, and only N1 follows it.
        world.settings(|settings| settings.crashes_max = 1 + u8::try_from(at_ms / 1_000).unwrap());
        grant(&mut term, &world, N1, at_ms);
        let asked = Heartbeat {
            applied: stuck,
            ..heartbeat(&world, N2, at_ms)
        };
        match term.grant(&world.state, &asked, at_ms * MS) {
            Ok(_) => granted_ms = at_ms,
            Err(refusal) => assert!(matches!(refusal, LeaseRefusal::Behind { .. }), "{refusal}"),
        }
        let lost = lost_now(&mut term, &world, at_ms);
        let due = granted_ms + u64::from(world.state.settings.lost_ms);
        assert_eq!(lost.contains(&N2), at_ms >= due, "at {at_ms} ms");
    }
    // Grants stop one lease duration after the first unused one.
    assert_eq!(granted_ms, 6_000);
}

#[test]
fn node_without_replies_is_lost_on_idle_log() {
    let world = World::new(2, 64);
    let mut term = Term::new(3, 0);
    let mut granted_ms = 0;
    for at_ms in (1_000..30_000u64).step_by(1_000) {
        grant(&mut term, &world, N1, at_ms);
        // Replies after the third are dropped.
        let asked = Heartbeat {
            sequence: at_ms / 1_000,
            heard: (at_ms / 1_000 - 1).min(3),
            ..heartbeat(&world, N2, at_ms)
        };
        match term.grant(&world.state, &asked, at_ms * MS) {
            Ok(_) => granted_ms = at_ms,
            Err(refusal) => assert!(matches!(refusal, LeaseRefusal::Unheard { .. }), "{refusal}"),
        }
        let lost = lost_now(&mut term, &world, at_ms);
        let due = granted_ms + u64::from(world.state.settings.lost_ms);
        assert_eq!(lost.contains(&N2), at_ms >= due, "at {at_ms} ms");
    }
    // Grants stop one lease duration after the first unacknowledged one, at 4 s.
    assert_eq!(granted_ms, 9_000);
}

#[test]
fn reconnected_node_regains_its_lease() {
    let world = World::new(2, 64);
    let mut term = Term::new(3, 0);
    let ask = |term: &mut Term, sequence: u64, heard: u64, at_ms: u64| {
        let asked = Heartbeat {
            sequence,
            heard,
            ..heartbeat(&world, N2, at_ms)
        };
        term.grant(&world.state, &asked, at_ms * MS)
    };
    assert!(ask(&mut term, 1, 0, 1_000).is_ok());
    assert!(ask(&mut term, 2, 0, 6_000).is_ok());
    assert!(ask(&mut term, 3, 0, 6_100).is_err());
    // Acknowledging the refusal is enough.
    assert!(ask(&mut term, 4, 3, 7_000).is_ok());
}

#[test]
fn restart_clears_unacknowledged_grants() {
    let world = World::new(2, 64);
    let mut term = Term::new(3, 0);
    let ask = |term: &mut Term, sequence: u64, heard: u64, at_ms: u64| {
        let asked = Heartbeat {
            sequence,
            heard,
            ..heartbeat(&world, N2, at_ms)
        };
        term.grant(&world.state, &asked, at_ms * MS)
    };
    assert!(ask(&mut term, 40, 39, 1_000).is_ok());
    // The daemon dies before that reply. It restarts after its lease has expired, but before it is declared lost.
    assert!(ask(&mut term, 1, 0, 6_400).is_ok());
    assert!(ask(&mut term, 2, 1, 7_400).is_ok());
}

#[test]
fn initial_refusal_does_not_cost_the_lease() {
    let world = World::new(2, 64);
    let mut term = Term::new(3, 0);
    let ask = |term: &mut Term, sequence: u64, heard: u64, at_ms: u64, confirmed: bool| {
        let asked = Heartbeat {
            sequence,
            heard,
            confirmed_ns: if confirmed { at_ms * MS } else { 0 },
            ..heartbeat(&world, N2, at_ms)
        };
        term.grant(&world.state, &asked, at_ms * MS)
    };
    assert!(ask(&mut term, 40, 39, 1_000, true).is_ok());
    let refused = Err(LeaseRefusal::Unconfirmed { node: N2 });
    assert_eq!(ask(&mut term, 1, 0, 2_000, false), refused);
    for sequence in 2..100 {
        let granted = ask(
            &mut term,
            sequence,
            sequence - 1,
            (sequence + 1) * 1_000,
            true,
        );
        assert!(granted.is_ok(), "heartbeat {sequence}: {granted:?}");
    }
}

#[test]
fn lagging_follower_keeps_its_lease() {
    let mut world = World::new(2, 64);
    let mut term = Term::new(3, 0);
    let mut behind = world.state.applied;
    for at_ms in (1_000..60_000u64).step_by(1_000) {
        world.settings(|settings| settings.crashes_max = 1 + u8::try_from(at_ms / 1_000).unwrap());
        let asked = Heartbeat {
            applied: behind,
            ..heartbeat(&world, N2, at_ms)
        };
        let granted = term.grant(&world.state, &asked, at_ms * MS);
        assert!(granted.is_ok(), "at {at_ms} ms: {granted:?}");
        // The node lags three seconds behind the log.
        if at_ms > 3_000 {
            behind = LogIndex(behind.0 + 1);
        }
    }
}
