//! Checks whether a node's QEMU can run or receive a VM, and chooses the machine type and CPU model.
//!
//! A guest needs stable hardware for its drivers and licences, and identical hardware while it runs. The machine type
//! is therefore pinned at creation, and the CPU model at each start.

#[cfg(test)]
mod tests;

use crate::replicated::cpu::CpuModel;
use crate::replicated::limits::XAPIC_VCPUS_MAX;
use crate::replicated::rules::guest_cpu::{CpuHost, CpuRequest};
use crate::replicated::settings::Settings;
use crate::replicated::state::{
    CpuExtras, Firmware, HardwareRevision, Node, Qemu, QemuConfig, QemuFacts, QemuVersion, Vm,
};
use crate::text::text;

/// Earlier versions lose pages when they migrate an emulated guest (QEMU commit 03bfc2188f).
const EMULATED_MOVES_FROM: QemuVersion = QemuVersion(9, 0);

/// The first QEMU that emulates x2APIC.
const EMULATED_X2APIC_FROM: QemuVersion = QemuVersion(9, 0);

impl Qemu {
    /// Checks that this QEMU can be the source of a live migration.
    pub fn lets_go(self) -> Result<(), String> {
        if self.kvm || self.version >= EMULATED_MOVES_FROM {
            return Ok(());
        }
        Err(text!(
            QemuLosesMemory,
            version = self.version,
            emulated_moves_from = EMULATED_MOVES_FROM
        ))
    }

    /// Checks that this QEMU can load the state of `source`. Only migration to the same or a newer version is
    /// supported.
    pub fn follows(self, source: Qemu) -> Result<(), String> {
        let how = |qemu: Qemu| {
            if qemu.kvm {
                text!(WithKvm)
            } else {
                text!(Emulated)
            }
        };
        if self.kvm != source.kvm {
            let (was, would) = (how(source), how(self));
            return Err(text!(AcceleratorsDiffer, was, would));
        }
        if self.version < source.version {
            return Err(text!(
                QemuOlder,
                source = source.version,
                destination = self.version
            ));
        }
        Ok(())
    }
}

/// Checks that a node can provide this virtual hardware, and returns its QEMU facts.
///
/// The error names the first missing component and how to install it.
pub fn offers<'n>(node: &'n Node, pc: &QemuConfig) -> Result<&'n QemuFacts, String> {
    let lacks = |what: &str, how: &str| Err(text!(NodeLacks, what, how));
    let lacks_package =
        |what: &str, deb: &str, rpm: &str| Err(text!(NodeLacksPackage, what, deb, rpm));
    let Some(facts) = node.facts.qemu.as_deref() else {
        return lacks_package("QEMU", "qemu-system-x86", "qemu-kvm");
    };
    if pc.firmware_image.is_none() && !facts.firmwares.contains(&pc.firmware) {
        return match pc.firmware {
            Firmware::Bios => lacks_package("BIOS", "seabios", "seabios-bin"),
            Firmware::Uefi => lacks_package(text!(UefiFirmware), "ovmf", "edk2-ovmf"),
            Firmware::UefiSecure => lacks_package(text!(SecureBootFirmware), "ovmf", "edk2-ovmf"),
        };
    }
    let sizes = facts.flash_kib(pc.firmware);
    if let Some(kib) = pc.flash_kib
        && pc.firmware_image.is_none()
        && !sizes.is_empty()
        && !sizes.contains(&kib)
    {
        return Err(text!(NoMatchingFlash, kib));
    }
    if pc.has_hpet() && facts.hardware.lacks_hpet {
        return Err(text!(NoHpet).into());
    }
    if pc.tpm && !facts.tpm {
        return lacks_package(text!(TpmEmulator), "swtpm", "swtpm");
    }
    if pc.vsock && !facts.vsock {
        return lacks("/dev/vhost-vsock", text!(LoadVsock));
    }
    let mut fabrics = pc.san.adapters.iter().map(|adapter| &adapter.fabric);
    if let Some(fabric) = fabrics.find(|it| !facts.hardware.fabrics.contains(it)) {
        return Err(text!(NoFabric, fabric));
    }
    has(
        facts,
        text!(MachineType),
        &facts.machine_types,
        pc.machine_type.as_ref(),
    )?;
    let request = CpuRequest { pc, baseline: None };
    if let Some(host) = CpuHost::of(facts).filter(|host| request.is_exact_on(*host)) {
        if let Some(model) = pc
            .cpu
            .as_ref()
            .filter(|model| host.catalog.model(model).is_none())
        {
            return Err(text!(CpuModelUnknown, model));
        }
        if pc.nested && !host.catalog.supports(host.catalog.nesting_feature()) {
            return Err(text!(NestingUnavailable).into());
        }
        let lacks = request.unmet_on(host).join(", ");
        return if lacks.is_empty() {
            Ok(facts)
        } else {
            Err(text!(CpuOptionsUnmet, lacks))
        };
    }
    if pc.has_cpu_options() {
        return Err(text!(CpuFeaturesUnreported).into());
    }
    has(facts, text!(CpuModel), &facts.cpus, pc.cpu.as_ref())?;
    Ok(facts)
}

