//! Saves and restores one vCPU's state, in the order that KVM requires: CPUID, mp_state, registers, segments, XSAVE, XCRs, debug
//! registers, LAPIC, MSRs, pending events.

use kvm_bindings::{
    CpuId, KVM_MAX_CPUID_ENTRIES, KVM_MP_STATE_HALTED, KVM_MP_STATE_UNINITIALIZED, Msrs,
    kvm_cpuid_entry2, kvm_debugregs, kvm_lapic_state, kvm_mp_state, kvm_msr_entry, kvm_regs,
    kvm_sregs, kvm_vcpu_events, kvm_xcrs, kvm_xsave,
};
use kvm_ioctls::{Kvm, VcpuFd};
use serde::{Deserialize, Serialize};

use super::error::{KvmError, kvm_error};
use super::feature_msrs;
use super::features;
use super::hex::{Hex, StateFormatError};

/// The time stamp counter's MSR.
const MSR_IA32_TSC: u32 = 0x10;

/// The accumulated adjustment of the counter.
const MSR_IA32_TSC_ADJUST: u32 = 0x3b;

/// The deadline timer's MSR: set after the counter that it is compared with.
const MSR_IA32_TSC_DEADLINE: u32 = 0x6e0;
/// An offset well beyond the one second within which KVM synchronizes TSC writes.
const FAR_NS: u64 = 4_000_000_000;

/// MSRs of one vCPU, at most; KVM's list has some 40 to 100.
const MSRS_MAX: usize = 1024;

/// MSRs that go with one KVM_GET_MSRS or KVM_SET_MSRS.
const MSRS_PER_CALL: usize = 128;

/// One leaf of CPUID.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Leaf {
    function: u32,
    index: u32,
    flags: u32,
    registers: [u32; 4],
}

/// A vCPU's saved state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CpuState {
    pub(crate) cpuid: Vec<Leaf>,
    pub(crate) mp_state: Hex,
    pub(crate) regs: Hex,
    pub(crate) sregs: Hex,
    pub(crate) xsave: Hex,
    pub(crate) xcrs: Hex,
    pub(crate) debugregs: Hex,
    pub(crate) lapic: Option<Hex>,
    /// Index and value.
    pub(crate) msrs: Vec<(u32, u64)>,
    pub(crate) events: Hex,
    pub(crate) tsc_khz: u32,
}

#[derive(Debug, thiserror::Error)]
pub enum RestoreCpuError {
    #[error(transparent)]
    Format(#[from] StateFormatError),
    #[error(transparent)]
    Kvm(#[from] KvmError),
    /// The guest would crash when it used one of these features.
    #[error(
        "this host's CPU lacks features that the guest was started with ({}): migrate the VM to a host that has them, or restart it here",
        .0.join(", ")
    )]
    Lacks(Vec<String>),
    #[error(
        "this host's KVM rejects the saved value {value:#x} of MSR {index:#x}: the CPUs differ"
    )]
    Msr { index: u32, value: u64 },
}

/// The host properties that [`save`] and [`restore`] need.
#[derive(Clone, Debug, Default)]
pub struct HostCpu {
    msrs: Vec<u32>,
    /// The feature MSRs, which KVM makes read-only once a vCPU has run.
    features: Vec<u32>,
    irqchip: bool,
}

impl HostCpu {
    /// Asks KVM once, for all vCPUs.
    pub fn new(kvm: &Kvm, irqchip: bool) -> Result<HostCpu, KvmError> {
        let list = kvm
            .get_msr_index_list()
            .map_err(kvm_error("the list of MSRs"))?;
        let features = kvm.get_msr_feature_index_list();
        let features = features.map_or_else(|_| Vec::new(), |list| list.as_slice().to_vec());
        Ok(HostCpu {
            msrs: list.as_slice().to_vec(),
            features,
            irqchip,
        })
    }
}

/// Interrupts are on.
const FLAG_INTERRUPTS: u64 = 1 << 9;

/// Whether a vCPU has halted with interrupts off, or never began: nothing the guest does can wake it.
pub fn is_halted_for_good(vcpu: &VcpuFd) -> bool {
    match vcpu.get_mp_state().map(|state| state.mp_state) {
        Ok(KVM_MP_STATE_HALTED) => vcpu
            .get_regs()
            .is_ok_and(|regs| regs.rflags & FLAG_INTERRUPTS == 0),
        Ok(KVM_MP_STATE_UNINITIALIZED) => true,
        _ => false,
    }
}

