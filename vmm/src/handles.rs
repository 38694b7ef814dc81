//! Opens the host resources that a monitor needs before it confines itself: KVM, taps and files.

use std::fs::File;
use std::path::Path;
use std::sync::Arc;

use cluster_model::replicated::state::Boot;
use migration_core::tls::rdma::Devices;
use storage_disk::disk::{LocalDisk, LocalFile};

use crate::build_error::BuildError;
use crate::builtin::accelerator::Accelerator;
use crate::builtin::boot::BootError;
use crate::builtin::boot::linux::ImageFile;
use crate::builtin::devices::selfcheck::witness::Witness;
use crate::builtin::userfault::UserFaults;
use crate::disks::{arriving_snapshots, backing_names};
use crate::passed_files::PassedFiles;
use crate::qemu_process::{PreparedQemu, prepare, tap_mode};
use crate::run_log::{self, RunLog};
use crate::spec::ValidatedSpec;
use crate::tap::{PluggedTap, PortError};

/// The host resources that a confined monitor cannot open.
#[derive(Debug)]
pub struct Handles {
    pub accelerator: Accelerator,
    /// The taps, attached to their bridges, in the order of the NICs.
    pub taps: Vec<PluggedTap>,
    /// Present if the VM boots from disk.
    pub qemu: Option<PreparedQemu>,
    /// Each disk's file or device if its volume is local, followed by the snapshot files that an incoming migration
    /// copies.
    pub local_disks: Vec<Option<LocalFile>>,
    /// Each disk's local snapshot files.
    pub local_snapshots: Vec<Vec<Option<LocalFile>>>,
    /// Local images, and the files that `clusterd` passes later.
    pub handed: PassedFiles,
    /// Present for a direct Linux boot.
    pub images: Option<Images>,
    /// Records the self-checking guest's flushes.
    pub witness: Option<Witness>,
    /// `/proc/self/statm`.
    pub memory_counts: Option<File>,
    /// Present if an incoming migration may use post-copy and the host allows it.
    pub user_faults: Option<UserFaults>,
    /// Records when the guest executes, if a test requests that.
    pub run_log: Option<Arc<RunLog>>,
    /// The RDMA devices, which are opened after confinement: see [`crate::confine::RdmaDevices`].
    pub rdma: Option<Devices>,
}

/// The files for a direct Linux boot.
#[derive(Debug)]
pub struct Images {
    /// An ELF vmlinux or a bzImage.
    pub kernel: ImageFile,
    /// An initramfs.
    pub initrd: Option<ImageFile>,
}

impl Images {
    fn open(kernel: &str, initrd: Option<&str>) -> Result<Images, BootError> {
        let initrd = initrd.map(|initrd| ImageFile::open("initrd", initrd.as_ref()));
        Ok(Images {
            kernel: ImageFile::open("kernel", kernel.as_ref())?,
            initrd: initrd.transpose()?,
        })
    }
}

/// Returns the directory of the monitor that listens on `control`.
pub fn folder_of(control: &Path) -> &Path {
    let folder = control
        .parent()
        .filter(|folder| !folder.as_os_str().is_empty());
    folder.unwrap_or(Path::new("."))
}

impl Handles {
    /// Opens the resources in `spec`, and the files of test hooks, for a monitor that listens on `control`.
    pub fn open(spec: &ValidatedSpec, control: &Path) -> Result<Handles, BuildError> {
        host_util::failpoint::prepare();
        host_util::clock::prepare();
        let file = spec.file();
        let local_disks = spec.disks().iter().chain(arriving_snapshots(spec));
        let local_disks = local_disks.map(LocalDisk::open_file);
        let local_disks = local_disks.collect::<Result<_, _>>()?;
        let local_snapshots = spec.snapshots().iter().map(|snapshots| {
            let files = snapshots.iter();
            files
                .map(|snapshot| LocalDisk::open_file(&snapshot.disk))
                .collect()
        });
        let local_snapshots = local_snapshots.collect::<Result<_, _>>()?;
        let taps = file.nics.iter();
        let taps = taps.map(|nic| match proto::nat::socket(&nic.bridge) {
            Some(_) if file.boot.pc().is_none() => Err(PortError::UnsupportedOnNat),
            _ => PluggedTap::open_nic(nic, tap_mode(file, nic)),
        });
        let taps: Result<Vec<PluggedTap>, PortError> = taps.collect();
        let mut taps = taps.map_err(|error| match error {
            PortError::Tap(error) => BuildError::from(error),
            other => BuildError::Pc(other.into()),
        })?;
        let qemu = prepare(spec, folder_of(control), &mut taps)?;
        let handed = PassedFiles::default();
        for image in spec.images() {
            if let Some(opened) = LocalDisk::open_file(&spec.image(image)?)? {
                handed.add((image.file.path.clone(), opened));
            }
        }
        for disk in 0..file.disks.len() {
            let files = spec.backing(disk)?.into_iter().flatten();
            for (name, open) in backing_names(disk).into_iter().zip(files) {
                if let Some(opened) = LocalDisk::open_file(&open)? {
                    handed.add((name, opened));
                }
            }
        }
        let images = match &file.boot {
            _ if file.exported => None,
            Boot::Linux { kernel, initrd, .. } => match Images::open(kernel, initrd.as_deref()) {
                Ok(images) => Some(images),
                // An incoming VM needs these files only to reboot in place. Without them, a reboot restarts the VM.
                Err(_) if spec.is_incoming() => None,
                Err(error) => return Err(error.into()),
            },
            Boot::SelfCheck { .. } | Boot::Disk { .. } => None,
        };
        let witness = match (&file.boot, &file.witness) {
            (Boot::SelfCheck { .. }, Some(path)) => Some(Witness::open(path.clone())?),
            _ => None,
        };
        // QEMU opens its own accelerator, and an export runs no guest: neither needs /dev/kvm in this process.
        let accelerator = if qemu.is_some() || file.exported {
            Accelerator::UserMode
        } else {
            Accelerator::open()?
        };
        let may_come_late = file
            .incoming
            .as_ref()
            .is_some_and(|incoming| incoming.post_copy);
        let user_faults = (may_come_late && qemu.is_none())
            .then(UserFaults::open)
            .transpose();
        if let Err(error) = &user_faults {
            tracing::debug!(%error, "post-copy is unavailable");
        }
        Ok(Handles {
            accelerator,
            user_faults: user_faults.unwrap_or_default(),
            taps,
            qemu,
            local_disks,
            local_snapshots,
            handed,
            images,
            witness,
            memory_counts: File::open("/proc/self/statm").ok(),
            run_log: run_log::asked(control, file.vm_id, file.vcpus)?,
            rdma: None,
        })
    }
}
