//! Validates a VM specification and fills in file names, device slots, NVRAM and the machine type.

use crate::feature_levels::IDENTITY;
use crate::ids::{DiskId, LogIndex, Name, Token, VmId};
use crate::replicated::limits::{self, NVRAM_BYTES, VLANS};
use crate::replicated::rejection::Rejection;
use crate::replicated::rules::{placement, qemu};
use crate::replicated::settings::ISOLATION_DELAY_S_MAX;
use crate::replicated::state::{
    Boot, Bus, ClusterState, DEVICE_DISK, Definition, Disk, DiskSource, DiskSpec, HardwareRevision,
    ImageKind, Key, Leftover, NicModel, NicSpec, OnIsolation, QemuConfig, Vm, VmSpec, Volume,
    own_file,
};
use crate::replicated::trust::TAGS_MAX;
use crate::text::text;

pub(super) const PRIORITY_MAX: u16 = 1_000;

impl ClusterState {
    /// Validates and completes the definition that the entry `index` requests for a new or existing VM.
    pub(super) fn definition(
        &self,
        index: LogIndex,
        (vm, name): (VmId, &Name),
        (spec, asked): (&VmSpec, &[DiskSpec]),
    ) -> Result<Definition, Rejection> {
        if self.is_level0() {
            return self.definition_level0(index, (spec, asked));
        }
        let mut asked = self.with_nvram(vm, spec, asked)?;
        let own: Vec<Option<&Disk>> = asked.iter().map(|disk| self.own_disk(vm, disk)).collect();
        for (number, (disk, own)) in asked.iter_mut().zip(&own).enumerate() {
            let volume = self.volume_named(&disk.volume);
            if let Some(own) = own {
                disk.size_bytes = own.size_bytes;
            } else if let Some(device) = volume.filter(|volume| volume.is_device()) {
                self.check_device(device, disk, number)?;
            } else if disk.path.is_empty() {
                let path = own_file(name, DiskId::of(index, number));
                disk.path = volume.map_or(path.clone(), |it| self.file_name(it.id, path));
            } else if disk.source != DiskSource::Existing
                && volume.is_some_and(|volume| self.is_shared(volume.id))
            {
                return bad(
                    &format!("disks[{number}]"),
                    text!(
                        NamedFileOnSharedVolume,
                        volume = disk.volume,
                        path = disk.path
                    ),
                );
            }
        }
        self.check_spec(vm, spec, &asked)?;
        let disks = own
            .iter()
            .enumerate()
            .map(|(number, own)| self.disk(index, spec, (&asked, number), *own));
        let mut wanted = Definition {
            spec: spec.clone(),
            disks: disks.collect::<Result<_, _>>()?,
        };
        if self.level >= IDENTITY {
            self.identify(vm, &mut wanted, &asked)?;
        }
        for nic in &mut wanted.spec.nics {
            nic.replug = false;
        }
        self.pin(vm, &mut wanted);
        Ok(wanted)
    }

    /// Finds the matching current or pending disk of the VM.
    pub(crate) fn own_disk(&self, vm: VmId, disk: &DiskSpec) -> Option<&Disk> {
        let mut disks = self.vms.get(&vm)?.reserved_disks();
        let volume = self.volume_named(&disk.volume)?.id;
        disks.find(|known| known.volume == volume && known.path == disk.path)
    }

    /// Returns the requested disks with the NVRAM last. Existing NVRAM always stays, because it may hold disk
    /// encryption keys.
    fn with_nvram(
        &self,
        vm: VmId,
        spec: &VmSpec,
        asked: &[DiskSpec],
    ) -> Result<Vec<DiskSpec>, Rejection> {
        let mut disks = asked.to_vec();
        disks.sort_by_key(|disk| disk.bus == Bus::Nvram);
        let Some(pc) = spec.boot.pc() else {
            return Ok(disks);
        };
        let mut known = self.vms.get(&vm).into_iter().flat_map(Vm::reserved_disks);
        let known = known.find(|disk| disk.bus == Bus::Nvram);
        if disks.iter().any(|disk| disk.bus == Bus::Nvram) || (known.is_none() && !pc.has_nvram()) {
            return Ok(disks);
        }
        let holds_files = |name: &&Name| !self.volume_named(name).is_some_and(Volume::is_device);
        let beside = disks.iter().map(|disk| &disk.volume).find(holds_files);
        let there = known.and_then(|disk| self.volumes.get(&disk.volume));
        let Some(volume) = there.map(|volume| &volume.name).or(beside).cloned() else {
            return bad("disks", text!(NvramNeeded));
        };
        disks.push(DiskSpec {
            bus: Bus::Nvram,
            ..DiskSpec::new(
                volume,
                known.map(|disk| disk.path.clone()).unwrap_or_default(),
                NVRAM_BYTES,
            )
        });
        Ok(disks)
    }