/// Reads a stopped vCPU, whose last exit is complete.
pub fn save(vcpu: &VcpuFd, host: &HostCpu) -> Result<CpuState, KvmError> {
    // KVM_GET_MP_STATE comes first, because it processes INIT and SIPI that are pending in the LAPIC.
    let mp_state = vcpu.get_mp_state().map_err(kvm_error("mp_state"))?;
    let cpuid = vcpu
        .get_cpuid2(KVM_MAX_CPUID_ENTRIES)
        .map_err(kvm_error("CPUID"))?;
    let lapic = if host.irqchip {
        Some(Hex::of(
            &vcpu.get_lapic().map_err(kvm_error("the LAPIC's state"))?,
        ))
    } else {
        None
    };
    Ok(CpuState {
        cpuid: cpuid.as_slice().iter().map(Leaf::from).collect(),
        mp_state: Hex::of(&mp_state),
        regs: Hex::of(&vcpu.get_regs().map_err(kvm_error("registers"))?),
        sregs: Hex::of(&vcpu.get_sregs().map_err(kvm_error("segment registers"))?),
        xsave: Hex::of(&vcpu.get_xsave().map_err(kvm_error("XSAVE"))?),
        xcrs: Hex::of(&vcpu.get_xcrs().map_err(kvm_error("XCRs"))?),
        debugregs: Hex::of(
            &vcpu
                .get_debug_regs()
                .map_err(kvm_error("debug registers"))?,
        ),
        lapic,
        msrs: read_msrs(vcpu, &host.msrs)?,
        events: Hex::of(
            &vcpu
                .get_vcpu_events()
                .map_err(kvm_error("pending events"))?,
        ),
        tsc_khz: vcpu.get_tsc_khz().unwrap_or(0),
    })
}

fn read_msrs(vcpu: &VcpuFd, indices: &[u32]) -> Result<Vec<(u32, u64)>, KvmError> {
    let mut values = Vec::with_capacity(indices.len());
    let mut rest = indices;
    while !rest.is_empty() {
        let batch = &rest[..rest.len().min(MSRS_PER_CALL)];
        let entries: Vec<_> = batch
            .iter()
            .map(|&index| kvm_msr_entry {
                index,
                ..Default::default()
            })
            .collect();
        let mut msrs = Msrs::from_entries(&entries)
            .map_err(|_| kvm_error("MSRs")(kvm_ioctls::Error::new(libc::E2BIG)))?;
        let read = vcpu.get_msrs(&mut msrs).map_err(kvm_error("MSRs"))?;
        values.extend(
            msrs.as_slice()[..read]
                .iter()
                .map(|entry| (entry.index, entry.data)),
        );
        // KVM stops at a listed MSR that it cannot read on this CPU. That MSR has no state, so skip it.
        rest = &rest[(read + usize::from(read < batch.len()))..];
    }
    Ok(values)
}

/// Restores the state from [`save`] on a vCPU that never ran, and advances its TSC by `elapsed_ns`.
pub fn restore(
    vcpu: &VcpuFd,
    state: &CpuState,
    elapsed_ns: u64,
    host: &HostCpu,
) -> Result<(), RestoreCpuError> {
    let leaves: Vec<kvm_cpuid_entry2> = state.cpuid.iter().map(Leaf::entry).collect();
    let cpuid = CpuId::from_entries(&leaves).map_err(|_| StateFormatError { part: "cpuid" })?;
    // The new vCPU has the features that this host offers.
    let here = vcpu
        .get_cpuid2(KVM_MAX_CPUID_ENTRIES)
        .map_err(kvm_error("CPUID"))?;
    let lacks = features::of(&leaves).missing_on(&features::of(here.as_slice()));
    if !lacks.is_empty() {
        return Err(RestoreCpuError::Lacks(lacks));
    }
    vcpu.set_cpuid2(&cpuid).map_err(kvm_error("CPUID"))?;
    let here_khz = vcpu.get_tsc_khz().unwrap_or(0);
    if state.tsc_khz != 0 && here_khz != 0 && here_khz != state.tsc_khz {
        // Refused where the processor cannot scale; the guest then takes its time from kvmclock.
        if let Err(error) = vcpu.set_tsc_khz(state.tsc_khz) {
            tracing::warn!(%error, from = state.tsc_khz, to = here_khz, "the guest's TSC frequency changes");
        }
    }
    put_registers(vcpu, state, host)?;
    let msrs = state.msrs.iter().map(|&(index, value)| match index {
        MSR_IA32_TSC => (index, value.wrapping_add(ticks(elapsed_ns, state.tsc_khz))),
        _ => (index, value),
    });
    write_msrs(
        vcpu,
        msrs.filter(|&(index, _)| !feature_msrs::is_hidden(index, &leaves)),
    )?;
    put_events(vcpu, state)
}

/// Makes KVM apply the next TSC write of [`restore`] exactly. Call this for the first vCPU; the others then synchronize
/// with it.
///
/// KVM treats a write within one second of its expected value as a request to synchronize, and ignores the value
/// (`kvm_synchronize_tsc` in arch/x86/kvm/x86.c, before Linux 6.8). The clock of a very young guest would go back.
/// Writing a distant value first moves KVM's expectation away.
pub fn expect_any_counter(vcpu: &VcpuFd, state: &CpuState) -> Result<(), RestoreCpuError> {
    let counter = state.msrs.iter().find(|(index, _)| *index == MSR_IA32_TSC);
    let far =
        counter.map(|&(index, value)| (index, value.wrapping_add(ticks(FAR_NS, state.tsc_khz))));
    write_msrs(vcpu, far.into_iter())
}

