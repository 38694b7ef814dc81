use super::*;
use crate::access::{Bearer, CallerIdentity, Role};
use crate::replicated::command::Command;
use crate::replicated::rejection::Rejection;
use crate::replicated::state::{Desired, MigrationCause, Volume, Wwn};
use crate::testing::{World, disk, name, pc, qemu};
use crate::text::worded;

const DIGITS: &str = "6001405abcdef0123456789abcdef012";
const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

/// The last node has no fabric.
fn world() -> World {
    let mut connected = qemu(10);
    connected.hardware.fabrics.insert(name("a"));
    World::with_qemus(&[Some(connected.clone()), Some(connected), Some(qemu(10))])
}

fn lun(shared: bool) -> PassedLun {
    PassedLun {
        wwid: DIGITS.parse().unwrap(),
        shared,
        reservations: false,
    }
}

fn adapter(fabric: &str, a: u64, b: u64) -> FcAdapter {
    FcAdapter {
        fabric: name(fabric),
        wwnn: Wwn(9),
        wwpn_a: Wwn(a),
        wwpn_b: Wwn(b),
    }
}

fn spec(luns: &[PassedLun], adapters: &[FcAdapter]) -> VmSpec {
    pc(|pc| (pc.san.luns, pc.san.adapters) = (luns.into(), adapters.into()))
}

fn creation(spec: VmSpec) -> Command {
    Command::CreateVm {
        name: name("new"),
        spec,
        disks: vec![disk("new")],
        desired: Desired::Stopped,
    }
}

fn refusal(world: &mut World, spec: VmSpec) -> Rejection {
    world.refused(creation(spec))
}

fn ports(world: &World) -> [Vec<u64>; 2] {
    [NODES[0], NODES[1]].map(|node| {
        let ports = world.state.virtual_ports_on(node);
        ports.iter().map(|port| port.wwpn.0).collect()
    })
}

#[test]
fn the_sets_alternate_at_each_cutover_and_not_at_an_abort() {
    let mut world = world();
    let vm = world.running_with("db", spec(&[lun(false)], &[adapter("a", 1, 2)]), NODES[0]);
    assert_eq!(ports(&world), [vec![1], vec![]]);
    let (aborted, _) = world.migrate(vm, NODES[1]);
    assert_eq!(ports(&world), [[1], [2]]);
    world.abort(aborted);
    assert_eq!(ports(&world), [vec![1], vec![]]);
    for (to, after) in [(NODES[1], [vec![], vec![2]]), (NODES[0], [vec![1], vec![]])] {
        let (migration, _) = world.migrate(vm, to);
        assert_eq!(ports(&world), [[1], [2]]);
        let cutover = world.cutover_command(migration).unwrap();
        world.done(cutover.clone());
        world.done(cutover);
        world.activate(vm);
        assert_eq!(ports(&world), after);
    }
    world.lose(NODES[0]);
    assert!(ports(&world).iter().all(Vec::is_empty));
}

#[test]
fn a_vm_needs_a_node_with_its_fabrics() {
    let mut world = world();
    let vm = world.running_with("db", spec(&[], &[adapter("a", 1, 2)]), NODES[0]);
    let refused = world.refused(World::queue_command(vm, NODES[2], MigrationCause::Asked));
    assert!(refused.to_string().contains("fabric a"), "{refused}");
}

#[test]
fn a_vm_with_luns_is_held_after_a_node_loss() {
    let mut world = world();
    let vm = world.running_with("db", spec(&[lun(false)], &[]), NODES[0]);
    let plain = world.running_with("web", spec(&[], &[]), NODES[0]);
    assert!(!world.state.may_leave(world.vm(vm)));
    world.lose(NODES[0]);
    assert!(!world.vm(plain).is_held());
    let reason = worded(&world.state.hold_reason(world.vm(vm)).unwrap());
    assert!(reason.contains("pass-through LUNs") && reason.contains("confirm-off n1"));

    let known = world.state.vms.get_mut(&vm).unwrap();
    known.desired = Desired::Stopped;
    let expects = known.defined;
    world.done(Command::DefineVm {
        vm,
        expects,
        name: name("db"),
        spec: spec(&[], &[]),
        disks: vec![disk("db")],
    });
    assert!(world.vm(vm).has_passed_luns());
    let refused = world.refused(Command::DeleteVm {
        vm,
        keep_disks: false,
    });
    assert!(refused.to_string().contains("confirm-off n1"), "{refused}");
}

