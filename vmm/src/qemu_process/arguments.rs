//! Builds QEMU's command line, as a pure function of the machine file and the inherited descriptors.
//!
//! Every device has a fixed PCI address, so adding or removing one never moves another:
//!
//! ```text
//!  01 screen  02 random numbers  03 USB  04 balloon  05 agent  06 SCSI  07 vsock
//!  08–0f network interfaces   10–17 virtio disks   18 cloud-init   19 SATA disks 4–9
//!  1a bridge for virtio disks 8–31   1b–1e SATA disks 10–31   1f SATA disks 0–3, CD drives
//! ```
//! From revision 4 on, virtio disks 0–30 are on a bridge at 10. NICs, disk 31 and cloud-init are on one at 11.
//! Revision 5 has a watchdog at 08.
//!
//! A change that a guest can observe belongs to a new [`HardwareRevision`].

use std::collections::BTreeSet;
use std::os::fd::RawFd;

use cluster_model::replicated::limits::{CDROMS, XAPIC_VCPUS_MAX};
use cluster_model::replicated::state::{Bus, Firmware, HardwareRevision, Os, QemuConfig, VmUuid};
use proto::machine_file::{MachineFile, MachineQemu};

use super::compute::ComputeLayout;
use super::cpu_argument::cpu;
use super::devices::DeviceModels;
use super::{slots, sockets};
use crate::confine::child::SOCKETS;

/// The numbers of the descriptors that QEMU inherits.
#[derive(Clone, Debug, Default)]
pub(super) struct Inherited {
    pub qmp: RawFd,
    pub serial: RawFd,
    pub agent: RawFd,
    /// A file with the firmware's code.
    pub code: RawFd,
    /// An NBD export of the variables of UEFI, one for each disk that the guest sees, and one for each CD.
    pub variables: Option<RawFd>,
    pub disks: Vec<RawFd>,
    pub cdroms: Vec<RawFd>,
    pub taps: Vec<InheritedTap>,
    /// A file with the disk that cloud-init looks for.
    pub seed: Option<RawFd>,
    /// swtpm's control channel.
    pub tpm: Option<RawFd>,
    pub vsock: Option<RawFd>,
    /// The paths of each pass-through LUN.
    pub luns: Vec<Vec<RawFd>>,
}

/// The descriptors of one NIC.
#[derive(Clone, Debug, Default)]
pub(super) struct InheritedTap {
    pub queues: Vec<RawFd>,
    /// A vhost-net device for each queue, or none.
    pub vhost: Vec<RawFd>,
}

/// The command line of a QEMU that starts with its guest paused.
#[derive(Debug, Default)]
pub(super) struct CommandLine {
    pub arguments: Vec<String>,
    /// The options that must be equal on a migration's destination.
    pub hardware: Vec<String>,
}

impl CommandLine {
    pub(super) fn of(
        file: &MachineFile,
        pc: &QemuConfig,
        qemu: &MachineQemu,
        inherited: &Inherited,
    ) -> CommandLine {
        let mut line = CommandLine::default();
        let flags = ["-S", "-nodefaults", "-no-user-config", "-only-migratable"];
        line.arguments.extend(flags.map(str::to_owned));
        line.board(file, pc, qemu);
        line.firmware(pc, qemu, inherited);
        line.devices(file, inherited);
        if pc.hardware_revision >= HardwareRevision::V5 {
            line.crash_reporting();
        }
        let models = DeviceModels::of(file, pc);
        line.io_threads(&models, qemu);
        line.drives((file, pc), &models, inherited);
        line.luns(pc, inherited);
        line.cards(file, &models, inherited);
        line.host("-chardev", format!("socket,id=qmp,fd={}", inherited.qmp));
        line.host("-mon", "chardev=qmp,mode=control");
        // The monitor handles the guest's reboots and shutdowns, because it knows the VM's policies.
        line.host("-action", "reboot=shutdown,shutdown=pause,panic=pause");
        line.host(
            "-sandbox",
            "on,obsolete=deny,elevateprivileges=deny,spawn=deny,resourcecontrol=deny",
        );
        line.host("-name", &file.vm_name);
        if file.incoming.is_some() || qemu.memory.is_some() {
            line.host("-incoming", "defer");
        }
        line
    }

    /// Adds an option that may differ between source and destination.
    fn host(&mut self, option: &str, value: impl Into<String>) {
        self.arguments.extend([option.to_owned(), value.into()]);
    }