    /// Assigns the machine type and device slots, preserving existing ones.
    fn pin(&self, vm: VmId, wanted: &mut Definition) {
        let Boot::Disk(pc) = &mut wanted.spec.boot else {
            return;
        };
        let before = self.vms.get(&vm).map(Vm::wanted);
        let (disks, nics) = before
            .as_ref()
            .map_or((&[][..], &[][..]), |it| (&it.disks, &it.spec.nics));
        if pc.machine_type.is_none() {
            let had = before
                .as_ref()
                .and_then(|it| it.spec.boot.pc()?.machine_type.clone());
            pc.machine_type = had.or_else(|| {
                qemu::newest_common_type(placement::possible_owners(self, vm, &wanted.disks))
            });
        }
        let had = before.as_ref().and_then(|it| it.spec.boot.pc()?.flash_kib);
        pc.flash_kib = pc.flash_kib.or(had);
        // UEFI variables fit only the flash size that they were written for, so the size is chosen while the NVRAM is blank.
        let prepared = self.vms.get(&vm).and_then(|vm| vm.preparation.blank_nvram);
        let is_blank = |disk: &Disk| {
            (disk.bus == Bus::Nvram && !disk.made && disk.image.is_none())
                || prepared == Some(disk.id)
        };
        if pc.hardware_revision >= HardwareRevision::V2 && wanted.disks.iter().any(is_blank) {
            pc.flash_kib = qemu::flash_of(pc, placement::possible_owners(self, vm, &wanted.disks));
        }
        for nic in &mut wanted.spec.nics {
            let had = nics.iter().zip(0..).find(|(known, _)| known.mac == nic.mac);
            let stated = nic.slot.filter(|_| self.level >= IDENTITY);
            nic.slot = had
                .map(|(known, number)| known.slot.unwrap_or(number))
                .or(stated);
        }
        assign_slots(wanted.spec.nics.iter_mut().map(|nic| &mut nic.slot));
        let mut seen: Vec<&mut Disk> = wanted
            .disks
            .iter_mut()
            .filter(|disk| disk.bus != Bus::Nvram)
            .collect();
        for disk in &mut seen {
            let had = disks.iter().zip(0..).find(|(known, _)| known.id == disk.id);
            disk.slot = disk.slot.or(had.map(|(_, number)| number));
        }
        assign_slots(seen.into_iter().map(|disk| &mut disk.slot));
    }

    /// Validates a VM from another cluster like a new one. Its hardware is fixed, so nothing is filled in.
    pub(super) fn check_arriving(&self, vm: &Vm) -> Result<(), Rejection> {
        if vm.uses_san() {
            return bad("san", text!(SanCannotLeave, vm = vm.name));
        }
        if let Some(backing) = vm.reserved_disks().find_map(|disk| disk.backing.as_deref()) {
            let problem = text!(BackedDiskCannotLeave, name = vm.name, image = backing.image);
            return bad("disks", problem);
        }
        let mut disks = Vec::new();
        for disk in &vm.disks {
            let volume = self.volumes.get(&disk.volume);
            let Some(volume) = volume else {
                return bad("disks", text!(VolumeMissing));
            };
            let needs_fence = vm
                .specs()
                .any(|it| it.on_isolation == OnIsolation::RunUntilFenced);
            if needs_fence && !volume.fence.stores_tokens() {
                let problem = text!(ArrivalNeedsFencing, volume = volume.name);
                return bad("on_isolation", problem);
            }
            disks.push(DiskSpec {
                volume: volume.name.clone(),
                path: disk.path.clone(),
                size_bytes: disk.grows_to.unwrap_or(disk.size_bytes),
                source: DiskSource::Existing,
                bus: disk.bus,
                slot: disk.slot,
                serial: disk.serial.clone(),
                read_only: disk.read_only,
                limits: disk.limits,
            });
        }
        vm.specs()
            .try_for_each(|spec| self.check_spec(vm.id, spec, &disks))?;
        self.identify(vm.id, &mut vm.wanted(), &disks)
    }

