//! The choice of QEMU accelerator on this host.

use std::path::Path;

use serde::Deserialize;

use crate::base::shortage::has_kvm;

/// The setting `qemu-accel`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Accel {
    /// Use KVM if hardware virtualization is available, otherwise TCG.
    #[default]
    Auto,
    /// Use hardware virtualization.
    Kvm,
    /// Emulate the CPU in software.
    Tcg,
}

impl Accel {
    /// Resolves the setting to QEMU's name for the accelerator on this host.
    pub fn here(self) -> &'static str {
        // PVM, a software KVM, runs neither UEFI nor distribution kernels.
        let in_software = || Path::new("/sys/module/kvm_pvm").exists();
        match self {
            Accel::Kvm => "kvm",
            Accel::Auto if has_kvm() && !in_software() => "kvm",
            Accel::Auto | Accel::Tcg => "tcg",
        }
    }
}
