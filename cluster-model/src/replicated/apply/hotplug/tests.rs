use crate::ids::{Incarnation, LogIndex, NodeId, VmId};
use crate::node::agent::{Act, MonitorActivity, MonitorPhase, MonitorView, NodeView, decide};
use crate::replicated::command::Command;
use crate::replicated::rules::hotplug::MonitorDevices;
use crate::replicated::state::{
    Device, DiskSource, DiskSpec, HardwareRevision, HotplugStep, NicSpec, SnapshotChange,
    SnapshotKind,
};
use crate::testing::{World, disk, name, pc, qemu};

const HERE: NodeId = NodeId(1);
const THERE: NodeId = NodeId(2);
const SECOND: Device = Device::Disk(1);

/// A running VM, and a model of its monitor.
struct Scene {
    world: World,
    vm: VmId,
    open: Vec<Device>,
    unplugging: Vec<Device>,
    unplugged: Vec<Device>,
}

impl Scene {
    fn new(revision: HardwareRevision) -> Scene {
        let mut world = World::with_qemus(&[Some(qemu(10)), Some(qemu(10))]);
        let vm = world.running_with("a", pc(|pc| pc.hardware_revision = revision), HERE);
        let token = world.token(vm);
        world.done(Command::DisksMade { vm, token });
        Scene {
            open: world.vm(vm).devices().collect(),
            world,
            vm,
            unplugging: Vec::new(),
            unplugged: Vec::new(),
        }
    }

    fn with_two_disks() -> Scene {
        let mut scene = Scene::new(HardwareRevision::V4);
        scene.define(vec![disk("a"), disk("b")], &[]);
        scene.settle();
        scene
    }

    fn define(&mut self, disks: Vec<DiskSpec>, nics: &[(&str, u8)]) {
        let known = self.world.vm(self.vm);
        let mut spec = known.wanted().spec;
        let nic = |(bridge, number): &(&str, u8)| NicSpec {
            bridge: (*bridge).into(),
            mac: format!("52:54:00:00:00:{number:02}"),
            ..NicSpec::default()
        };
        spec.nics = nics.iter().map(nic).collect();
        self.world.done(Command::DefineVm {
            vm: self.vm,
            expects: known.defined,
            name: known.name.clone(),
            spec,
            disks,
        });
    }

    fn next(&self) -> Option<Act> {
        let set = |devices: &[Device]| devices.iter().copied().collect();
        let known = self.world.vm(self.vm);
        let monitor = MonitorView {
            vm: self.vm,
            token: known.ownership.token,
            nonce: 1,
            phase: MonitorPhase::Running,
            said_quiet: false,
            writes_unanswered: false,
            write_latency_p999_us: 0,
            stop_asked: false,
            undrained: false,
            reboots: 0,
            to_restart: false,
            snapshots: Vec::new(),
            attends: MonitorActivity {
                devices: Some(MonitorDevices {
                    open: set(&self.open),
                    unplugging: set(&self.unplugging),
                    unplugged: set(&self.unplugged),
                }),
                ..MonitorActivity::default()
            },
            migration: None,
            failure: None,
            lease_deadline_passed: false,
        };
        let view = NodeView {
            me: HERE,
            incarnation: Incarnation(2),
            session_since: Some(LogIndex(1)),
            lease_valid: true,
            monitors: vec![monitor],
            ..NodeView::default()
        };
        decide(&self.world.state, &view).pop()
    }

    fn command(&self, step: HotplugStep) -> Command {
        let (vm, token) = (self.vm, self.world.token(self.vm));
        Command::Hotplug { vm, token, step }
    }

    /// Carries out the next action, if it is part of hot-plugging.
    fn step(&mut self) -> bool {
        match self.next() {
            Some(Act::Hotplug { step, .. }) => drop(self.world.done(self.command(step))),
            Some(Act::Activated { .. }) => self.world.activate(self.vm),
            Some(Act::SetDevices { .. }) => {
                let known = self.world.vm(self.vm);
                self.open = known.devices().collect();
                self.unplugging = self.world.state.device_changes(known).removed;
                self.unplugged.retain(|it| self.unplugging.contains(it));
                self.unplugging.retain(|it| !self.unplugged.contains(it));
            }
            _ => return false,
        }
        true
    }

    fn settle(&mut self) {
        assert!((0..20).any(|_| !self.step()), "{:?}", self.next());
    }

    fn guest_releases(&mut self, device: Device) {
        self.unplugging.retain(|it| *it != device);
        self.unplugged.push(device);
    }

    fn paths(&self) -> Vec<&str> {
        let disks = self.world.vm(self.vm).disks.iter();
        disks.map(|disk| disk.path.as_str()).collect()
    }

    fn is_pending(&self) -> bool {
        self.world.vm(self.vm).pending.is_some()
    }

    fn snapshot(&self, keeps: SnapshotKind) -> Command {
        let name = name("s");
        let change = SnapshotChange::Take { name, keeps };
        let vm = self.vm;
        Command::Snapshot { vm, change }
    }
}

#[test]
fn generated_disk_and_nic_need_no_rekey() {
    let mut scene = Scene::new(HardwareRevision::V4);
    let token = scene.world.token(scene.vm);
    let new = DiskSpec {
        path: String::new(),
        ..disk("b")
    };
    scene.define(vec![disk("a"), new], &[("br0", 1)]);
    scene.settle();
    assert_eq!(scene.open, [Device::Disk(0), SECOND, Device::Nic(0)]);
    assert!(!scene.is_pending());
    assert_eq!(scene.world.token(scene.vm), token);
}