#[test]
fn a_lun_is_shared_only_if_every_vm_says_so() {
    for (first, second) in [(false, false), (false, true), (true, false)] {
        let mut world = world();
        world.create_with("db", spec(&[lun(first)], &[]));
        let refused = refusal(&mut world, spec(&[lun(second)], &[]));
        assert!(refused.to_string().contains("attached to db"), "{refused}");
    }
    let mut world = world();
    world.create_with("db1", spec(&[lun(true)], &[]));
    world.create_with("db2", spec(&[lun(true)], &[]));
}

#[test]
fn invalid_requests_are_refused() {
    let mut world = world();
    world.create_with("db", spec(&[], &[adapter("a", 1, 2)]));
    let unfrozen = VmSpec {
        on_isolation: OnIsolation::RunUntilFenced,
        ..spec(&[lun(false)], &[])
    };
    for (spec, expected) in [
        (spec(&[lun(true), lun(true)], &[]), "listed twice"),
        (spec(&vec![lun(true); 33], &[]), "at most 32"),
        (spec(&[], &[adapter("a", 3, 1)]), "belongs to db"),
        (spec(&[], &[adapter("a", 3, 3)]), "used twice"),
        (
            spec(&[], &[adapter("a", 3, 4), adapter("b", 5, 3)]),
            "used twice",
        ),
        (
            spec(&[], &[adapter("a", 3, 4), adapter("a", 5, 6)]),
            "one adapter",
        ),
        (unfrozen, "freeze"),
    ] {
        let refused = refusal(&mut world, spec);
        assert!(refused.to_string().contains(expected), "{refused}");
    }
}

#[test]
fn a_lun_is_enough_to_boot_from() {
    world().done(Command::CreateVm {
        name: name("db"),
        spec: spec(&[lun(false)], &[]),
        disks: Vec::new(),
        desired: Desired::Running,
    });
}

#[test]
fn luns_and_fabrics_need_level_4() {
    assert_eq!(creation(spec(&[lun(false)], &[])).level(), 4);
    let facts = world().state.nodes[&NODES[0]].facts.clone();
    assert!(facts.at_level(3).qemu.unwrap().hardware.fabrics.is_empty());
}

#[test]
fn a_lun_is_either_a_volume_or_passed_through() {
    let url = format!("dev:/dev/mapper/data?id=mpath-3{DIGITS}");
    let mut world = world();
    let volume = world.volume();
    let known: &mut Volume = world.state.volumes.get_mut(&volume).unwrap();
    let former = std::mem::replace(&mut known.url, url.clone());
    let problem = world.state.san_problem(VmId(0), &spec(&[lun(true)], &[]));
    assert!(worded(&problem.unwrap()).contains("is volume shared"));

    world.state.volumes.get_mut(&volume).unwrap().url = former;
    assert_eq!(world.state.passed_lun_conflict(&url), None);
    world.create_with("db", spec(&[lun(true)], &[]));
    assert!(world.state.passed_lun_conflict(&url).is_some());
}

#[test]
fn only_an_admin_attaches_luns_and_adapters() {
    let state = world().state;
    let may = |role, before: Option<&VmSpec>, spec: &VmSpec| {
        let who = CallerIdentity::Bearer(Bearer {
            token: "t".into(),
            user: name("u"),
            role,
            tags: Default::default(),
        });
        state.authorize_spec(&who, before, spec, &[]).is_ok()
    };
    let both = spec(&[lun(false)], &[adapter("a", 1, 2)]);
    assert!(may(Role::Admin, None, &both));
    assert!(may(Role::Operator, Some(&both), &both));
    assert!(may(Role::Operator, Some(&both), &spec(&[], &[])));
    for wider in [spec(&[lun(false)], &[]), spec(&[], &[adapter("a", 1, 3)])] {
        assert!(!may(Role::Operator, None, &wider));
        assert!(!may(Role::Operator, Some(&both), &wider));
    }
}