    /// Checks the limits, and then the references to cluster resources.
    fn check_spec(&self, vm: VmId, spec: &VmSpec, disks: &[DiskSpec]) -> Result<(), Rejection> {
        limits::check_spec(spec, disks.iter().map(|disk| disk.size_bytes))?;
        for (number, disk) in disks.iter().enumerate() {
            let options = (disk.serial.as_deref(), disk.read_only);
            limits::check_disk_options(&spec.boot, number, disk.bus, options)?;
            limits::check_disk_limits(&spec.boot, number, disk)?;
        }
        check_policy(spec)?;
        if let Some(problem) = self.san_problem(vm, spec) {
            return bad("san", problem);
        }
        for (number, nic) in spec.nics.iter().enumerate() {
            self.check_nic(number, nic)?;
            self.check_mac((vm, spec), number, nic)?;
            self.check_secured_nic((vm, spec), number, nic)?;
        }
        let is_virtio = disks.iter().all(|disk| disk.bus == Bus::Virtio)
            && spec.nics.iter().all(|nic| nic.model == NicModel::Virtio);
        match spec.boot.pc() {
            Some(pc) => self.check_pc(pc, disks),
            None if is_virtio => Ok(()),
            None => bad("boot", text!(VirtioOnly)),
        }
    }

    fn check_pc(&self, pc: &QemuConfig, disks: &[DiskSpec]) -> Result<(), Rejection> {
        let (nvram, seen): (Vec<_>, Vec<_>) = disks.iter().partition(|disk| disk.bus == Bus::Nvram);
        let disks_max = pc.hardware_revision.disks_max();
        if seen.len() > disks_max {
            return bad("disks", text!(TooManyDisks, count = seen.len(), disks_max));
        }
        if nvram.len() > 1 || nvram.iter().any(|disk| disk.size_bytes != NVRAM_BYTES) {
            return bad("disks", text!(InvalidNvram, nvram_bytes = NVRAM_BYTES));
        }
        let cdroms = pc
            .cdroms
            .iter()
            .map(|name| ("cdroms", name, ImageKind::Iso, text!(IsoImage)));
        let firmware = pc.firmware_image.iter().map(|name| {
            (
                "firmware_image",
                name,
                ImageKind::Firmware,
                text!(FirmwareImage),
            )
        });
        for (field, name, kind, what) in cdroms.chain(firmware) {
            match self
                .images
                .get(name)
                .filter(|image| image.content.is_some())
            {
                None => {
                    return bad(field, text!(UnknownImage, name));
                }
                Some(image) if image.kind != kind => {
                    return bad(field, text!(WrongImageKind, name, what));
                }
                Some(_) => {}
            }
        }
        Ok(())
    }

    fn check_nic(&self, number: usize, nic: &NicSpec) -> Result<(), Rejection> {
        let field = format!("nics[{number}]");
        if limits::parse_mac(&nic.mac).is_none() {
            return bad(&field, text!(InvalidMac, mac = nic.mac));
        }
        match self.network_named(&nic.bridge) {
            None => check_bridge(&field, &nic.bridge)?,
            Some(network) if network.vlan.is_some() && nic.vlan.is_some() => {
                return bad(&field, text!(NetworkHasVlan, network = nic.bridge));
            }
            Some(network) if network.vlan.is_some() && !nic.trunks.is_empty() => {
                return bad(&field, text!(TrunksOnVlanNetwork, network = nic.bridge));
            }
            Some(_) => {}
        }
        check_vlan(&field, nic.vlan)
    }

    /// Refuses duplicate MAC addresses on a network, which would take each other's traffic.
    fn check_mac(
        &self,
        (vm, spec): (VmId, &VmSpec),
        number: usize,
        nic: &NicSpec,
    ) -> Result<(), Rejection> {
        let mac = limits::parse_mac(&nic.mac);
        let same =
            |other: &NicSpec| other.bridge == nic.bridge && limits::parse_mac(&other.mac) == mac;
        let has_it =
            |other: &&Vm| other.id != vm && other.specs().flat_map(|spec| &spec.nics).any(same);
        let others = mac.into_iter().flat_map(|mac| self.vms.with(Key::Mac(mac)));
        let others = others.filter(has_it);
        let taken = match others.map(|vm| vm.name.to_string()).next() {
            None if spec.nics[..number].iter().any(same) => text!(AnotherNic).to_owned(),
            None => return Ok(()),
            Some(other) => other,
        };
        bad(
            &format!("nics[{number}]"),
            text!(MacTaken, mac = nic.mac, bridge = nic.bridge, taken),
        )
    }

