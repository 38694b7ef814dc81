//! Applies the commands for snapshots that include the VM's memory.
//!
//! ```text
//!  take:    create files ─► pause guest, save memory, snapshot disks ─► snapshot with memory
//!                               └─ saving fails, or the VM stops ─────► disk-only snapshot
//!  resume:  revert disks ─► claim disks ─► load memory ─► log it as used ─► confirm ownership ─► run
//! ```
//!
//! Saved memory contains the guest's view of its disks, so it can be resumed only once per revert. The log marks it
//! as used before the guest can write. If the start fails after that, the VM boots instead.

use crate::feature_levels::{DISCARDED_SECRETS, SNAPSHOT_LAYOUTS};
use crate::ids::{DiskId, Name, SnapshotId, VmId};
use crate::replicated::apply::specs::bad;
use crate::replicated::apply::{Applied, Entry};
use crate::replicated::event::{Object, Severity};
use crate::replicated::rejection::Rejection;
use crate::replicated::reply::Outcome;
use crate::replicated::state::{ClusterState, Disk, QemuConfig, SavedMemory, SnapshotKind, Vm};
use crate::text::text;

/// Space for video memory, firmware and device state.
const BESIDE_BYTES: u64 = 64 << 20;
/// Divides the memory size to give an upper bound for the 8-byte page headers.
const HEADS_SHARE: u64 = 128;

impl Vm {
    /// Serializes the guest-visible hardware for comparison.
    fn hardware(&self) -> String {
        let spec = &self.spec;
        let pc = spec.boot.pc().map(|pc| QemuConfig {
            cdroms: Vec::new(),
            cloud_init: pc.cloud_init.as_ref().map(|_| Default::default()),
            shutdown_timeout_s: None,
            freeze_timeout_s: None,
            agent_timeout_s: None,
            compute: crate::replicated::state::Compute {
                cpu_weight: None,
                ..pc.compute
            },
            ..pc.clone()
        });
        let nics: Vec<_> = spec
            .nics
            .iter()
            .map(|nic| (&nic.mac, nic.model, nic.slot))
            .collect();
        let disks: Vec<_> = self
            .disks
            .iter()
            .map(|disk| (disk.bus, disk.slot))
            .collect();
        let mut all = serde_json::json!({ "vcpus": spec.vcpus, "memory_mib": spec.memory_mib, "boot": pc, "nics": nics, "disks": disks });
        if spec.nics.iter().any(|nic| nic.mtu.is_some()) {
            all["mtus"] = spec.nics.iter().map(|nic| nic.mtu).collect();
        }
        // QEMU saves a NIC's link state with the memory.
        if spec.nics.iter().any(|nic| nic.link_down) {
            all["links_down"] = spec.nics.iter().map(|nic| nic.link_down).collect();
        }
        if self.disks.iter().any(|disk| disk.serial.is_some()) {
            all["serials"] = self.disks.iter().map(|disk| disk.serial.clone()).collect();
        }
        if self.disks.iter().any(|disk| disk.read_only) {
            all["read_only"] = self.disks.iter().map(|disk| disk.read_only).collect();
        }
        all.to_string()
    }
}

/// Hides the SMBIOS serial number, which can hold a cloud-init URL, in the result of [`Vm::hardware`].
fn without_serial(hardware: &str) -> String {
    let mut all: serde_json::Value = serde_json::from_str(hardware).unwrap_or_default();
    if let Some(serial) = all.pointer_mut("/boot/smbios_serial") {
        *serial = "(hidden)".into();
    }
    all.to_string()
}