    fn guest(&mut self, option: &str, value: impl Into<String>) {
        let value = value.into();
        self.hardware.push(format!("{option} {value}"));
        self.host(option, value);
    }

    /// Adds a device. The options in `here` may differ between source and destination.
    fn device(&mut self, device: &str, here: &str) {
        self.hardware.push(format!("-device {device}"));
        self.host("-device", format!("{device}{here}"));
    }

    fn export(&mut self, node: &str, socket: RawFd, more: &str) {
        self.host(
            "-blockdev",
            format!("driver=nbd,node-name={node},server.type=fd,server.str={socket}{more}"),
        );
    }

    fn board(&mut self, file: &MachineFile, pc: &QemuConfig, qemu: &MachineQemu) {
        let kind = pc.machine_type.as_deref().unwrap_or("q35");
        // QEMU's default for SMM depends on the host's KVM. An emulated CPU cannot reach the text screen without SMM.
        let smm = if pc.firmware == Firmware::UefiSecure || !qemu.kvm {
            "on"
        } else {
            "off"
        };
        let hpet = if pc.has_hpet() { "on" } else { "off" };
        self.guest(
            "-machine",
            format!("{kind},smm={smm},hpet={hpet},vmport=off"),
        );
        // Keep the translation cache within the VM's memory allowance.
        self.host("-accel", if qemu.kvm { "kvm" } else { "tcg,tb-size=128" });
        self.guest("-cpu", cpu(file, pc, qemu));
        let layout = ComputeLayout::of(file);
        if layout.topology.apic_ids() > XAPIC_VCPUS_MAX {
            // SMBIOS 2 counts cores in one byte. Interrupts reach high APIC IDs by remapping, which needs the I/O APIC in QEMU.
            self.guest(
                "-machine",
                "smbios-entry-point-type=64,kernel-irqchip=split",
            );
            self.device("intel-iommu,intremap=on,eim=on", "");
        }
        for (option, value) in layout.boot_options() {
            self.guest(option, value);
        }
        // The driver tracks these itself, because more can follow.
        for added in layout.devices(&file.wishes.added) {
            if let Some((_, backend)) = added.backend {
                self.host("-object", backend);
            }
            self.host("-device", added.device);
        }
        self.guest("-uuid", identity(file));
        if let Some(serial) = &pc.smbios_serial {
            // A single comma would begin another option.
            self.guest(
                "-smbios",
                format!("type=1,serial={}", serial.replace(',', ",,")),
            );
        }
        if pc.hardware_revision >= HardwareRevision::V2 {
            // The value is not compared: a guest that resumes from a snapshot gets a new one, and QEMU notifies it.
            let guid = qemu.generation_id.map(|id| format!(",guid={id}"));
            self.device("vmgenid", &guid.unwrap_or_default());
        }
        let base = if pc.local_time { "localtime" } else { "utc" };
        let drift = if pc.is_windows() { "slew" } else { "none" };
        self.guest("-rtc", format!("base={base},driftfix={drift}"));
        // A sleeping guest could be woken without a run permit.
        self.guest("-global", "ICH9-LPC.disable_s3=1");
        self.guest("-global", "ICH9-LPC.disable_s4=1");
    }

    fn firmware(&mut self, pc: &QemuConfig, qemu: &MachineQemu, inherited: &Inherited) {
        let code = format!("/proc/self/fd/{}", inherited.code);
        match inherited.variables {
            Some(variables) => {
                self.host(
                    "-blockdev",
                    format!("driver=file,node-name=code,filename={code},read-only=on,locking=off"),
                );
                self.export("variables", variables, "");
                self.guest("-machine", "pflash0=code,pflash1=variables");
            }
            None if qemu.firmware.is_some() => self.host("-bios", code),
            None => {}
        }
        if pc.firmware == Firmware::UefiSecure {
            // Only the firmware writes its keys.
            self.guest("-global", "driver=cfi.pflash01,property=secure,value=on");
        }
        if let Some(tpm) = inherited.tpm {
            self.host("-chardev", format!("socket,id=swtpm,fd={tpm}"));
            self.host("-tpmdev", "emulator,id=tpm,chardev=swtpm");
            self.device("tpm-crb,tpmdev=tpm", "");
        }
    }