    /// Validates a pass-through disk, whose size defaults to the device's.
    fn check_device(
        &self,
        device: &Volume,
        disk: &mut DiskSpec,
        number: usize,
    ) -> Result<(), Rejection> {
        let (name, size_bytes) = (&device.name, device.size_bytes);
        let problem = if let Some(other) = self.disk_user(device.id, DEVICE_DISK) {
            text!(DeviceTaken, name, vm = other.name)
        } else if disk.image().is_some() {
            text!(DeviceWithImage, name)
        } else if !disk.path.is_empty() && disk.path != DEVICE_DISK {
            text!(DeviceWithPath, name)
        } else if disk.size_bytes > size_bytes {
            text!(
                DeviceSizeDiffers,
                requested = disk.size_bytes,
                name,
                size_bytes
            )
        } else {
            disk.path = DEVICE_DISK.into();
            if disk.size_bytes == 0 {
                disk.size_bytes = size_bytes;
            }
            return Ok(());
        };
        bad(&format!("disks[{number}]"), problem)
    }

    /// Validates a disk and builds its record.
    fn disk(
        &self,
        index: LogIndex,
        spec: &VmSpec,
        (disks, number): (&[DiskSpec], usize),
        own: Option<&Disk>,
    ) -> Result<Disk, Rejection> {
        let field = format!("disks[{number}]");
        let disk = &disks[number];
        let Some(volume) = self.volume_named(&disk.volume) else {
            return Err(Rejection::Unknown {
                kind: "volume".into(),
                what: disk.volume.to_string(),
            });
        };
        let fenced = volume.fence.stores_tokens();
        if spec.on_isolation == OnIsolation::RunUntilFenced && !fenced {
            return bad(
                "on_isolation",
                text!(
                    IsolationNeedsFencing,
                    volume = volume.name,
                    class = volume.fence.as_str()
                ),
            );
        }
        if !file_name_is_plain(&disk.path) {
            return bad(&field, text!(InvalidDiskPath, path = disk.path));
        }
        let same = |other: &DiskSpec| other.volume == disk.volume && other.path == disk.path;
        if disks[..number].iter().any(same) {
            return bad(&field, text!(DiskRepeated, path = disk.path));
        }
        if let Some(own) = own {
            if (own.bus == Bus::Nvram) != (disk.bus == Bus::Nvram) {
                return bad(&field, text!(NvramConversion));
            }
            return Ok(Disk {
                bus: disk.bus,
                serial: disk.serial.clone(),
                read_only: disk.read_only,
                limits: disk.limits,
                ..own.clone()
            });
        }
        if let Some(other) = self.disk_user(volume.id, &disk.path) {
            return bad(
                &field,
                text!(
                    PathIsDisk,
                    path = disk.path,
                    volume = disk.volume,
                    vm = other.name
                ),
            );
        }
        if let Some(image) = self.image_at(volume.id, &disk.path) {
            return bad(
                &field,
                text!(PathIsImage, path = disk.path, volume = disk.volume, image),
            );
        }
        let left = self.leftovers.get(&Leftover::key(volume.id, &disk.path));
        let (made, image, since) = match &disk.source {
            // A device already exists, and the cluster creates nothing on it.
            _ if volume.is_device() => (true, None, Token::NONE),
            DiskSource::Existing => (true, None, self.existing(disk, left, &field)?.since),
            _ if left.is_some_and(|left| left.trash.is_some()) => {
                let problem = text!(PathInTrash, path = disk.path, volume = disk.volume);
                return bad(&field, problem);
            }
            _ if left.is_some() => {
                let of = left.map_or("", |left| &left.of);
                return bad(
                    &field,
                    text!(PathIsLeftover, path = disk.path, volume = disk.volume, of),
                );
            }
            DiskSource::Image(path) | DiskSource::Linked(path) | DiskSource::Copied(path)
                if !path_fits(path) =>
            {
                if let Err(problem) = self.image_for(path, disk.size_bytes) {
                    return bad(&field, problem);
                }
                (false, Some(path.clone()), Token::NONE)
            }
            DiskSource::Image(path) | DiskSource::Linked(path) | DiskSource::Copied(path) => {
                (false, Some(path.clone()), Token::NONE)
            }
            DiskSource::Blank => (false, None, Token::NONE),
        };
        Ok(Disk {
            id: DiskId::of(index, number),
            volume: volume.id,
            path: disk.path.clone(),
            size_bytes: disk.size_bytes,
            made,
            origin: (self.level >= crate::feature_levels::DISK_ORIGINS
                && !volume.is_device()
                && disk.source != DiskSource::Existing)
                .then(|| disk.image().unwrap_or_default().to_owned()),
            image,
            grows_to: None,
            grown_under: None,
            backing: self.backing_for(spec, (disk, volume), &field)?,
            since,
            bus: disk.bus,
            slot: None,
            serial: disk.serial.clone(),
            read_only: disk.read_only,
            limits: disk.limits,
        })
    }
}

