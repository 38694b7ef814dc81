//! Loads the guest's kernel or program, and sets the vCPUs' initial state.
//!
//! ```text
//!  selfcheck  the embedded guest: 64-bit user mode with I/O privilege, identity-mapped
//!  linux      vmlinux by its PVH entry, or vmlinux and bzImage by the 64-bit boot protocol
//!  mptable    describes the CPUs and interrupts to Linux, because there is no ACPI
//!  start      initial registers
//! ```

pub mod linux;
pub mod mptable;
pub mod selfcheck;
pub mod start;

use std::path::PathBuf;

use crate::builtin::kvm::error::KvmError;

/// The global descriptor table for the initial segment registers.
pub(crate) const GDT_ADDRESS: u64 = 0x500;
/// Page tables: one PML4, one PDPT, then a directory for each GiB.
pub(crate) const PAGE_TABLES_ADDRESS: u64 = 0x1_0000;
/// Page tables end here at the latest.
pub(crate) const PAGE_TABLES_END: u64 = 0x9_0000;

#[derive(Debug, thiserror::Error)]
pub enum BootError {
    #[error("cannot read {what} {}: {source}", path.display())]
    File {
        what: &'static str,
        path: PathBuf,
        source: std::io::Error,
    },
    #[error("the kernel was not opened before the monitor was confined")]
    NotOpened,
    #[error("cannot load {}: {reason}; specify an ELF vmlinux or a bzImage for x86-64", path.display())]
    Kernel { path: PathBuf, reason: String },
    #[error("{what} does not fit into {memory_mib} MiB of guest memory: give the VM more memory")]
    NoRoom { what: &'static str, memory_mib: u64 },
    #[error("invalid kernel command line: {0}")]
    Cmdline(String),
    #[error(transparent)]
    Guest(#[from] crate::builtin::guest::GuestParamsError),
    /// The memory layout should make this impossible.
    #[error("cannot write the guest's boot data: {0}")]
    Memory(#[from] vm_memory::GuestMemoryError),
    #[error("this kernel requires KVM, and this host has no /dev/kvm")]
    NeedsKvm,
    #[error(transparent)]
    Kvm(#[from] KvmError),
}