    fn devices(&mut self, file: &MachineFile, inherited: &Inherited) {
        self.host("-display", "none");
        self.host("-vnc", "none,share=force-shared");
        self.host(
            "-chardev",
            format!("socket,id=serial,fd={}", inherited.serial),
        );
        self.guest("-serial", "chardev:serial");
        self.host(
            "-chardev",
            format!("socket,id=agent,fd={}", inherited.agent),
        );
        // Huge pages that the guest reports as free would lose their reservation.
        let has_huge_pages = (file.boot.pc()).is_some_and(|pc| pc.compute.huge_page_mib.is_some());
        let balloon = if has_huge_pages {
            "virtio-balloon-pci,addr=0x4,deflate-on-oom=on"
        } else {
            "virtio-balloon-pci,addr=0x4,deflate-on-oom=on,free-page-reporting=on"
        };
        for device in [
            "VGA,addr=0x1",
            "virtio-rng-pci,addr=0x2",
            "qemu-xhci,addr=0x3,p2=1,p3=1",
            "usb-tablet",
            balloon,
            "virtio-serial-pci,addr=0x5,max_ports=2",
            "virtserialport,chardev=agent,name=org.qemu.guest_agent.0",
        ] {
            self.device(device, "");
        }
        if let Some(vsock) = inherited.vsock {
            // CIDs 0 to 2 are reserved (vsock(7)); no VM has such a low ID.
            let address = (file.guest_id().0 % u64::from(u32::MAX)).max(3);
            self.device(
                &format!("vhost-vsock-pci,addr=0x7,guest-cid={address}"),
                &format!(",vhostfd={vsock}"),
            );
        }
    }

    fn crash_reporting(&mut self) {
        // The default set of events depends on QEMU's version. These are "panicked" and "a crash kernel takes over".
        self.device("pvpanic,events=3", "");
        self.device("i6300esb,addr=0x8", "");
        // A guest may pick the chipset's watchdog instead, which machine types before 8.0 disconnect.
        self.guest("-global", "ICH9-LPC.noreboot=off");
        self.host("-action", "watchdog=pause");
    }

    /// A disk or NIC. The driver tracks the pluggable ones itself.
    fn guest_device(&mut self, models: &DeviceModels, device: &str, here: &str) {
        if models.is_pluggable() {
            self.host("-device", format!("{device}{here}"))
        } else {
            self.device(device, here)
        }
    }

    /// Takes disk I/O out of QEMU's main loop.
    fn io_threads(&mut self, models: &DeviceModels, qemu: &MachineQemu) {
        // Polling would take CPU time from emulated vCPUs.
        let polling = if qemu.kvm { "" } else { ",poll-max-ns=0" };
        for number in 0..models.io_threads {
            self.host("-object", format!("iothread,id=io{number}{polling}"));
        }
    }

    fn drives(
        &mut self,
        (file, pc): (&MachineFile, &QemuConfig),
        models: &DeviceModels,
        inherited: &Inherited,
    ) {
        let revision = pc.hardware_revision;
        let seen = file.disks.iter().enumerate();
        let seen = seen.filter(|(_, disk)| disk.bus != Bus::Nvram);
        // Cloud image kernels lack AHCI, and other systems' installers lack virtio.
        let cdroms_on_scsi = pc.os == Os::Linux;
        let needed = seen.clone().filter_map(|(number, disk)| {
            slots::disk(revision, disk.bus, disk.slot.map_or(number, usize::from)).1
        });
        let mut controllers: BTreeSet<String> = needed.collect();
        if controllers.remove(slots::SCSI) || cdroms_on_scsi || !pc.san.luns.is_empty() {
            self.device(
                &format!("{}{}", slots::SCSI, models.queues("num_queues")),
                &models.io_thread(0),
            );
        }
        if models.is_pluggable() {
            controllers.extend(slots::HOTPLUG_BRIDGES.map(str::to_owned));
        }
        for controller in &controllers {
            self.device(controller, "");
        }
        for ((number, disk), socket) in seen.zip(&inherited.disks) {
            let access = if disk.read_only {
                ",read-only=on"
            } else {
                ",discard=unmap"
            };
            self.export(&format!("nbd{number}"), *socket, access);
            self.host(
                "-blockdev",
                format!("driver=raw,node-name=disk{number},file=nbd{number}{access}"),
            );
            let mut backend = models.disk_backend(&format!("disk{number}"), disk);
            if models.is_pluggable() {
                backend += &format!(",bootindex={}", models.boot_index(CDROMS + number));
            }
            self.guest_device(models, &models.disk(number, disk), &backend);
        }
        for number in 0..CDROMS {
            let kind = slots::cdrom(number, cdroms_on_scsi);
            let order = number
                + if pc.cdrom_first {
                    0
                } else {
                    CDROMS + pc.hardware_revision.disks_max()
                };
            let order = models.boot_index(order);
            let medium = inherited.cdroms.get(number).map(|socket| {
                self.export(&format!("cd{number}"), *socket, ",read-only=on");
                format!(",drive=cd{number}")
            });
            self.device(
                &format!("{kind},id=cdrom{number},bootindex={order}"),
                &medium.unwrap_or_default(),
            );
        }
        if let Some(seed) = inherited.seed {
            self.host("-blockdev", format!("driver=file,node-name=seed,filename=/proc/self/fd/{seed},read-only=on,locking=off"));
            let address = slots::seed(revision, controllers.contains(slots::BRIDGE));
            let queues = models.queues("num-queues");
            self.device(&format!("virtio-blk-pci,drive=seed,{address}{queues},serial=cloud-init,cyls=2,heads=16,secs=63"), "");
        }
    }

