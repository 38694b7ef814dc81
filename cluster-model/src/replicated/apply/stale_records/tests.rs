//! Tests the records of a recovered cluster. `remote/tests/stale_records.rs` tests those of moves between clusters.

use crate::cluster::alert;
use crate::ids::{Incarnation, NodeId, Token, VmId, VolumeId};
use crate::replicated::command::Command;
use crate::replicated::command::operations::OperationCommand;
use crate::replicated::state::operations::Task;
use crate::replicated::state::remotes::Share;
use crate::replicated::state::{
    DefinedDisk, Desired, DiskSource, DiskSpec, FenceClass, VolumeListing,
};
use crate::scheduling::failover;
use crate::scheduling::fleet::Observed;
use crate::testing::{World, disk, name, spec};

/// A recovered cluster. The two disks of its stopped VM are recorded as not created.
struct Scene {
    world: World,
    vm: VmId,
    other: VolumeId,
}

fn recovered(level: u32) -> Scene {
    let mut world = World::new(1, 1_024);
    world.state.level = level;
    let other = world.add_local_volume("other", NodeId(1));
    let generated = DiskSpec::new(name("shared"), String::new(), 1 << 20);
    world.done(Command::CreateVm {
        name: name("db"),
        spec: spec(64),
        disks: vec![generated; 2],
        desired: Desired::Stopped,
    });
    let vm = VmId(world.state.applied.0);
    world.recover();
    Scene { world, vm, other }
}

impl Scene {
    fn path(&self, number: usize) -> String {
        self.world.vm(self.vm).disks[number].path.clone()
    }

    /// A volume that has these files, and a definition of the VM that lists them.
    fn listing(&self, paths: &[String]) -> VolumeListing {
        let defined = paths.iter().map(|path| DefinedDisk {
            volume_name: "renamed".into(),
            volume_uuid: "v".into(),
            path: path.clone(),
            made: true,
        });
        let files = paths.iter().map(|it| (it.clone(), (1 << 20, Token(9))));
        VolumeListing {
            files: files.collect(),
            definitions: [(self.world.vm(self.vm).uuid(), defined.collect())].into(),
        }
    }

    fn compare(&mut self, paths: &[String]) {
        let (state, volume) = (&self.world.state, self.world.volume());
        let report = state.compare_volume(volume, &self.listing(paths), &Default::default());
        assert_eq!(state.may_write(&report), Ok(()));
        self.world.done(report);
    }

    fn delete(&self, keep_disks: bool) -> Command {
        let vm = self.vm;
        Command::DeleteVm { vm, keep_disks }
    }

    fn define(&self, disks: Vec<DiskSpec>) -> Command {
        let known = self.world.vm(self.vm);
        Command::DefineVm {
            vm: self.vm,
            expects: known.defined,
            name: known.name.clone(),
            spec: known.spec.clone(),
            disks,
        }
    }

    fn own_disk(&self, number: usize) -> DiskSpec {
        DiskSpec::new(name("shared"), self.path(number), 1 << 20)
    }

    fn start(&self, task: Task) -> Command {
        Command::Operation(Box::new(OperationCommand::Start {
            task: Box::new(task),
            client_key: None,
            resume: false,
        }))
    }

    /// The commands that promise to preserve the second disk.
    fn releases(&self) -> [Command; 3] {
        let (vm, to) = (self.vm, self.other);
        [
            self.delete(true),
            self.define(vec![self.own_disk(0)]),
            self.start(Task::MoveDisks { vm, to }),
        ]
    }

    fn starts(&self) -> bool {
        let plan = failover::plan(&self.world.state, &Observed::default());
        plan.iter().any(|it| matches!(it, Command::StartVm { .. }))
    }

    fn alerts(&self) -> String {
        let alerts = alert::tests::of_state(&self.world.state);
        alerts.into_iter().map(|alert| alert.says).collect()
    }

    fn kept(&self) -> Vec<bool> {
        let leftovers = self.world.state.leftovers.values();
        leftovers.map(|left| left.keep).collect()
    }
}

