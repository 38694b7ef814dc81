//! The error for a VM or monitor that cannot be built.

use migration_core::tls::IdentityError;
use storage_disk::disk::OpenError;

use crate::builtin::boot::BootError;
use crate::builtin::devices::selfcheck::witness::WitnessError;
use crate::builtin::kvm::error::KvmError;
use crate::builtin::machine::AssembleError;
use crate::qemu_process::StartError;
use crate::run_log::RunLogError;
use crate::spec::SpecError;
use crate::tap::TapError;

/// Why a machine could not be built from its file.
#[derive(Debug, thiserror::Error)]
pub enum BuildError {
    /// A disk cannot be opened.
    #[error(transparent)]
    Disk(#[from] OpenError),
    /// A disk is not the one that the log has.
    #[error(
        "disk {index} has {found} bytes, expected {expected}: it was resized after the state that the cluster was \
         recovered from, or the file was replaced; below level 3, adopt a larger size with `clusterctl cluster upgrade finalize`"
    )]
    DiskSize {
        /// Which.
        index: usize,
        /// What it has.
        found: u64,
        /// What the log says.
        expected: u64,
    },
    /// It is told of a disk that it has not.
    #[error("cannot migrate disk {number}: the VM has no such disk")]
    NoSuchDisk {
        /// Which.
        number: usize,
    },
    /// There are no descriptors left.
    #[error("cannot open a second handle for a disk that is being migrated: {0}")]
    DiskHandle(#[source] std::io::Error),
    /// The hardware.
    #[error(transparent)]
    Assemble(#[from] AssembleError),
    /// There is no QEMU.
    #[error(transparent)]
    Qemu(#[from] StartError),
    /// QEMU does not become the machine.
    #[error("{0}")]
    Pc(migration_core::HostError),
    /// An image is not named as one can be.
    #[error(transparent)]
    Image(#[from] SpecError),
    /// A tap cannot be had.
    #[error(transparent)]
    Tap(#[from] TapError),
    /// KVM cannot be opened.
    #[error(transparent)]
    Kvm(#[from] KvmError),
    /// What it should boot cannot be opened.
    #[error(transparent)]
    Boot(#[from] BootError),
    /// The witness cannot be kept.
    #[error(transparent)]
    Witness(#[from] WitnessError),
    /// What a test wants to know cannot be written down.
    #[error(transparent)]
    RunLog(#[from] RunLogError),
    /// It would have nobody to be on its memory channels.
    #[error(transparent)]
    Identity(#[from] IdentityError),
}