    fn luns(&mut self, pc: &QemuConfig, inherited: &Inherited) {
        if pc.san.luns.iter().any(|lun| lun.reservations) {
            let path = format!("{SOCKETS}/{}", sockets::RESERVATIONS);
            self.host("-object", format!("pr-manager-helper,id=pr,path={path}"));
        }
        for (number, (lun, paths)) in pc.san.luns.iter().zip(&inherited.luns).enumerate() {
            // A destination with another LUN in this place refuses the migration.
            self.hardware.push(format!("lun {}", lun.wwid));
            let manager = if lun.reservations {
                ",pr-manager=pr"
            } else {
                ""
            };
            for (path, fd) in paths.iter().enumerate() {
                let id = slots::lun(number, path);
                // QEMU's user may not open the device again through /proc.
                self.host("-add-fd", format!("fd={fd},set={id}"));
                self.host(
                    "-blockdev",
                    format!("driver=host_device,node-name=lun{id},filename=/dev/fdset/{id},cache.direct=on,locking=off{manager}"),
                );
                self.device(
                    &format!("scsi-block,bus=scsi.0,scsi-id={id},lun=0,drive=lun{id},bootindex={id},werror=report,rerror=report"),
                    "",
                );
            }
        }
    }

    fn cards(&mut self, file: &MachineFile, models: &DeviceModels, inherited: &Inherited) {
        for (number, (tap, nic)) in inherited.taps.iter().zip(&file.nics).enumerate() {
            let kind = proto::nat::socket(&nic.bridge).map_or("tap", |_| "socket");
            self.host(
                "-netdev",
                format!("{kind},id=net{number},{}", tap.options()),
            );
            let backend = models
                .is_pluggable()
                .then(|| format!(",netdev=net{number}"));
            self.guest_device(
                models,
                &models.nic(number, nic),
                &backend.unwrap_or_default(),
            );
        }
    }
}

impl InheritedTap {
    /// The options of `-netdev tap` that name the descriptors.
    fn options(&self) -> String {
        let list = |descriptors: &[RawFd]| {
            let each: Vec<String> = descriptors.iter().map(RawFd::to_string).collect();
            each.join(":")
        };
        let plural = if self.queues.len() > 1 { "s" } else { "" };
        let mut options = format!("fd{plural}={}", list(&self.queues));
        if !self.vhost.is_empty() {
            options += &format!(",vhost=on,vhostfd{plural}={}", list(&self.vhost));
        }
        options
    }
}

/// The guest's UUID and cloud-init instance ID.
pub(super) fn identity(file: &MachineFile) -> String {
    let recorded = file.qemu.as_ref().and_then(|qemu| qemu.uuid);
    recorded.unwrap_or(VmUuid::derived(file.vm_id)).to_string()
}

#[cfg(test)]
mod tests {
    use cluster_model::replicated::state::NicModel;
    use serde_json::json;

    use super::*;

