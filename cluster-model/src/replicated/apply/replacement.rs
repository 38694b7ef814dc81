//! Gives a stopped VM other disks and hardware in one entry, for a restore in place and for its reversal.
//!
//! ```text
//!  a backup's copy, or disks in the trash ─► the VM ─► the trash
//! ```
//!
//! The replaced disks enter the trash like those of a deleted VM. Their record names a VM that still exists, so restoring
//! them is another replacement.

use super::Entry;
use super::specs::bad;
use crate::ids::{LogIndex, OperationId, VmId};
use crate::replicated::event::{Object, Severity};
use crate::replicated::rejection::Rejection;
use crate::replicated::state::{
    Boot, ClusterState, Definition, Desired, DiskSpec, LEFTOVERS_MAX, OwnershipCause, Vm, VmSpec,
};
use crate::text::text;

impl Vm {
    /// Combines the hardware of a saved specification with this VM's identity, attachments and policies.
    fn with_hardware_of(&self, saved: &VmSpec) -> VmSpec {
        let current = self.wanted().spec;
        let mut spec = saved.at_once(&current);
        if let Boot::Disk(pc) = &mut spec.boot {
            let own = current.boot.pc();
            pc.san = own.map(|it| it.san.clone()).unwrap_or_default();
            // The network configuration names the MAC addresses.
            pc.cloud_init = own.and_then(|it| it.cloud_init.clone());
            pc.smbios_serial = own.and_then(|it| it.smbios_serial.clone());
        }
        VmSpec {
            uuid: current.uuid,
            nics: current.nics,
            on_isolation: current.on_isolation,
            on_reboot: current.on_reboot,
            ..spec
        }
    }
}

impl ClusterState {
    /// Validates a replacement, and returns the VM's definition after it.
    pub(super) fn replacement(
        &self,
        index: LogIndex,
        vm: VmId,
        (saved, disks): (&VmSpec, &[DiskSpec]),
    ) -> Result<Definition, Rejection> {
        self.check_unlocked(vm)?;
        let known = self.vm(vm)?;
        let name = &known.name;
        if known.spec.protected {
            return bad(text!(FieldVm), text!(ReplacementProtected, name));
        }
        if known.desired == Desired::Running {
            return bad(text!(FieldVm), text!(ReplacementNeedsStop, name));
        }
        let doubt = self.disk_doubt(known).or_else(|| self.record_doubt(known));
        if let Some(why) = doubt.or_else(|| self.keeps_its_luns(known)) {
            return bad("disks", why);
        }
        if self.leftovers.len() + known.files().count() > LEFTOVERS_MAX {
            return bad("disks", text!(TooManyLeftovers));
        }
        // The new definition must not inherit the NVRAM, the flash size or the machine type.
        let spec = known.with_hardware_of(saved);
        let mut emptied = self.clone();
        let bare = emptied.vm_mut(vm)?;
        (bare.spec, bare.disks, bare.pending) = (spec.clone(), Vec::new(), None);
        bare.preparation = Default::default();
        emptied.definition(index, (vm, name), (&spec, disks))
    }

    /// Switches a VM to disks that are kept files. Its snapshots leave with the replaced disks, which become kept files
    /// in a cluster without a trash. `restore` is the operation that asks. A rejection changes nothing.
    pub(super) fn replace_disks(
        &mut self,
        entry: &mut Entry<'_>,
        (vm, restore): (VmId, Option<OperationId>),
        asked: (&VmSpec, &[DiskSpec]),
    ) -> Result<(), Rejection> {
        let Definition { spec, mut disks } = self.replacement(entry.index, vm, asked)?;
        let before = self.vm(vm)?.clone();
        let name = &before.name;
        if !self.can_replace_disks(&before, restore) {
            return bad(text!(FieldVm), text!(ReplacementBusy, name));
        }
        let token = self.take_token()?;
        let has_trash = self.settings.trash_retention_s > 0;
        self.leave_disks(entry, &before, !has_trash);
        self.trash_disks_of(entry, &before);
        self.take_kept_files(&disks);
        for disk in disks.iter_mut().filter(|disk| !disk.made) {
            disk.since = token;
        }
        let replaced = Vm {
            spec,
            disks,
            pending: None,
            defined: entry.index,
            snapshots: Vec::new(),
            reverts_to: None,
            revert_begun: false,
            resumes_from: None,
            preparation: Default::default(),
            // The guest must notice that its disks went back in time.
            generation: Some(token),
            ..before.clone()
        };
        self.vms.insert(vm, replaced);
        // The next start claims the files above the token of their last writer, and waits for its late writes.
        self.grant(entry, vm, None, OwnershipCause::Release, true, token)?;
        let detail = if has_trash {
            text!(DisksReplaced, name)
        } else {
            text!(DisksReplacedAndKept, name)
        };
        let (objects, kind) = (vec![Object::Vm(vm)], "vm.disks-replaced");
        self.note(entry, Severity::Info, objects, kind, detail, None);
        Ok(())
    }
}
