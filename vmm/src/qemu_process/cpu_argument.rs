//! Builds the value of QEMU's `-cpu` option.

use cluster_model::replicated::limits::XAPIC_VCPUS_MAX;
use cluster_model::replicated::state::{HardwareRevision, QemuConfig};
use proto::machine_file::{MachineFile, MachineQemu};

/// Above this much memory, the 40 address bits of an emulated CPU may not cover the PCI window too.
const NARROW_MEMORY_MIB_MAX: u64 = 512 << 10;

/// The Hyper-V enlightenments that allow migration (QEMU's docs/system/i386/hyperv.rst).
const ENLIGHTENMENTS: &str = ",hv-relaxed=on,hv-vapic=on,hv-spinlocks=0x1fff,hv-vpindex=on,hv-runtime=on,hv-time=on,hv-synic=on,hv-stimer=on,hv-tlbflush=on,hv-ipi=on";

/// The additions of revision 5. `hv-reenlightenment` is left out, because it blocks migration to hosts without TSC scaling.
const MORE_ENLIGHTENMENTS: &str = ",hv-stimer-direct=on,hv-frequencies=on";

/// The value of `-cpu`.
pub(super) fn cpu(file: &MachineFile, pc: &QemuConfig, qemu: &MachineQemu) -> String {
    let mut cpu = cpu_model(qemu).to_owned();
    let extras = &qemu.cpu_extras;
    if qemu.cpu.is_some() {
        cpu += ",enforce=on";
        cpu.extend(extras.flags.iter().map(|flag| format!(",{flag}=on")));
        cpu.extend(extras.disabled.iter().map(|flag| format!(",{flag}=off")));
        if extras.disabled.contains("avx10") {
            // QEMU refuses the model's AVX10 version without the feature.
            cpu += ",avx10-version=0";
        }
    }
    if pc.is_windows() && qemu.kvm {
        cpu += ENLIGHTENMENTS;
        if pc.hardware_revision >= HardwareRevision::V5 {
            cpu += MORE_ENLIGHTENMENTS;
            if extras.flags.contains("vmx") {
                cpu += ",hv-evmcs=on";
            }
        }
    }
    if extras.phys_bits != 0 {
        // Placement admits only hosts with at least this many, so the limit is the width everywhere.
        cpu += &format!(
            ",host-phys-bits=on,host-phys-bits-limit={}",
            extras.phys_bits
        );
    } else if !qemu.kvm
        && pc.hardware_revision >= HardwareRevision::V2
        && pc.compute.max_memory_mib.unwrap_or(file.memory_mib) > NARROW_MEMORY_MIB_MAX
    {
        cpu += ",phys-bits=42";
    }
    if pc.compute.topology(file.vcpus).apic_ids() > XAPIC_VCPUS_MAX {
        cpu += ",x2apic=on";
    }
    cpu
}

/// The name of the VM's CPU model.
pub fn cpu_model(qemu: &MachineQemu) -> &str {
    qemu.cpu.as_deref().unwrap_or("max")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn nested_windows(revision: u32) -> String {
        let extras = json!({"flags": ["vmx"], "disabled": ["avx10"], "phys_bits": 0});
        let file = json!({
            "version": 4, "vm_id": 7, "vm_name": "web", "node_id": 2, "node_uid": 2, "token": 1, "memory_mib": 512, "vcpus": 2,
            "boot": {"disk": {"os": "windows-11", "hardware_revision": revision}}, "disks": [], "nics": [],
            "qemu": {"program": "qemu", "kvm": true, "cpu": "GraniteRapids-v2", "cpu_extras": extras},
        });
        let file: MachineFile = serde_json::from_value(file).unwrap();
        cpu(&file, file.boot.pc().unwrap(), file.qemu.as_ref().unwrap())
    }

    #[test]
    fn only_revision_5_adds_enlightenments() {
        let before =
            format!("GraniteRapids-v2,enforce=on,vmx=on,avx10=off,avx10-version=0{ENLIGHTENMENTS}");
        assert_eq!(nested_windows(4), before);
        assert_eq!(
            nested_windows(5),
            before + ",hv-stimer-direct=on,hv-frequencies=on,hv-evmcs=on"
        );
    }
}