    fn windows() -> MachineFile {
        let disk = |bus, slot| json!({"volume": "dir:/v", "path": "0.raw", "cluster_id": "c", "broker_uid": 60000, "fence_class": "none", "size_bytes": 1 << 20, "bus": bus, "slot": slot});
        let file = json!({
            "version": 4, "vm_id": 7, "vm_name": "web", "node_id": 2, "node_uid": 60002, "token": 12, "memory_mib": 512, "vcpus": 2,
            "boot": {"disk": {"firmware": "uefi-secure", "os": "windows-11", "tpm": true, "vsock": true, "local_time": true, "machine_type": "pc-q35-7.2"}},
            "qemu": {"program": "qemu", "kvm": true, "cpu": "EPYC-v3"},
            "disks": [disk("sata", 0), disk("virtio", 2), disk("scsi", 3), disk("sata", 5), disk("nvram", 0)],
            "nics": [{"tap": "tap0", "bridge": "br0", "mac": "52:54:00:12:34:56", "model": "e1000e", "slot": 1}],
        });
        serde_json::from_value(file).unwrap()
    }

    fn hardware(file: &MachineFile, number: RawFd, cdroms: usize) -> Vec<String> {
        let some = Some(number);
        let inherited = Inherited {
            qmp: number,
            serial: number,
            agent: number,
            code: number,
            variables: some,
            seed: some,
            tpm: some,
            vsock: some,
            luns: vec![vec![number; 2]],
            disks: vec![number; 4],
            cdroms: vec![number; cdroms],
            taps: vec![InheritedTap {
                queues: vec![number],
                vhost: Vec::new(),
            }],
        };
        CommandLine::of(
            file,
            file.boot.pc().unwrap(),
            file.qemu.as_ref().unwrap(),
            &inherited,
        )
        .hardware
    }

    /// A change would break migration to upgraded nodes, and resuming from memory snapshots.
    #[test]
    fn revision_1_does_not_change() {
        let found = hardware(&windows(), 3, 1).join("\n");
        assert!(
            found == include_str!("../../tests/levels/2/pc.txt").trim_end(),
            "\n{found}\n"
        );
    }

    fn linux(hardware_revision: HardwareRevision) -> MachineFile {
        let pc = QemuConfig {
            hardware_revision,
            machine_type: Some("pc-q35-7.2".into()),
            ..QemuConfig::default()
        };
        MachineFile {
            boot: cluster_model::Boot::Disk(Box::new(pc)),
            ..windows()
        }
    }

    #[test]
    fn a_lun_adds_one_device_for_each_path() {
        let mut file = linux(HardwareRevision::V5);
        let plain = hardware(&file, 3, 1);
        let cluster_model::Boot::Disk(pc) = &mut file.boot else {
            unreachable!()
        };
        pc.san = serde_json::from_value(json!({"luns": [{"wwid": "5001405abcdef012"}]})).unwrap();
        let mut added = hardware(&file, 3, 1);
        assert_eq!(added, hardware(&file, 9, 1));
        added.retain(|option| !plain.contains(option));
        let device = |id| {
            format!(
                "-device scsi-block,bus=scsi.0,scsi-id={id},lun=0,drive=lun{id},bootindex={id},werror=report,rerror=report"
            )
        };
        assert_eq!(
            added,
            ["lun naa.5001405abcdef012".into(), device(64), device(96)]
        );
    }

    #[test]
    fn linux_keeps_its_hpet_at_revision_1() {
        assert!(hardware(&linux(HardwareRevision::V1), 3, 1)[0].contains("hpet=on"));
    }

    #[test]
    fn revision_2_does_not_change() {
        let mut file = linux(HardwareRevision::V2);
        file.vcpus = 256;
        for (disk, slot) in file.disks.iter_mut().zip([0, 30, 8, 31]) {
            disk.slot = Some(slot);
        }
        (file.nics[0].model, file.nics[0].mtu) = (NicModel::Virtio, Some(9000));
        let extras = &mut file.qemu.as_mut().unwrap().cpu_extras;
        (extras.flags, extras.phys_bits) = (["amd-ssbd".to_owned()].into(), 46);
        let found = hardware(&file, 3, 1).join("\n");
        assert!(
            found == include_str!("../../tests/levels/3/pc.txt").trim_end(),
            "\n{found}\n"
        );
    }

    #[test]
    fn revision_3_does_not_change() {
        let mut file = linux(HardwareRevision::V3);
        file.nics[0].model = NicModel::Virtio;
        let found = hardware(&file, 3, 1).join("\n");
        assert!(
            found == include_str!("../../tests/levels/3/pc-revision-3.txt").trim_end(),
            "\n{found}\n"
        );
    }

