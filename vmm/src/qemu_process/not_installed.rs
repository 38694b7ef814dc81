//! The error for a host component that a QEMU guest needs, with the command that installs it.

use std::path::PathBuf;

/// The kernel's side of vsock devices.
pub(super) const VSOCK: &str = "/dev/vhost-vsock";

/// A missing host component.
#[derive(Debug, thiserror::Error)]
pub enum NotInstalled {
    #[error("{} is not installed on this node: apt-get install qemu-system-x86, or dnf install qemu-kvm", .0.display())]
    Qemu(PathBuf),
    #[error("swtpm is not installed on this node: apt-get install swtpm, or dnf install swtpm")]
    Swtpm,
    #[error(
        "the required UEFI firmware is not installed on this node: apt-get install ovmf, or dnf install edk2-ovmf"
    )]
    Uefi,
    #[error("cannot open {VSOCK} on this node: modprobe vhost_vsock")]
    Vsock,
}
