use super::*;
use crate::ids::{NodeId, VmId};
use crate::state::MigrationCause;
use crate::testing::{World, pc, qemu};

fn why_not(world: &mut World, vm: VmId, to: u64) -> String {
    let queue = World::queue_command(vm, NodeId(to), MigrationCause::Asked);
    world.refused(queue).to_string()
}

#[test]
fn a_machine_is_pinned_to_what_every_node_has_and_moves_to_newer_qemus_only() {
    let lesser = QemuFacts {
        cpus: vec!["Nehalem-v1".into()],
        ..qemu(7)
    };
    let mut world = World::with_qemus(&[Some(lesser), Some(qemu(10)), None]);
    let vm = world.running_with("a", pc(|_| ()), NodeId(1));
    assert_eq!(
        world.vm(vm).pc().unwrap().machine_type.as_deref(),
        Some("pc-q35-7.0")
    );
    let other = world.running_with("b", pc(|_| ()), NodeId(2));
    assert_eq!(world.vm(other).qemu_cpu.as_deref(), Some("Nehalem-v1"));

    assert!(why_not(&mut world, vm, 3).contains("has no QEMU: apt-get install"));
    let (migration, _) = world.migrate(vm, NodeId(2));
    world.cutover(migration);
    world.activate(vm);
    assert!(why_not(&mut world, vm, 1).contains("the one there is older, 7.0"));
}

#[test]
fn no_machine_leaves_an_old_emulator_nor_passes_between_kvm_and_an_emulator() {
    let emulates = |major| {
        let mut facts = qemu(major);
        facts.qemu.kvm = false;
        Some(facts)
    };
    let mut world = World::with_qemus(&[emulates(7), emulates(10), Some(qemu(10))]);
    let old = world.running_with("a", pc(|_| ()), NodeId(1));
    assert!(why_not(&mut world, old, 2).contains("would lose memory"));
    let new = world.running_with("b", pc(|_| ()), NodeId(2));
    assert!(why_not(&mut world, new, 3).contains("would run by KVM"));
}

#[test]
fn what_a_node_lacks_is_one_sentence_that_says_how_it_gets_it() {
    let world = World::with_qemus(&[Some(QemuFacts {
        tpm: false,
        ..qemu(7)
    })]);
    for (spec, words) in [
        (pc(|pc| pc.tpm = true), "apt-get install swtpm"),
        (pc(|pc| pc.vsock = true), "modprobe vhost_vsock"),
        (
            pc(|pc| pc.firmware = Firmware::UefiSecure),
            "apt-get install ovmf",
        ),
        (pc(|pc| pc.cpu = Some("Z80".into())), "at best: EPYC-v3"),
        (
            pc(|pc| pc.machine_type = Some("pc-q35-9.0".into())),
            "at best: pc-q35-7.0",
        ),
    ] {
        let lacks = offers(&world.state.nodes[&NodeId(1)], spec.boot.pc().unwrap()).unwrap_err();
        assert!(lacks.contains(words), "{lacks}");
    }
}
