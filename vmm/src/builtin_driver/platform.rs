//! Builds a VM from its machine file: opens the disks, creates the devices and attaches them.

use std::fs::File;
use std::sync::{Arc, Mutex};

use cluster_model::replicated::state::{Boot, OnIsolation};
use monitor_core::dedicated_runtime;
use proto::machine_file::MachineFile;
use storage_disk::disk::Disk;
use tokio::sync::mpsc;

use crate::build_error::BuildError;
use crate::builtin::boot::linux::{self, LinuxImage};
use crate::builtin::boot::start::Start;
use crate::builtin::boot::{BootError, selfcheck};
use crate::builtin::devices::i8042::I8042;
use crate::builtin::devices::power::{PvPanic, ResetControl};
use crate::builtin::devices::selfcheck::SelfCheck;
use crate::builtin::devices::serial::Serial;
use crate::builtin::devices::virtio::balloon::Balloon;
use crate::builtin::devices::virtio::block::{Block, BlockConfig};
use crate::builtin::devices::virtio::net::announce::MacAddress;
use crate::builtin::devices::virtio::net::{Net, NetConfig};
use crate::builtin::devices::{DeviceContext, GuestMemory, MachineEvent};
use crate::builtin::guest::{GuestDisk, REPORT_ADDRESS, boot_params};
use crate::builtin::layout::{
    I8042_PORT, I8042_PORTS, PVPANIC_PORT, REPORT_PORT, REPORT_PORTS, RESET_CONTROL_PORT,
    SERIAL_IRQ, SERIAL_PORT, SERIAL_PORTS, VIRTIO_MMIO_SLOT_BYTES, VIRTIO_SLOTS_MAX, virtio_irq,
    virtio_mmio_address,
};
use crate::builtin::machine::{AssembleError, Config, DeviceSet, Machine, ResetError};
use crate::builtin::userfault::UserFaults;
use crate::console::Console;
use crate::disks::{VolumeFiles, open_copies, open_disks_on};
use crate::gate::{Lapsed, OnLapse};
use crate::handles::{Handles, Images};
use crate::spec::ValidatedSpec;
use crate::tap::Tap;

/// A VM, and the device handles that its monitor needs.
#[derive(Debug)]
pub struct Platform {
    pub machine: Arc<Machine>,
    pub console: Arc<Console>,
    /// Present if the VM boots the self-checking guest.
    pub selfcheck: Option<Arc<SelfCheck>>,
    pub blocks: Vec<Arc<Block>>,
    pub nics: Vec<Arc<Net>>,
    /// `/proc/self/statm`.
    pub memory_counts: Option<File>,
    /// Present if post-copy is possible.
    pub user_faults: Option<Arc<UserFaults>>,
    /// Second handles of the disks that an incoming migration copies, until they are taken.
    pub copies: Mutex<Vec<Arc<dyn Disk>>>,
    /// Opens the files of its snapshots.
    pub snapshots: VolumeFiles,
    /// Kept to reload the guest at a reset.
    spec: ValidatedSpec,
    images: Option<Images>,
}

impl Platform {
    /// Resets the paused VM to its power-on state.
    pub fn reset(&self) -> Result<(), ResetError> {
        self.machine
            .reset(|memory, khz| load_guest(&self.spec, self.images.as_ref(), memory, khz))
    }
}

