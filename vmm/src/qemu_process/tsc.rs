//! Finds out whether KVM can give a vCPU another TSC rate than the host's.

use std::sync::OnceLock;

use kvm_ioctls::{Cap, Kvm};

static SCALES: OnceLock<bool> = OnceLock::new();

/// Queries KVM. This must precede the monitor's confinement, which hides /dev/kvm.
pub(super) fn probe_scaling() {
    SCALES.get_or_init(|| Kvm::new().is_ok_and(|kvm| kvm.check_extension(Cap::TscControl)));
}

/// Whether [`probe_scaling`] has found TSC scaling.
pub(crate) fn has_tsc_scaling() -> bool {
    SCALES.get() == Some(&true)
}