fn has(
    facts: &QemuFacts,
    what: &str,
    all: &[String],
    wanted: Option<&String>,
) -> Result<(), String> {
    /// Enough to choose from.
    const NAMED_MAX: usize = 4;
    let Some(missing) = wanted.filter(|wanted| !all.contains(wanted)) else {
        return Ok(());
    };
    let best = match all.len() {
        0 => text!(NoneAvailable).to_owned(),
        count => all[..count.min(NAMED_MAX)].join(", "),
    };
    let version = facts.qemu.version;
    Err(text!(QemuLacks, version, what, missing, best))
}

/// Checks that a node can start a VM, including any saved memory.
pub(crate) fn starts(node: &Node, vm: &Vm) -> Result<(), String> {
    let Some(pc) = vm.pc() else { return Ok(()) };
    let facts = offers(node, pc)?;
    let mut pools = facts.hardware.huge_pages.by_size().into_iter();
    if let Some((page_mib, _)) =
        pools.find(|it| Some(it.0) == pc.compute.huge_page_mib && it.1 == 0)
    {
        return Err(text!(NoHugePages, page_mib));
    }
    if pc.compute.topology(vm.spec.vcpus).apic_ids() > XAPIC_VCPUS_MAX
        && !facts.qemu.kvm
        && facts.qemu.version < EMULATED_X2APIC_FROM
    {
        return Err(text!(
            VcpusNeedX2apic,
            xapic_vcpus_max = XAPIC_VCPUS_MAX,
            emulated_x2apic_from = EMULATED_X2APIC_FROM
        ));
    }
    let Some(saved) = vm.resumed().and_then(|known| known.memory.as_ref()) else {
        return Ok(());
    };
    let has_cpu = provides_cpu(facts, saved.qemu_cpu.as_ref(), &saved.qemu_cpu_extras);
    if facts.qemu.follows(saved.qemu).is_err()
        || !has_cpu
            && !saved
                .qemu_cpu_extras
                .missing_on(&facts.hardware.cpu)
                .is_empty()
        || !saved.cpu.missing_on(&node.facts.cpu_features).is_empty()
    {
        return Err(text!(CannotRestoreMemory).into());
    }
    has(
        facts,
        text!(CpuModel),
        &facts.cpus,
        saved.qemu_cpu.as_ref().filter(|_| !has_cpu),
    )
}

/// Checks that a running VM can migrate between two nodes' QEMUs.
pub(crate) fn passes(vm: &Vm, source: &Node, destination: &Node) -> Result<(), String> {
    let Some(pc) = vm.pc() else { return Ok(()) };
    let there = offers(destination, pc)?;
    if pc.vsock && source.id == destination.id {
        return Err(text!(VsockInUse).into());
    }
    // A source whose QEMU was uninstalled reports no version. The two monitors compare versions again.
    let installed = source.facts.qemu.as_ref().map(|facts| facts.qemu);
    if let Some(running) = vm.replaced_qemu.or(installed) {
        running.lets_go()?;
        there.qemu.follows(running)?;
    }
    if provides_cpu(there, vm.qemu_cpu.as_ref(), &vm.qemu_cpu_extras) {
        return Ok(());
    }
    if let Some((host, model)) = CpuHost::of(there).zip(vm.qemu_cpu.as_ref()) {
        let lacks = host.lacks(model, &vm.qemu_cpu_extras).join(", ");
        return Err(text!(GuestCpuUnmet, lacks));
    }
    let missing = vm.qemu_cpu_extras.missing_on(&there.hardware.cpu);
    if !missing.is_empty() {
        return Err(text!(CpuLacksFlags, flags = missing.join(", ")));
    }
    has(there, text!(CpuModel), &there.cpus, vm.qemu_cpu.as_ref())
}