#[test]
fn nothing_is_released_or_copied_before_the_comparison() {
    let mut scene = recovered(4);
    let backup = scene.start(Task::Backup {
        vm: scene.vm,
        to: None,
        full: false,
    });
    // Accepting the disks does not replace the comparison.
    scene.world.accept_disks(scene.vm);
    for command in scene.releases().into_iter().chain([backup]) {
        let refusal = scene.world.refused(command).to_string();
        assert!(refusal.contains("with volume shared"), "{refusal}");
    }
    scene.compare(&[scene.path(0), scene.path(1)]);
    assert!(scene.world.vm(scene.vm).disks_made());
    for command in scene.releases() {
        let mut world = scene.world.clone();
        world.done(command);
        assert!(world.state.leftovers.values().all(|left| left.keep));
    }
}

#[test]
fn a_missing_or_older_file_is_not_adopted() {
    let mut scene = recovered(4);
    let files = [(scene.path(0), (1 << 20, Token(0)))].into();
    let listing = VolumeListing {
        files,
        ..VolumeListing::default()
    };
    let world = &mut scene.world;
    world.done(
        world
            .state
            .compare_volume(world.volume(), &listing, &Default::default()),
    );
    let vm = world.vm(scene.vm);
    assert!(vm.stale.is_none() && vm.disks.iter().all(|disk| !disk.made));
}

#[test]
fn a_listing_from_before_the_mark_is_repeated() {
    let mut scene = recovered(4);
    let world = &mut scene.world;
    let early = (world.state).compare_volume(
        world.volume(),
        &VolumeListing::default(),
        &Default::default(),
    );
    world.recover();
    world.done(early);
    assert!(world.state.unmeasured_volumes.contains(&world.volume()));
    scene.world.refused(scene.delete(true));
}

#[test]
fn a_vm_on_a_lost_volume_can_be_given_up_without_a_deletion() {
    let elsewhere = DiskSpec::new(name("other"), String::new(), 1 << 20);
    let scene = recovered(4);
    for command in [scene.delete(false), scene.define(vec![elsewhere])] {
        let mut scene = recovered(4);
        scene.world.done(command);
        assert_eq!(scene.kept(), [true, true]);
        assert!(scene.world.state.vms.records().all(|vm| vm.stale.is_none()));
    }
}

#[test]
fn a_start_waits_for_the_comparison_and_says_why() {
    let mut scene = recovered(4);
    scene.world.desire(scene.vm, Desired::Running);
    assert!(!scene.starts() && scene.alerts().contains("with volume shared"));
    scene.compare(&[]);
    assert!(scene.starts());
}

#[test]
fn other_disks_in_the_stored_definition_hold_the_vm() {
    let mut scene = recovered(4);
    let (vm, volume) = (scene.vm, scene.world.volume());
    scene.world.desire(vm, Desired::Running);
    let mut listing = scene.listing(&[scene.path(0), "new.raw".into()]);
    listing.files.insert(scene.path(1), (1 << 20, Token(9)));
    let report = scene
        .world
        .state
        .compare_volume(volume, &listing, &Default::default());
    scene.world.done(report);
    let alerts = scene.alerts();
    assert!(alerts.contains("lacks shared:new.raw"), "{alerts}");
    assert!(alerts.contains(&format!("has shared:{}", scene.path(1))));
    let refusal = scene.world.refused(Command::SetDesired {
        vm,
        desired: Desired::Running,
        forced: false,
        on: None,
    });
    assert!(refusal.to_string().contains("vm set db --accept-disks"));

    // The administrator follows the advice.
    scene.world.done(Command::LeaveFile {
        volume,
        path: "new.raw".into(),
        size_bytes: 1 << 20,
        token: Token(9),
        keep: true,
    });
    let new = DiskSpec {
        source: DiskSource::Existing,
        ..disk("new")
    };
    scene.world.done(scene.define(vec![scene.own_disk(0), new]));
    assert!(!scene.starts() && scene.kept() == [true]);
    scene.world.accept_disks(vm);
    assert!(scene.starts() && scene.path(1) == "new.raw");
}

