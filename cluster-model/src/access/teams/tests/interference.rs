//! `shop` makes random requests, and its work never finishes. The failover, migration, backup and alerts of `hr` must
//! proceed all the same.

use super::names;
use super::shares::upload;
use super::site::{Site, spec_of, start};
use crate::cluster::alert;
use crate::migration::queue::{self, Next};
use crate::operations::control::Controller;
use crate::operations::{NewVm, Task};
use crate::scheduling::failover;
use crate::testing::{World, name, pc};
use crate::{
    Command, Desired, DiskSpec, MigrationCause, NodeId, Observed, Outcome, PowerAction, Readiness,
    SnapshotChange, SnapshotKind, VmId, VmSpec,
};

const SEEDS: u64 = 12;
const BURSTS: usize = 16;
const REQUEST_KINDS: u64 = 10;

/// A linear congruential generator.
struct Dice(u64);

impl Dice {
    fn roll(&mut self, sides: u64) -> u64 {
        self.0 = self
            .0
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        (self.0 >> 33) % sides
    }
}

fn random_request(site: &Site, kind: u64, vm: VmId, dice: &mut Dice) -> Command {
    let fresh = name(&format!("new-{}", site.world.state.applied.0));
    let node = NodeId(1 + dice.roll(3));
    let desire = |desired| Command::SetDesired {
        vm,
        desired,
        forced: false,
        on: Some(node),
    };
    match kind {
        0 => site.change(vm, |spec, _| {
            spec.priority = dice.roll(600) as u16;
            spec.scheduling.start_order = dice.roll(3) as u16;
            spec.scheduling.preemptible = dice.roll(2) == 0;
            spec.scheduling.ready = Readiness::Agent;
            spec.scheduling.ready_timeout_s = 3_600;
        }),
        1 => desire(Desired::Running),
        2 => desire(Desired::Stopped),
        3 => World::queue_command(vm, node, MigrationCause::Asked),
        4 => start(Task::Shutdown {
            vm,
            timeout_s: 3_600 + dice.roll(2) as u32,
            force: false,
        }),
        5 => start(Task::Backup {
            vm,
            to: (dice.roll(2) == 0).then(|| site.world.volume()),
            full: true,
        }),
        6 => start(Task::Clone {
            source: vm,
            target: NewVm {
                name: fresh,
                spec: spec_of("shop"),
                disks: vec![DiskSpec::new(name("shared"), String::new(), 1 << 20)],
                desired: Desired::Stopped,
            },
        }),
        7 => Command::Snapshot {
            vm,
            change: SnapshotChange::Take {
                name: fresh,
                keeps: SnapshotKind::Contents,
            },
        },
        8 => Command::Wish {
            vm,
            wish: PowerAction::Pause,
        },
        _ => upload(site, "shop"),
    }
}

/// Runs one pass of the leader's planners, ten seconds after the last. No node reports any progress.
fn lead(world: &mut World) {
    world.now_ms += 10_000;
    let observed = Observed {
        at_ms: world.now_ms,
        ..Observed::default()
    };
    let mut commands = failover::plan(&world.state, &observed);
    commands.extend(Controller::default().look(&world.state, &observed, world.now_ms, 0));
    for step in queue::next(&world.state, &observed) {
        commands.push(match step {
            Next::Start { migration, .. } => world.start_command(migration),
            Next::Abort { migration, reason } => Command::AbortMigration { migration, reason },
        });
    }
    for command in commands {
        let _ = world.ask(command);
    }
}

fn run(seed: u64) {
    let (mut site, mut dice) = (Site::new(), Dice(seed));
    site.world
        .settings(|it| (it.migrations_out_max, it.migrations_in_max) = (2, 2));
    let mut vms = vec![site.running(
        "stuck",
        VmSpec {
            tags: names("shop"),
            ..pc(|_| {})
        },
        2,
    )];
    for number in 0..4 {
        vms.push(site.running(&format!("web{number}"), spec_of("shop"), 1));
        vms.push(site.stopped(&format!("test{number}"), spec_of("shop")));
    }
    let mut ordered = spec_of("hr");
    ordered.scheduling.start_order = 2;
    let payroll = site.running("payroll", ordered, 3);
    let ledger = site.running("ledger", spec_of("hr"), 1);
    let archive = site.stopped("archive", spec_of("hr"));
    vms.extend([payroll, ledger, archive]);

    let mut accepted = 0;
    for _ in 0..BURSTS {
        let kind = dice.roll(REQUEST_KINDS);
        // Uploads are the cheapest way to fill the table of operations.
        let count_max = if kind == REQUEST_KINDS - 1 { 300 } else { 20 };
        for _ in 0..=dice.roll(count_max) {
            let vm = vms[dice.roll(vms.len() as u64) as usize];
            let command = random_request(&site, kind, vm, &mut dice);
            accepted += usize::from(site.request("shop", command).is_ok());
        }
        lead(&mut site.world);
    }
    assert!(accepted >= BURSTS, "seed {seed}: too few requests");

    site.world.lose(NodeId(3));
    let alerts = alert::tests::of_state(&site.world.state);
    assert!(
        alerts.iter().any(|it| it.says.contains("payroll")),
        "seed {seed}: no alert"
    );
    let migrate = World::queue_command(ledger, NodeId(2), MigrationCause::Asked);
    let back_up = start(Task::Backup {
        vm: archive,
        to: Some(site.world.volume()),
        full: true,
    });
    let replies = [migrate, back_up].map(|command| site.request("hr", command));
    let [
        Ok(Outcome::Migration(migration)),
        Ok(Outcome::Operation(backup)),
    ] = &replies
    else {
        panic!("seed {seed}: {replies:?}");
    };
    for _ in 0..3 {
        lead(&mut site.world);
    }
    let state = &site.world.state;
    for (work, proceeds) in [
        ("failover", state.vms[&payroll].ownership.owner.is_some()),
        ("migration", state.migrations[migration].is_active()),
        ("backup", state.operations.records[backup].runner.is_some()),
    ] {
        assert!(proceeds, "seed {seed}: the {work} waits");
    }
}

#[test]
fn one_team_cannot_hold_up_another() {
    (1..=SEEDS).for_each(run);
}

#[test]
fn a_migration_of_a_team_yields_only_the_capacity_that_a_failover_needs() {
    for (team, memory_mib, is_aborted, fails_over) in [
        ("shop", 2_200, true, true),
        ("shop", 64, false, true),
        ("", 2_200, false, false),
    ] {
        let mut site = Site::new();
        let sized = |team: &str| VmSpec {
            memory_mib,
            ..spec_of(team)
        };
        let web = site.running("web", sized(team), 1);
        let payroll = site.running("payroll", sized("hr"), 3);
        let migration = site.world.queue(web, NodeId(2), MigrationCause::Asked);
        lead(&mut site.world);
        site.world.lose(NodeId(3));
        for _ in 0..3 {
            lead(&mut site.world);
        }
        let state = &site.world.state;
        assert_eq!(state.migrations[&migration].is_open(), !is_aborted);
        assert_eq!(state.vms[&payroll].ownership.owner.is_some(), fails_over);
    }
}