/// Whether a host can build the CPU that a start has recorded.
pub(crate) fn provides_cpu(facts: &QemuFacts, model: Option<&String>, extras: &CpuExtras) -> bool {
    let in_catalog = CpuHost::of(facts).zip(model);
    in_catalog.is_some_and(|(host, model)| host.lacks(model, extras).is_empty())
        || model.is_none_or(|model| facts.cpus.contains(model))
            && extras.missing_on(&facts.hardware.cpu).is_empty()
}

/// Whether a node can provide the cluster's CPU baseline, if the VM uses it.
pub(crate) fn meets_baseline(settings: &Settings, node: &Node, vm: &Vm) -> Result<(), String> {
    let unmet = CpuHost::of_node(node)
        .and_then(|host| Some(CpuRequest::of_vm(settings, vm, host)?.unmet_on(host)));
    let lacks = unmet.unwrap_or_default().join(", ");
    if lacks.is_empty() {
        Ok(())
    } else {
        Err(text!(CpuBaselineUnmet, lacks))
    }
}

/// Returns the first item of the first list that all other lists contain.
fn best_common<'f>(mut each: impl Iterator<Item = &'f Vec<String>>) -> Option<String> {
    let mut common: Vec<&String> = each.next()?.iter().collect();
    for other in each {
        common.retain(|name| other.contains(name));
    }
    common.first().map(|name| (*name).clone())
}

/// The newest machine type that each of these nodes has, as far as they have a QEMU.
pub(crate) fn newest_common_type<'n>(nodes: impl Iterator<Item = &'n Node>) -> Option<String> {
    let facts = nodes.filter_map(|node| node.facts.qemu.as_ref());
    best_common(facts.map(|facts| &facts.machine_types))
}

/// Chooses the CPU model of a VM that starts on `node` and may migrate to `others`: the configured one, or the best
/// common one. `None` selects all of the node's features, which are the same everywhere under emulation.
pub(crate) fn cpu_of<'n>(
    vm: &Vm,
    node: &'n Node,
    others: impl Iterator<Item = &'n Node>,
) -> Option<String> {
    let named = &vm.pc()?.cpu;
    if named.is_some() || vm.spec.cpu_model == CpuModel::Host {
        return named.clone();
    }
    let by_kvm = |node: &'n Node| node.facts.qemu.as_ref().filter(|facts| facts.qemu.kvm);
    let all = std::iter::once(by_kvm(node)?).chain(others.filter_map(by_kvm));
    best_common(all.map(|facts| &facts.cpus))
}

/// Chooses the additions to the CPU model of a VM that starts on `node` and may migrate to `others`.
pub(crate) fn cpu_extras_of<'n>(
    vm: &Vm,
    node: &Node,
    others: impl Iterator<Item = &'n Node>,
) -> CpuExtras {
    if let Some(saved) = vm.resumed().and_then(|known| known.memory.as_ref()) {
        return saved.qemu_cpu_extras.clone();
    }
    let pc = vm
        .pc()
        .filter(|pc| pc.hardware_revision >= HardwareRevision::V2);
    let (Some(_), Some(facts)) = (pc, &node.facts.qemu) else {
        return CpuExtras::default();
    };
    let own = facts.hardware.cpu.clone();
    match vm.spec.cpu_model {
        CpuModel::Host => own,
        CpuModel::Common => others
            .filter(|other| other.facts.cpu_vendor == node.facts.cpu_vendor)
            .filter_map(|other| other.facts.qemu.as_ref())
            .fold(own, |common, other| common.common(&other.hardware.cpu)),
    }
}

/// The flash size for a blank NVRAM: the one that the VM names if any node has it, else the one that most nodes have.
pub(crate) fn flash_of<'n>(pc: &QemuConfig, nodes: impl Iterator<Item = &'n Node>) -> Option<u32> {
    if pc.firmware_image.is_some() {
        return None;
    }
    let facts = nodes.filter_map(|node| node.facts.qemu.as_ref());
    let each: Vec<&[u32]> = facts.map(|facts| facts.flash_kib(pc.firmware)).collect();
    let lacking = |kib: &u32| each.iter().filter(|sizes| !sizes.contains(kib)).count();
    let named = pc.flash_kib.filter(|kib| lacking(kib) < each.len());
    named.or_else(|| each.concat().into_iter().min_by_key(lacking))
}