#[test]
fn level_3_refuses_to_propose_a_release_until_a_start_or_the_next_level() {
    let mut scene = recovered(3);
    scene.compare(&[scene.path(0), scene.path(1)]);
    scene.world.state.events.clear();
    for command in scene.releases() {
        let refusal = scene.world.state.may_write(&command).unwrap_err();
        assert!(refusal.to_string().contains("upgrade finalize"));
    }
    let same_disks = scene.define(vec![scene.own_disk(0), scene.own_disk(1)]);
    for command in [same_disks, scene.delete(false)] {
        assert_eq!(scene.world.state.may_write(&command), Ok(()));
    }

    let (mut started, vm) = (scene.world.clone(), scene.vm);
    started.desire(vm, Desired::Running);
    let token = started.start(vm, NodeId(1));
    started.done(Command::DisksMade { vm, token });
    assert_eq!(started.state.may_write(&scene.delete(true)), Ok(()));

    scene.world.done(Command::RaiseLevel { to: 4 });
    scene.world.refused(scene.delete(true));
    scene.compare(&[scene.path(0), scene.path(1)]);
    scene.world.done(scene.delete(true));
    assert_eq!(scene.kept(), [true, true]);
}

#[test]
fn another_clusters_copy_of_a_disk_is_no_difference() {
    // A move between clusters copies no disk that is on the shared volume itself.
    for (is_shared, is_copied) in [(true, true), (true, false), (false, true)] {
        let mut scene = recovered(4);
        if is_copied {
            scene.world.state.vms.get_mut(&scene.vm).unwrap().disks[1].volume = scene.other;
        }
        let volume = scene.world.volume();
        if is_shared {
            let share = Share::Lent(["b".to_owned()].into());
            scene.world.state.remotes.shares.insert(volume, share);
        }
        let mut listing = scene.listing(&[scene.path(0), scene.path(1)]);
        for disks in listing.definitions.values_mut() {
            (disks[1].volume_uuid, disks[1].path) = ("remote".into(), "copy.raw".into());
        }
        let report = scene
            .world
            .state
            .compare_volume(volume, &listing, &Default::default());
        scene.world.done(report);
        assert_eq!(
            scene.world.vm(scene.vm).is_held(),
            !(is_shared && is_copied)
        );
    }
}

#[test]
fn the_disks_of_an_unfenced_vm_are_corrected_before_they_are_accepted() {
    let mut world = World::with_fence(3, 1_024, FenceClass::None);
    let vm = world.running("db", 64, NodeId(2));
    let (token, other) = (world.token(vm), world.volume());
    world.done(Command::DisksMade { vm, token });
    world.recover();
    world.register(NodeId(2), Incarnation(1), 1_024);
    let mut scene = Scene { world, vm, other };
    scene.compare(&[scene.path(0), "added.raw".into()]);
    let reason = scene.world.state.hold_reason(scene.world.vm(vm));
    let reason = crate::worded(&reason.unwrap());
    assert!(
        reason.contains("no old host") && reason.contains("lacks shared:added.raw"),
        "{reason}"
    );
    let correction = scene.define(vec![scene.own_disk(0), disk("added")]);
    scene.world.done(correction);
    assert!(scene.world.vm(vm).is_held());
    assert_eq!(scene.world.vm(vm).disks.len(), 2);
}

#[test]
fn an_uncreated_disk_is_sought_on_every_volume() {
    let mut scene = recovered(6);
    scene.world.desire(scene.vm, Desired::Running);
    let mut created = Scene {
        world: scene.world.clone(),
        ..scene
    };
    created.compare(&[scene.path(0), scene.path(1)]);
    assert!(created.starts());

    scene.compare(&[]);
    assert!(!scene.starts() && scene.alerts().contains("searched volume other"));
    let after = |listing: &VolumeListing| {
        let mut world = scene.world.clone();
        world.done(
            world
                .state
                .compare_volume(scene.other, listing, &Default::default()),
        );
        Scene { world, ..scene }
    };
    assert!(after(&VolumeListing::default()).starts());

    let mut listing = scene.listing(&["db.m20.raw".into()]);
    for disk in listing.definitions.values_mut().flatten() {
        let volume = &scene.world.state.volumes[&scene.other];
        disk.volume_uuid.clone_from(&volume.uuid);
    }
    let moved = after(&listing);
    let alerts = moved.alerts();
    assert!(!moved.starts());
    assert!(alerts.contains("moved to other:db.m20.raw"), "{alerts}");

    // The other volume is gone for good.
    scene.world.accept_disks(scene.vm);
    assert!(scene.starts());
}