    fn check_pluggable(revision: HardwareRevision, recorded: &str) {
        let mut file = linux(revision);
        file.nics[0].model = NicModel::Virtio;
        let models = DeviceModels::of(&file, file.boot.pc().unwrap());
        let mut found = hardware(&file, 3, 1);
        found.extend(file.disks[..4].iter().map(|disk| models.disk(0, disk)));
        found.push(models.nic(0, &file.nics[0]));
        let found = found.join("\n");
        assert!(found == recorded.trim_end(), "\n{found}\n");
    }

    #[test]
    fn revision_4_does_not_change() {
        let recorded = include_str!("../../tests/levels/3/pc-revision-4.txt");
        check_pluggable(HardwareRevision::V4, recorded);
    }

    #[test]
    fn revision_5_does_not_change() {
        let recorded = include_str!("../../tests/levels/4/pc-revision-5.txt");
        check_pluggable(HardwareRevision::V5, recorded);
    }

    #[test]
    fn nic_disables_only_existing_features() {
        let mut file = linux(HardwareRevision::V3);
        file.nics[0].model = NicModel::Virtio;
        for (machine_type, disabled) in [
            ("pc-q35-6.2", 0),
            ("pc-q35-7.2", 1),
            ("pc-q35-10.0", 4),
            ("pc-q35-rhel9.2.0", 1),
            ("pc-q35-rhel10.0.0", 4),
        ] {
            let pc = QemuConfig {
                machine_type: Some(machine_type.into()),
                hardware_revision: HardwareRevision::V3,
                ..QemuConfig::default()
            };
            let features = DeviceModels::of(&file, &pc).nic_features(&file.nics[0]);
            assert_eq!(features.matches("=off").count(), disabled, "{machine_type}");
        }
    }

    #[test]
    fn serial_numbers_are_hardware_and_cannot_add_options() {
        let mut file = windows();
        if let cluster_model::Boot::Disk(pc) = &mut file.boot {
            pc.smbios_serial = Some("A,file=/etc/passwd".into());
        }
        file.disks[1].serial = Some("DATA 01".into());
        file.disks[2].serial = Some("s".repeat(36));
        let found = hardware(&file, 3, 1).join("\n");
        for option in [
            "-smbios type=1,serial=A,,file=/etc/passwd\n",
            ",serial=DATA 01,werror",
            &format!(",serial={0},device_id={0},", "s".repeat(36)),
        ] {
            assert!(found.contains(option), "{option}: {found}");
        }
    }

    #[test]
    fn network_boot_has_its_place_in_the_boot_order() {
        use cluster_model::replicated::state::NetworkBoot;
        for (place, expected) in [
            (NetworkBoot::Off, None),
            (NetworkBoot::First, Some(0)),
            (NetworkBoot::Last, Some(6)),
        ] {
            let mut file = linux(HardwareRevision::V3);
            if let cluster_model::Boot::Disk(pc) = &mut file.boot {
                (pc.network_boot, pc.cdrom_first) = (place, true);
            }
            let index = |option: &String| -> Option<u32> {
                let (_, rest) = option.split_once("bootindex=")?;
                rest.split(',').next()?.parse().ok()
            };
            let mut order = hardware(&file, 3, 1);
            order.retain(|option| index(option).is_some());
            order.sort_by_key(index);
            assert!(order.is_sorted_by(|a, b| index(a) < index(b)), "{order:?}");
            let nic = order.iter().position(|it| it.contains("romsize=524288"));
            assert_eq!(nic, expected, "{order:?}");
        }
    }

    #[test]
    fn each_queue_gets_its_vhost_device() {
        let tap = |queues: &[RawFd], vhost: &[RawFd]| {
            let (queues, vhost) = (queues.into(), vhost.into());
            InheritedTap { queues, vhost }.options()
        };
        assert_eq!(tap(&[3], &[]), "fd=3");
        assert_eq!(tap(&[3], &[4]), "fd=3,vhost=on,vhostfd=4");
        assert_eq!(tap(&[3, 4], &[5, 6]), "fds=3:4,vhost=on,vhostfds=5:6");
    }

    #[test]
    fn host_details_are_not_hardware() {
        let mut later = windows();
        later.vm_name = "www".into();
        later.disks[0].size_bytes *= 4;
        assert_eq!(hardware(&later, 9, 0), hardware(&windows(), 3, 2));
    }
}