/// Builds the VM that `spec` describes, and loads its guest unless it arrives by migration.
pub async fn build(
    spec: &ValidatedSpec,
    handles: Handles,
    events: mpsc::Sender<MachineEvent>,
    lapsed: impl Fn(Lapsed) + Send + 'static,
) -> Result<Platform, BuildError> {
    let Handles {
        accelerator,
        taps,
        // Only the QEMU driver uses this.
        qemu: _,
        local_disks,
        local_snapshots,
        handed,
        images,
        witness,
        memory_counts,
        user_faults,
        run_log,
        // The caller keeps this.
        rdma: _,
    } = handles;
    let copies = open_copies(spec, &local_disks).await?;
    let disks = open_disks_on(&[], spec, (local_disks, local_snapshots, &handed)).await?;
    let file = spec.file();
    if let Some(disk) = disks.first().filter(|_| file.needs_blank_disk) {
        let checked = super::blank_disk::require(&**disk).await;
        checked.map_err(BuildError::Pc)?;
    }
    if images.is_none() && matches!(file.boot, Boot::Linux { .. }) {
        tracing::warn!(
            "cannot read the kernel or initramfs on this node; a guest reboot will restart the VM"
        );
    }
    let config = Config {
        accelerator,
        memory_mib: file.memory_mib,
        vcpus: file.vcpus,
        cpu: file.cpu.clone(),
        disks: disks.clone(),
        on_lapse: match file.on_isolation {
            OnIsolation::Freeze => OnLapse::Freeze,
            OnIsolation::RunUntilFenced => OnLapse::RunUntilFenced,
        },
        run_log,
    };
    let console = Arc::new(Console::default());
    let (mut selfcheck, mut blocks, mut nics) = (None, Vec::new(), Vec::new());
    let attach = |context: &DeviceContext| {
        let mut set = DeviceSet::default();
        let serial = Serial::new(context, SERIAL_IRQ, console.clone());
        set.buses
            .pio
            .insert(SERIAL_PORT, SERIAL_PORTS, serial.clone())?;
        set.migratable.push(serial);
        let i8042 = I8042::new(context);
        set.buses
            .pio
            .insert(I8042_PORT, I8042_PORTS, i8042.clone())?;
        set.migratable.push(i8042);
        set.buses
            .pio
            .insert(RESET_CONTROL_PORT, 1, ResetControl::new(context))?;
        set.buses
            .pio
            .insert(PVPANIC_PORT, 1, PvPanic::new(context))?;
        if matches!(file.boot, Boot::SelfCheck { .. }) {
            let port = SelfCheck::new(context, REPORT_ADDRESS, witness);
            set.buses
                .pio
                .insert(REPORT_PORT, REPORT_PORTS, port.clone())?;
            set.migratable.push(port.clone());
            selfcheck = Some(port);
        }
        for (index, disk) in disks.iter().enumerate() {
            let (address, irq) = (virtio_mmio_address(index), virtio_irq(index));
            let serial = format!("{}-{index}", file.guest_id());
            let config = BlockConfig {
                index,
                address,
                irq,
                serial,
                read_only: false,
                discards: file.discards,
            };
            let block = Block::new(context, &config, disk.clone())?;
            set.buses
                .mmio
                .insert(address, VIRTIO_MMIO_SLOT_BYTES, block.clone())?;
            set.migratable.push(block.clone());
            blocks.push(block);
        }
        for (index, (tap, mac)) in taps.into_iter().zip(spec.macs()).enumerate() {
            let slot = disks.len() + index;
            let (address, irq) = (virtio_mmio_address(slot), virtio_irq(slot));
            let tap = Tap::new(tap)?;
            let net = Net::new(
                context,
                &NetConfig {
                    index,
                    address,
                    irq,
                    mac: MacAddress(*mac),
                    guest_announces: file.nics[index].guest_announces,
                },
                tap,
            )?;
            set.buses
                .mmio
                .insert(address, VIRTIO_MMIO_SLOT_BYTES, net.clone())?;
            set.migratable.push(net.clone());
            nics.push(net);
        }
        if let Some(slot) = balloon_slot(file) {
            let address = virtio_mmio_address(slot);
            let balloon = Balloon::new(context, address, virtio_irq(slot))?;
            set.buses
                .mmio
                .insert(address, VIRTIO_MMIO_SLOT_BYTES, balloon.clone())?;
            set.migratable.push(balloon);
        }
        Ok(set)
    };
    let load =
        |memory: &GuestMemory, tsc_khz: u64| load_guest(spec, images.as_ref(), memory, tsc_khz);
    let load = (!spec.is_incoming()).then_some(load);
    let machine = {
        // In post-copy, devices can block on missing guest memory, so they get their own threads.
        let apart = user_faults
            .is_some()
            .then(|| dedicated_runtime::threads("devices"));
        let apart = apart.transpose().map_err(AssembleError::Host)?;
        let _devices = apart.as_ref().map(|threads| threads.enter());
        Machine::assemble(config, events, attach, load, lapsed)?
    };
    Ok(Platform {
        machine: Arc::new(machine),
        console,
        selfcheck,
        blocks,
        nics,
        memory_counts,
        user_faults: user_faults.map(Arc::new),
        copies: Mutex::new(copies),
        snapshots: VolumeFiles::new(spec.clone(), handed),
        spec: spec.clone(),
        images,
    })
}

/// Returns the balloon's slot, after all other devices. A VM with no free slot has no balloon.
fn balloon_slot(file: &MachineFile) -> Option<usize> {
    let slot = file.disks.len() + file.nics.len();
    let has_driver = matches!(file.boot, Boot::Linux { .. });
    (file.free_pages && has_driver && slot < VIRTIO_SLOTS_MAX).then_some(slot)
}

fn load_guest(
    spec: &ValidatedSpec,
    images: Option<&Images>,
    memory: &GuestMemory,
    tsc_khz: u64,
) -> Result<Start, BootError> {
    let file = spec.file();
    match &file.boot {
        Boot::SelfCheck {
            working_set_mib,
            dirty_mib_s,
        } => {
            let disk = file.disks.first().map(|disk| GuestDisk {
                mmio_address: virtio_mmio_address(0),
                bytes: disk.size_bytes,
            });
            let working_set_mib = u64::from(*working_set_mib);
            let params = boot_params(
                file.guest_id().0,
                file.memory_mib,
                file.vcpus,
                working_set_mib,
                *dirty_mib_s,
                disk,
                tsc_khz,
            )?;
            selfcheck::load(memory, &params)
        }
        // QEMU runs these VMs.
        Boot::Disk { .. } => Err(BootError::NotOpened),
        Boot::Linux { cmdline, .. } => {
            let images = images.ok_or(BootError::NotOpened)?;
            let image = LinuxImage {
                kernel: &images.kernel,
                initrd: images.initrd.as_ref(),
                cmdline,
                vcpus: file.vcpus,
                virtio_slots: balloon_slot(file)
                    .map_or(file.disks.len() + file.nics.len(), |balloon| balloon + 1),
            };
            linux::load(memory, &image)
        }
    }
}