impl ClusterState {
    pub(super) fn take_with_memory(
        &mut self,
        entry: &mut Entry<'_>,
        vm: VmId,
        name: &Name,
    ) -> Applied {
        let known = self.vm(vm)?;
        let owner = known.ownership.owner.filter(|_| known.ownership.activated);
        let owner = self.node(owner.ok_or(Rejection::NotRunning { vm })?)?;
        let (Some(_), Some(facts)) = (known.pc(), &owner.facts.qemu) else {
            return bad("snapshot", text!(MemorySnapshotNeedsFirmware));
        };
        if known.has_passed_luns() {
            return bad("snapshot", text!(MemorySnapshotWithLuns, vm = known.name));
        }
        if self.open_migration(vm).is_some() || known.snapshots.iter().any(|other| !other.taken) {
            return bad("snapshot", text!(MemorySnapshotBusy, vm = known.name));
        }
        let saved = SavedMemory {
            hardware: known.hardware(),
            qemu: known.replaced_qemu.unwrap_or(facts.qemu),
            cpu: known.cpu.clone(),
            qemu_cpu: known.qemu_cpu.clone(),
            qemu_cpu_extras: known.qemu_cpu_extras.clone(),
            added: known.hotplug.added.clone(),
        };
        let bytes = known.spec.memory_mib << 20;
        self.take_snapshot(entry, vm, name, (SnapshotKind::Contents, false), None)?;
        if let Some(snapshot) = self.vm_mut(vm)?.snapshots.last_mut()
            && let Some(first) = snapshot.files.first()
        {
            snapshot.files.push(Disk {
                id: DiskId::of(entry.index, snapshot.disk_bytes.len()),
                path: format!("{}.mem.snap", first.path.trim_end_matches(".snap")),
                size_bytes: bytes + bytes / HEADS_SHARE + BESIDE_BYTES,
                backing: None,
                ..first.clone()
            });
            snapshot.memory = Some(Box::new(saved));
        }
        Ok(Outcome::Nothing)
    }

    /// Makes a snapshot disk-only if it was taken (`kept`) but its memory was not `saved`.
    pub(super) fn miss_memory(
        &mut self,
        entry: &mut Entry<'_>,
        vm: VmId,
        kept: &[SnapshotId],
        saved: Option<SnapshotId>,
    ) {
        let Some(known) = self.vms.get_mut(&vm) else {
            return;
        };
        let saving = known.saving().map(|snapshot| snapshot.id);
        let missed = saving.filter(|id| kept.contains(id) && saved != saving);
        if let Some(snapshot) = known.snapshots.iter_mut().find(|it| Some(it.id) == missed) {
            snapshot.memory = None;
            let detail = text!(MemoryNotSaved, snapshot = snapshot.name, vm = known.name);
            self.note(
                entry,
                Severity::Warn,
                vec![Object::Vm(vm)],
                "vm.memory-unsaved",
                detail,
                None,
            );
        }
    }

    pub(super) fn resume(&mut self, entry: &mut Entry<'_>, vm: VmId, id: SnapshotId) -> Applied {
        let (known, snapshot) = (self.vm(vm)?, self.wanted_snapshot(vm, id)?);
        let Some(saved) = &snapshot.memory else {
            return bad(
                "snapshot",
                text!(SnapshotLacksMemory, snapshot = snapshot.name),
            );
        };
        if known.exported {
            return Err(Rejection::Exported { vm });
        }
        if self.level >= SNAPSHOT_LAYOUTS && !known.matches_snapshot(snapshot) {
            let problem = text!(
                SnapshotDisksChanged,
                vm = known.name,
                snapshot = snapshot.name
            );
            return bad("snapshot", problem);
        }
        if saved.hardware != known.hardware() {
            let hardware = if self.level >= DISCARDED_SECRETS {
                without_serial(&saved.hardware)
            } else {
                saved.hardware.clone()
            };
            let problem = text!(
                SnapshotHardwareChanged,
                vm = known.name,
                snapshot = snapshot.name,
                hardware
            );
            return bad("snapshot", problem);
        }
        self.revert(entry, vm, id)?;
        self.vm_mut(vm)?.resumes_from = Some(id);
        Ok(Outcome::Nothing)
    }
}
