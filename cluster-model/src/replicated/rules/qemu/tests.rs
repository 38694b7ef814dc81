use super::*;
use crate::ids::{NodeId, VmId};
use crate::replicated::state::{MigrationCause, VmSpec};
use crate::testing::{World, pc, qemu};

fn why_not(world: &mut World, vm: VmId, to: u64) -> String {
    let queue = World::queue_command(vm, NodeId(to), MigrationCause::Asked);
    world.refused(queue).to_string()
}

#[test]
fn pinned_vm_cannot_migrate_to_older_qemu() {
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

    assert!(why_not(&mut world, vm, 3).contains("has no QEMU; run `apt-get install"));
    let (migration, _) = world.migrate(vm, NodeId(2));
    world.cutover(migration);
    world.activate(vm);
    assert!(why_not(&mut world, vm, 1).contains("the older version 7.0"));
}

#[test]
fn unsafe_emulated_migrations_are_refused() {
    let emulates = |major| {
        let mut facts = qemu(major);
        facts.qemu.kvm = false;
        Some(facts)
    };
    let mut world = World::with_qemus(&[emulates(7), emulates(10), Some(qemu(10))]);
    world.settings(|settings| settings.allow_emulation = true);
    let old = world.running_with("a", pc(|_| ()), NodeId(1));
    assert!(why_not(&mut world, old, 2).contains("can lose memory"));
    let new = world.running_with("b", pc(|_| ()), NodeId(2));
    assert!(why_not(&mut world, new, 3).contains("would run with KVM"));
}

#[test]
fn missing_components_name_their_remedy() {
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
        (
            pc(|pc| pc.cpu = Some("Z80".into())),
            "best available: EPYC-v3",
        ),
        (
            pc(|pc| pc.machine_type = Some("pc-q35-9.0".into())),
            "best available: pc-q35-7.0",
        ),
    ] {
        let lacks = offers(&world.state.nodes[&NodeId(1)], spec.boot.pc().unwrap()).unwrap_err();
        assert!(lacks.contains(words), "{lacks}");
    }
}

fn host(flags: &[&str], phys_bits: u8, uefi_kib: &[u32]) -> QemuFacts {
    let mut facts = qemu(10);
    facts.hardware.uefi_kib = uefi_kib.to_vec();
    facts.hardware.cpu = CpuExtras {
        flags: flags.iter().map(|flag| (*flag).to_owned()).collect(),
        phys_bits,
        ..CpuExtras::default()
    };
    facts
}

fn uefi(revision: HardwareRevision) -> VmSpec {
    pc(|pc| (pc.firmware, pc.hardware_revision) = (Firmware::Uefi, revision))
}

#[test]
fn revision_2_records_common_hardware() {
    let lesser = host(&["ssbd"], 46, &[2048]);
    let better = host(&["md-clear", "ssbd"], 48, &[4096, 2048]);
    let mut world = World::with_qemus(&[Some(better), Some(lesser.clone())]);
    let old = world.running_with("old", uefi(HardwareRevision::V1), NodeId(1));
    assert_eq!(world.vm(old).qemu_cpu_extras, CpuExtras::default());
    assert_eq!(world.vm(old).pc().unwrap().flash_kib, None);
    let vm = world.running_with("new", uefi(HardwareRevision::V2), NodeId(1));
    assert_eq!(world.vm(vm).qemu_cpu_extras, lesser.hardware.cpu);
    assert_eq!(world.vm(vm).pc().unwrap().flash_kib, Some(2048));

    let mut no_hpet = lesser;
    no_hpet.hardware.lacks_hpet = true;
    for (vm, facts, words) in [
        (vm, host(&[], 46, &[2048]), "lacks ssbd"),
        (vm, host(&["ssbd"], 39, &[2048]), "46 physical address bits"),
        (vm, host(&["ssbd"], 46, &[4096]), "2048 KiB flash"),
        (old, no_hpet, "--hardware-revision 2"),
    ] {
        world.state.nodes.get_mut(&NodeId(2)).unwrap().facts.qemu = Some(Box::new(facts));
        let why = why_not(&mut world, vm, 2);
        assert!(why.contains(words), "{why}");
    }
}

#[test]
fn only_revision_2_has_256_vcpus_and_32_disks() {
    let fits = |spec, vcpus, disks| {
        let disks = std::iter::repeat_n(1 << 20, disks);
        crate::replicated::limits::check_spec(&VmSpec { vcpus, ..spec }, disks).is_ok()
    };
    assert!(fits(uefi(HardwareRevision::V2), 256, 32));
    assert!(!fits(uefi(HardwareRevision::V2), 257, 1));
    for other in [uefi(HardwareRevision::V1), crate::testing::spec(256)] {
        assert!(!fits(other.clone(), 33, 1) && !fits(other, 1, 32));
    }
}

#[test]
fn a_node_without_kvm_takes_only_qemu_guests() {
    let mut world = World::with_qemus(&[Some(qemu(10)), Some(qemu(10))]);
    world.state.nodes.get_mut(&NodeId(2)).unwrap().facts.kvm = false;
    world.running_with("qemu", pc(|_| ()), NodeId(2));
    let built_in = world.running("built-in", 64, NodeId(1));
    assert!(why_not(&mut world, built_in, 2).contains("no /dev/kvm"));
}
