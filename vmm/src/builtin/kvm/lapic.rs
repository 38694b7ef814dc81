//! Initializes a vCPU's local APIC as firmware would.

use kvm_bindings::kvm_lapic_state;
use kvm_ioctls::VcpuFd;

use super::error::{KvmError, kvm_error};

/// LINT0 takes the PIC's interrupts and LINT1 the NMI, as firmware leaves them.
pub(super) fn wire(vcpu: &VcpuFd) -> Result<(), KvmError> {
    const LVT_LINT0: usize = 0x350;
    const LVT_LINT1: usize = 0x360;
    const MODE_NMI: u32 = 4;
    const MODE_EXTINT: u32 = 7;
    let mut lapic = vcpu.get_lapic().map_err(kvm_error("the LAPIC's state"))?;
    for (register, mode) in [(LVT_LINT0, MODE_EXTINT), (LVT_LINT1, MODE_NMI)] {
        set_delivery_mode(&mut lapic, register, mode);
    }
    vcpu.set_lapic(&lapic)
        .map_err(kvm_error("the LAPIC's state"))?;
    Ok(())
}

fn set_delivery_mode(lapic: &mut kvm_lapic_state, register: usize, mode: u32) {
    let mut bytes = [0; 4];
    for (byte, value) in bytes.iter_mut().zip(&lapic.regs[register..]) {
        *byte = *value as u8;
    }
    let value = u32::from_le_bytes(bytes) & !0x700 | mode << 8;
    for (place, byte) in lapic.regs[register..].iter_mut().zip(value.to_le_bytes()) {
        *place = byte as _;
    }
}