/// Resets a paused vCPU to `fresh`, saved before it first ran. CPUID is unchanged, and the TSC keeps running.
pub fn reset(vcpu: &VcpuFd, fresh: &CpuState, host: &HostCpu) -> Result<(), RestoreCpuError> {
    put_registers(vcpu, fresh, host)?;
    let stays = |index| {
        matches!(index, MSR_IA32_TSC | MSR_IA32_TSC_ADJUST) || host.features.contains(&index)
    };
    let msrs = fresh.msrs.iter().copied();
    write_msrs(vcpu, msrs.filter(|&(index, _)| !stays(index)))?;
    put_events(vcpu, fresh)
}

fn put_registers(vcpu: &VcpuFd, state: &CpuState, host: &HostCpu) -> Result<(), RestoreCpuError> {
    vcpu.set_mp_state(state.mp_state.pod::<kvm_mp_state>("mp_state")?)
        .map_err(kvm_error("mp_state"))?;
    vcpu.set_regs(&state.regs.pod::<kvm_regs>("regs")?)
        .map_err(kvm_error("registers"))?;
    vcpu.set_sregs(&state.sregs.pod::<kvm_sregs>("sregs")?)
        .map_err(kvm_error("segment registers"))?;
    let xsave = state.xsave.pod::<kvm_xsave>("xsave")?;
    // SAFETY: the kernel reads as much as the guest's XSAVE area needs. That is one page, the
    // structure's size, unless AMX was enabled by `arch_prctl`, which this process never does.
    unsafe { vcpu.set_xsave(&xsave) }.map_err(kvm_error("XSAVE"))?;
    vcpu.set_xcrs(&state.xcrs.pod::<kvm_xcrs>("xcrs")?)
        .map_err(kvm_error("XCRs"))?;
    vcpu.set_debug_regs(&state.debugregs.pod::<kvm_debugregs>("debugregs")?)
        .map_err(kvm_error("debug registers"))?;
    match (&state.lapic, host.irqchip) {
        (Some(lapic), true) => {
            vcpu.set_lapic(&lapic.pod::<kvm_lapic_state>("lapic")?)
                .map_err(kvm_error("the LAPIC's state"))?;
        }
        (None, false) => {}
        _ => return Err(StateFormatError { part: "lapic" }.into()),
    }
    Ok(())
}

fn put_events(vcpu: &VcpuFd, state: &CpuState) -> Result<(), RestoreCpuError> {
    vcpu.set_vcpu_events(&state.events.pod::<kvm_vcpu_events>("events")?)
        .map_err(kvm_error("pending events"))?;
    Ok(())
}

fn write_msrs(
    vcpu: &VcpuFd,
    msrs: impl Iterator<Item = (u32, u64)>,
) -> Result<(), RestoreCpuError> {
    let mut entries: Vec<kvm_msr_entry> = msrs
        .take(MSRS_MAX + 1)
        .map(|(index, data)| kvm_msr_entry {
            index,
            data,
            ..Default::default()
        })
        .collect();
    if entries.len() > MSRS_MAX {
        return Err(StateFormatError { part: "msrs" }.into());
    }
    entries.sort_by_key(|entry| entry.index == MSR_IA32_TSC_DEADLINE);
    let mut rest = &entries[..];
    while let Some(first) = rest.first() {
        let batch = &rest[..rest.len().min(MSRS_PER_CALL)];
        let msrs = Msrs::from_entries(batch).map_err(|_| StateFormatError { part: "msrs" })?;
        let written = vcpu.set_msrs(&msrs).map_err(kvm_error("MSRs"))?;
        rest = &rest[written..];
        if written == batch.len() {
            continue;
        }
        // An MSR that refuses zero is unsupported, and is zero anyway.
        let refused = rest.first().unwrap_or(first);
        if refused.data != 0 {
            return Err(RestoreCpuError::Msr {
                index: refused.index,
                value: refused.data,
            });
        }
        rest = &rest[1..];
    }
    Ok(())
}

fn ticks(elapsed_ns: u64, khz: u32) -> u64 {
    (u128::from(elapsed_ns) * u128::from(khz) / 1_000_000) as u64
}

impl From<&kvm_cpuid_entry2> for Leaf {
    fn from(entry: &kvm_cpuid_entry2) -> Leaf {
        Leaf {
            function: entry.function,
            index: entry.index,
            flags: entry.flags,
            registers: [entry.eax, entry.ebx, entry.ecx, entry.edx],
        }
    }
}

impl Leaf {
    fn entry(&self) -> kvm_cpuid_entry2 {
        let [eax, ebx, ecx, edx] = self.registers;
        kvm_cpuid_entry2 {
            function: self.function,
            index: self.index,
            flags: self.flags,
            eax,
            ebx,
            ecx,
            edx,
            ..Default::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_counter_advances_by_the_elapsed_time() {
        assert_eq!(ticks(1_000_000, 2_500_000), 2_500_000);
        assert_eq!(ticks(3_600_000_000_000, 3_000_000), 10_800_000_000_000);
    }
}