#[test]
fn older_hardware_waits_for_the_next_start() {
    let mut scene = Scene::new(HardwareRevision::V3);
    scene.define(vec![disk("a"), disk("b")], &[("br0", 1)]);
    assert_eq!(scene.next(), None);
}

#[test]
fn disk_stays_leased_until_unplugged() {
    let mut scene = Scene::with_two_disks();
    scene.define(vec![disk("a")], &[]);
    scene.settle();
    assert_eq!(scene.unplugging, [SECOND]);
    assert_eq!(scene.paths(), ["a.raw", "b.raw"]);
    scene.guest_releases(SECOND);
    scene.settle();
    assert_eq!((scene.paths(), scene.is_pending()), (vec!["a.raw"], false));
    assert!(scene.world.state.leftovers.values().all(|left| left.keep));

    let token = scene.world.token(scene.vm);
    let kept = DiskSpec {
        source: DiskSource::Existing,
        ..disk("b")
    };
    scene.define(vec![disk("a"), kept], &[]);
    assert!(scene.step());
    let record = &scene.world.vm(scene.vm).ownership;
    assert!(record.token > token && record.settle);
}

#[test]
fn late_unplug_aborts_migration() {
    let mut scene = Scene::with_two_disks();
    scene.define(vec![disk("a")], &[]);
    scene.settle();
    scene.world.migrate(scene.vm, THERE);
    assert!(matches!(scene.next(), Some(Act::Send { .. })));
    scene.guest_releases(SECOND);
    assert!(matches!(scene.next(), Some(Act::ProposeAbort { .. })));
    let detach = scene.command(HotplugStep::Detach { device: SECOND });
    scene.world.refused(detach);
}

#[test]
fn a_released_disk_that_a_snapshot_needs_is_plugged_in_again() {
    let mut scene = Scene::with_two_disks();
    scene.define(vec![disk("a")], &[]);
    scene.settle();
    scene.world.done(scene.snapshot(SnapshotKind::Contents));
    scene.guest_releases(SECOND);
    scene.settle();
    assert_eq!(scene.paths(), ["a.raw", "b.raw"]);
    assert!(scene.unplugged.is_empty() && scene.unplugging.is_empty());
}

#[test]
fn change_trackers_are_deleted_before_a_disk_is_added() {
    let mut scene = Scene::new(HardwareRevision::V4);
    scene.world.done(scene.snapshot(SnapshotKind::Changes));
    scene.define(vec![disk("a"), disk("b")], &[]);
    scene.settle();
    assert!(scene.world.vm(scene.vm).snapshots[0].deleted);
    assert_eq!(scene.paths(), ["a.raw"]);
}

#[test]
fn failed_addition_becomes_pending() {
    let mut scene = Scene::new(HardwareRevision::V4);
    scene.define(vec![disk("a"), disk("b")], &[]);
    while scene.world.vm(scene.vm).hotplug.attaching.is_none() {
        assert!(scene.step());
    }
    scene.world.refused(scene.snapshot(SnapshotKind::Contents));
    let why = "no".to_owned();
    scene.world.done(scene.command(HotplugStep::Failed { why }));
    assert_eq!((scene.paths(), scene.is_pending()), (vec!["a.raw"], true));
    assert_eq!(scene.next(), None);
    scene.define(vec![disk("a"), disk("b")], &[]);
    scene.settle();
    assert_eq!(scene.paths(), ["a.raw", "b.raw"]);
}

#[test]
fn nic_is_replaced_but_boot_disk_is_not() {
    let mut scene = Scene::new(HardwareRevision::V4);
    scene.define(vec![disk("a")], &[("br0", 1), ("br0", 2)]);
    scene.settle();
    scene.define(vec![disk("a")], &[("br1", 3), ("br0", 2)]);
    scene.settle();
    scene.guest_releases(Device::Nic(0));
    scene.settle();
    assert!(!scene.is_pending());
    scene.define(vec![disk("b")], &[("br1", 3), ("br0", 2)]);
    assert_eq!(scene.next(), None);
}

#[test]
fn hot_plugged_disk_keeps_its_number_at_the_next_start() {
    let waiting = DiskSpec {
        source: DiskSource::Image("/images/b.raw".into()),
        ..disk("b")
    };
    for was_pending in [false, true] {
        let mut scene = Scene::new(HardwareRevision::V4);
        if was_pending {
            scene.define(vec![disk("a"), waiting.clone()], &[]);
        }
        let known = scene.world.vm(scene.vm);
        let asked = vec![disk("a"), waiting.clone(), disk("c")];
        let ordered = scene
            .world
            .state
            .in_hotplug_order(known, &known.spec, asked);
        scene.define(ordered, &[]);
        scene.settle();
        assert_eq!(scene.paths(), ["a.raw", "c.raw"]);
        let next = scene.world.vm(scene.vm).wanted().disks;
        let next: Vec<_> = next.iter().map(|it| (it.path.as_str(), it.slot)).collect();
        assert_eq!(
            next,
            [("a.raw", Some(0)), ("c.raw", Some(2)), ("b.raw", Some(1))]
        );
    }
}
