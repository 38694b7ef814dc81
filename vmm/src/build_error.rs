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

#[derive(Debug, thiserror::Error)]
pub enum BuildError {
    #[error(transparent)]
    Disk(#[from] OpenError),
    #[error(
        "disk {index} has {found} bytes, expected {expected}: it was resized after the state that the cluster was \
         recovered from, or the file was replaced; below level 3, adopt a larger size with `clusterctl cluster upgrade finalize`"
    )]
    DiskSize {
        index: usize,
        found: u64,
        expected: u64,
    },
    #[error("cannot migrate disk {number}: the VM has no such disk")]
    NoSuchDisk { number: usize },
    #[error("cannot open a second handle for a disk that is being migrated: {0}")]
    DiskHandle(#[source] std::io::Error),
    #[error(transparent)]
    Assemble(#[from] AssembleError),
    /// QEMU could not be started.
    #[error(transparent)]
    Qemu(#[from] StartError),
    /// QEMU started, but the VM could not be set up.
    #[error("{0}")]
    Pc(migration_core::HostError),
    #[error(transparent)]
    Image(#[from] SpecError),
    #[error(transparent)]
    Tap(#[from] TapError),
    #[error(transparent)]
    Kvm(#[from] KvmError),
    #[error(transparent)]
    Boot(#[from] BootError),
    #[error(transparent)]
    Witness(#[from] WitnessError),
    #[error(transparent)]
    RunLog(#[from] RunLogError),
    /// The TLS identity for migration channels could not be created.
    #[error(transparent)]
    Identity(#[from] IdentityError),
}
