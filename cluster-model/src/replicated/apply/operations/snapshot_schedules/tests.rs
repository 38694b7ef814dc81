use super::*;
use crate::ids::NodeId;
use crate::replicated::command::ReleaseReason;
use crate::replicated::command::operations::OperationCommand;
use crate::replicated::state::{Backing, Desired, Quota};
use crate::testing::{World, name, spec};

const HOUR_MS: u64 = 3_600_000;

/// A stopped VM with data, tagged `prod`.
fn stopped() -> (World, VmId) {
    let (mut world, mut spec, node) = (World::new(1, 1_024), spec(64), NodeId(1));
    spec.tags.insert(name("prod"));
    let vm = world.running_with("db", spec, node);
    let token = world.token(vm);
    world.done(Command::DisksMade { vm, token });
    world.desire(vm, Desired::Stopped);
    world.done(Command::Release {
        vm,
        node,
        expects: token,
        reason: ReleaseReason::Stopped,
    });
    (world, vm)
}

fn operation(command: OperationCommand) -> Command {
    Command::Operation(Box::new(command))
}

fn hourly(retention: Option<Retention>) -> Command {
    let spec = retention.map(|retention| SnapshotScheduleSpec {
        vms: Default::default(),
        tags: [name("prod")].into(),
        every_s: 3_600,
        offset_s: 0,
        retention,
    });
    let name = name("hourly");
    operation(OperationCommand::SetSnapshotSchedule { name, spec })
}

fn keeping(last: u32, daily: u32) -> Option<Retention> {
    Some(Retention {
        last,
        daily,
        ..Retention::default()
    })
}

fn pass_hours(world: &mut World, hours: u64) {
    let mut controller = crate::operations::control::Controller::default();
    for _ in 0..hours {
        world.now_ms = (world.now_ms / HOUR_MS + 1) * HOUR_MS;
        for _ in 0..4 {
            for command in controller.look(&world.state, &Default::default(), world.now_ms, 0) {
                world.done(command);
            }
        }
    }
}

fn names(world: &World, vm: VmId) -> Vec<String> {
    let kept = world.vm(vm).snapshots.iter().filter(|it| !it.deleted);
    kept.map(|it| it.name.to_string()).collect()
}

#[test]
fn retention_deletes_only_the_schedules_own_snapshots() {
    let (mut world, vm) = stopped();
    world.now_ms = 1_000 * 24 * HOUR_MS;
    let (lookalike, keeps) = ("hourly-19700101-000000", SnapshotKind::Contents);
    let change = SnapshotChange::Take {
        name: name(lookalike),
        keeps,
    };
    world.done(Command::Snapshot { vm, change });
    let users = SnapshotId::of(world.state.applied);
    world.done(hourly(keeping(2, 3)));
    pass_hours(&mut world, 100);
    let expected = [
        lookalike,
        "hourly-19720929-230000",
        "hourly-19720930-230000",
        "hourly-19721001-030000",
        "hourly-19721001-040000",
    ];
    assert_eq!(names(&world, vm), expected);
    world.refused(operation(OperationCommand::ExpireSnapshot {
        name: name("hourly"),
        vm,
        snapshot: users,
    }));

    // A new schedule of the same name leaves the snapshots of the removed one alone.
    world.done(hourly(None));
    world.done(hourly(keeping(1, 0)));
    pass_hours(&mut world, 3);
    assert_eq!(names(&world, vm)[..5], expected);
    assert_eq!(names(&world, vm).len(), 6);
}

#[test]
fn a_snapshot_dated_in_the_future_expires() {
    let (mut world, vm) = stopped();
    let today_ms = 1_000 * 24 * HOUR_MS;
    world.now_ms = today_ms;
    world.done(hourly(keeping(1, 2)));
    world.now_ms = 2 * today_ms;
    pass_hours(&mut world, 1);
    assert_eq!(names(&world, vm).len(), 1);

    world.now_ms = today_ms;
    pass_hours(&mut world, 25);
    let expected = ["hourly-19720927-230000", "hourly-19720928-010000"];
    assert_eq!(names(&world, vm), expected);
}

#[test]
fn a_full_quota_is_recorded_and_loses_no_snapshot() {
    let (mut world, vm) = stopped();
    let quota = Quota {
        storage_bytes: Some(2 * world.vm(vm).disks[0].size_bytes),
        ..Quota::default()
    };
    world.state.quotas.insert(name("prod"), quota);
    world.done(hourly(keeping(5, 0)));
    pass_hours(&mut world, 3);
    assert_eq!(names(&world, vm).len(), 1);
    let schedule = &world.state.operations.snapshot_schedules[&name("hourly")];
    let (_, error) = schedule.failed(&world.state).next().unwrap();
    assert!(crate::worded(error).contains("quota"), "{error}");
}

#[test]
fn retention_must_fit_the_limit_on_snapshots() {
    let (mut world, _) = stopped();
    for (last, daily) in [(0, 0), (20, 9), (u32::MAX, 1)] {
        world.refused(hourly(keeping(last, daily)));
    }
    world.done(hourly(keeping(20, 8)));
}

#[test]
fn fill_does_not_delay_a_scheduled_snapshot() {
    let (mut world, vm) = stopped();
    let change = crate::replicated::state::ImageChange::Begin {
        kind: Default::default(),
        volume: world.volume(),
        size_bytes: 1 << 20,
        through: crate::ids::NodeId(1),
    };
    world.done(Command::Image {
        name: name("base"),
        change,
    });
    world.state.vms.get_mut(&vm).unwrap().disks[0].backing = Some(Box::new(Backing {
        image: name("base"),
        image_bytes: 1 << 20,
        digest: "0123456789abcdef".into(),
        linked: false,
    }));
    world.state.vms.reindex();
    assert!(world.state.preparing_node(world.vm(vm)).is_some());
    world.done(hourly(keeping(1, 0)));
    pass_hours(&mut world, 1);
    assert_eq!(names(&world, vm).len(), 1);
}
