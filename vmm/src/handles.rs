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
use crate::disks::arriving_snapshots;
use crate::passed_files::PassedFiles;
use crate::qemu_process::{PreparedQemu, prepare, tap_mode};
use crate::run_log::{self, RunLog};
use crate::spec::ValidatedSpec;
use crate::tap::PluggedTap;

/// Everything of the host that a monitor needs and can open once only.
#[derive(Debug)]
pub struct Handles {
    /// KVM, or what is there in its place.
    pub accelerator: Accelerator,
    /// The taps, in the order of the machine's interfaces, plugged in.
    pub taps: Vec<PluggedTap>,
    /// The QEMU of a machine that boots from its disk.
    pub qemu: Option<PreparedQemu>,
    /// For each disk its file or device, where its volume is one of this host. Then the same for each snapshot file that comes along.
    pub local_disks: Vec<Option<LocalFile>>,
    /// And the files of its snapshots.
    pub local_snapshots: Vec<Vec<Option<LocalFile>>>,
    /// What `clusterd` hands over later.
    pub handed: PassedFiles,
    /// The kernel and the initramfs, of a machine that boots Linux here.
    pub images: Option<Images>,
    /// Where the self-checking guest's promises are written down.
    pub witness: Option<Witness>,
    /// The kernel's count of this process's memory.
    pub memory_counts: Option<File>,
    /// What has missing pages of an arriving machine waited for; none where it was not asked for, or the host does not allow it.
    pub user_faults: Option<UserFaults>,
    /// Where it is written down when the guest executed, if a test asks for it.
    pub run_log: Option<Arc<RunLog>>,
    /// The network cards by which memory can come and go, of a build with the feature `rdma`: opened last, see [`crate::confine::RdmaDevices`].
    pub rdma: Option<Devices>,
}

/// What Linux boots from.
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

/// The folder of the monitor that listens on `control`.
pub fn folder_of(control: &Path) -> &Path {
    let folder = control
        .parent()
        .filter(|folder| !folder.as_os_str().is_empty());
    folder.unwrap_or(Path::new("."))
}

impl Handles {
    /// Opens what `spec` names, and the files by which tests reach in, for a monitor that listens on `control`.
    ///
    /// # Errors
    /// See [`BuildError`].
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
        let taps = taps
            .map(|nic| PluggedTap::open_with(&nic.tap, &nic.bridge, nic.vlan, tap_mode(file, nic)));
        let mut taps: Vec<PluggedTap> = taps.collect::<Result<_, _>>()?;
        let qemu = prepare(spec, folder_of(control), &mut taps)?;
        let handed = PassedFiles::default();
        for image in spec.images() {
            if let Some(opened) = LocalDisk::open_file(&spec.image(image)?)? {
                handed.add((image.file.path.clone(), opened));
            }
        }
        let images = match &file.boot {
            _ if file.exported => None,
            Boot::Linux { kernel, initrd, .. } => match Images::open(kernel, initrd.as_deref()) {
                Ok(images) => Some(images),
                // It comes with its memory; without the files it cannot reboot in place, and is started anew instead.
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
        let accelerator = match qemu.is_some() || file.exported {
            true => Accelerator::UserMode,
            false => Accelerator::open()?,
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