/// Leaves each slot to its first holder, and gives other devices the lowest free slots.
fn assign_slots<'s>(slots: impl Iterator<Item = &'s mut Option<u8>>) {
    let mut taken = std::collections::BTreeSet::new();
    let without: Vec<_> = slots
        .filter(|slot| !slot.is_some_and(|slot| taken.insert(slot)))
        .collect();
    let free = (0..=u8::MAX).filter(|slot| !taken.contains(slot));
    for (slot, free) in without.into_iter().zip(free) {
        *slot = Some(free);
    }
}

pub(super) fn bad<T>(field: &str, problem: impl Into<String>) -> Result<T, Rejection> {
    Err(Rejection::BadSpec {
        field: field.to_owned(),
        problem: problem.into(),
    })
}

/// Validates the fields that do not describe hardware.
pub(super) fn check_policy(spec: &VmSpec) -> Result<(), Rejection> {
    if spec.priority > PRIORITY_MAX {
        return bad("priority", text!(InvalidPriority, priority = spec.priority));
    }
    if spec
        .downtime_max_ms
        .is_some_and(|ms| ms == 0 || ms > 60_000)
    {
        return bad("downtime_max_ms", text!(InvalidDowntime));
    }
    let policy = &spec.scheduling;
    if !(1..=3_600).contains(&policy.ready_timeout_s) {
        return bad("scheduling.ready_timeout_s", text!(InvalidReadyTimeout));
    }
    if policy.isolation_delay_s > Some(ISOLATION_DELAY_S_MAX) {
        let range = text!(Range, least = 0, most = ISOLATION_DELAY_S_MAX);
        return bad("scheduling.isolation_delay_s", range);
    }
    if policy.ready_delay_s > policy.ready_timeout_s {
        let timeout_s = policy.ready_timeout_s;
        return bad(
            "scheduling.ready_delay_s",
            text!(InvalidReadyDelay, timeout_s),
        );
    }
    if spec.tags.len() > TAGS_MAX {
        return bad(
            "tags",
            text!(TooManyTags, count = spec.tags.len(), tags_max = TAGS_MAX),
        );
    }
    if spec.notes.len() > limits::NOTES_BYTES_MAX {
        let bytes_max = limits::NOTES_BYTES_MAX;
        return bad("notes", text!(NotesTooLong, bytes_max));
    }
    if spec.witness.as_ref().is_some_and(|path| !path_fits(path)) {
        return bad("witness", text!(PathNotAbsolute));
    }
    Ok(())
}

pub(super) fn check_bridge(field: &str, bridge: &str) -> Result<(), Rejection> {
    /// The longest interface name, without the terminating NUL.
    const NAME_BYTES_MAX: usize = 15;
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    if bridge.is_empty() || bridge.len() > NAME_BYTES_MAX || !bridge.bytes().all(plain) {
        return bad(field, text!(InvalidBridge, bridge));
    }
    Ok(())
}

pub(super) fn check_vlan(field: &str, vlan: Option<u16>) -> Result<(), Rejection> {
    if vlan.is_none_or(|vlan| VLANS.contains(&vlan)) {
        Ok(())
    } else {
        bad(
            field,
            text!(InvalidVlan, min = VLANS.start(), max = VLANS.end()),
        )
    }
}

fn path_fits(path: &str) -> bool {
    path.starts_with('/') && path.len() <= limits::PATH_BYTES_MAX
}

/// Whether the name stays inside its volume on every file system and is not hidden.
pub(super) fn file_name_is_plain(path: &str) -> bool {
    !path.is_empty()
        && path.len() <= 128
        && !path.starts_with('.')
        && path
            .bytes()
            .all(|b| b.is_ascii_alphanumeric() || b".-_".contains(&b))
}
