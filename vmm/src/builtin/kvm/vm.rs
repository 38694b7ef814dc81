//! The VM in KVM: irqchip, timer, memory slots, interrupt lines, notifications, clock.

use std::io;
use std::sync::Arc;

use cluster_model::scheduling::cpu::CpuFeatures;
use kvm_bindings::{
    KVM_CAP_MANUAL_DIRTY_LOG_PROTECT2, KVM_CLOCK_REALTIME, KVM_DIRTY_LOG_INITIALLY_SET,
    KVM_DIRTY_LOG_MANUAL_PROTECT_ENABLE, KVM_IRQCHIP_IOAPIC, KVM_IRQCHIP_PIC_MASTER,
    KVM_IRQCHIP_PIC_SLAVE, KVM_MEM_LOG_DIRTY_PAGES, KVM_PIT_SPEAKER_DUMMY, KVMIO,
    kvm_clear_dirty_log, kvm_clear_dirty_log__bindgen_ty_1, kvm_clock_data, kvm_enable_cap,
    kvm_irqchip, kvm_pit_config, kvm_pit_state2, kvm_userspace_memory_region,
};
use kvm_ioctls::{IoEventAddress, Kvm, VcpuFd, VmFd};
use serde::{Deserialize, Serialize};
use vm_memory::{Address, GuestMemoryBackend, GuestMemoryRegion};
use vmm_sys_util::eventfd::EventFd;
use vmm_sys_util::ioctl::ioctl_with_ref;
use vmm_sys_util::ioctl_iowr_nr;

use super::cpu::HostCpu;
use super::error::{KvmError, kvm_error};
use super::feature_msrs;
use super::hex::{Hex, StateFormatError};
use super::{cpuid, lapic, pod};
use crate::builtin::devices::{GuestMemory, InterruptController, NotifyRegistry};

mod numbers {
    //! Requests that kvm-ioctls does not offer.
    #![allow(missing_docs)]
    use super::*;
    ioctl_iowr_nr!(KVM_CLEAR_DIRTY_LOG, KVMIO, 0xc0, kvm_clear_dirty_log);
}
use numbers::KVM_CLEAR_DIRTY_LOG;

/// Three pages that Intel's VMX needs, out of the way of RAM and devices.
const TSS_ADDRESS: usize = 0xfffb_d000;
/// Another page that VMX needs.
const IDENTITY_MAP_ADDRESS: u64 = 0xfffb_c000;

/// The VM and the memory it maps.
#[derive(Debug)]
pub struct Vm {
    kvm: Kvm,
    fd: Arc<VmFd>,
    memory: GuestMemory,
    irqchip: bool,
    pit: bool,
    manual_dirty_log: bool,
}

/// Opens KVM.
pub fn open() -> Result<Kvm, KvmError> {
    Kvm::new().map_err(kvm_error(
        "access (check that /dev/kvm exists and that this user can open it)",
    ))
}

impl Vm {
    /// Creates a VM with `memory` as its RAM, and an irqchip and PIT if KVM has them.
    pub fn new(kvm: Kvm, memory: GuestMemory) -> Result<Vm, KvmError> {
        let fd = kvm.create_vm().map_err(kvm_error("a VM"))?;
        fd.set_identity_map_address(IDENTITY_MAP_ADDRESS)
            .map_err(kvm_error("the identity map's address"))?;
        fd.set_tss_address(TSS_ADDRESS)
            .map_err(kvm_error("the TSS's address"))?;
        let irqchip = fd.create_irq_chip();
        if let Err(error) = irqchip {
            tracing::warn!(%error, "this KVM has no irqchip: guests that need interrupts will not work");
        }
        let pit_config = kvm_pit_config {
            flags: KVM_PIT_SPEAKER_DUMMY,
            ..Default::default()
        };
        let pit = irqchip.is_ok() && fd.create_pit2(pit_config).is_ok();
        let manual = kvm_enable_cap {
            cap: KVM_CAP_MANUAL_DIRTY_LOG_PROTECT2,
            args: [
                u64::from(KVM_DIRTY_LOG_MANUAL_PROTECT_ENABLE | KVM_DIRTY_LOG_INITIALLY_SET),
                0,
                0,
                0,
            ],
            ..Default::default()
        };
        let manual_dirty_log = fd.enable_cap(&manual).is_ok();
        let vm = Vm {
            kvm,
            fd: Arc::new(fd),
            memory,
            irqchip: irqchip.is_ok(),
            pit,
            manual_dirty_log,
        };
        vm.set_slots(0)?;
        Ok(vm)
    }

    /// Returns the host properties needed to save and restore vCPUs.
    pub fn host_cpu(&self) -> Result<HostCpu, KvmError> {
        HostCpu::new(&self.kvm, self.irqchip)
    }

    pub fn memory(&self) -> &GuestMemory {
        &self.memory
    }

    /// Creates vCPU `index` of `count` with at most the `allowed` features.
    pub fn create_vcpu(
        &self,
        index: u32,
        count: u32,
        allowed: &CpuFeatures,
    ) -> Result<VcpuFd, KvmError> {
        let vcpu = self.fd.create_vcpu(u64::from(index));
        let vcpu = vcpu.map_err(kvm_error("a vCPU"))?;
        let leaves =
            cpuid::for_vcpu(&self.kvm, index, count, allowed).map_err(kvm_error("CPUID"))?;
        vcpu.set_cpuid2(&leaves).map_err(kvm_error("CPUID"))?;
        feature_msrs::set_baseline(&vcpu, leaves.as_slice(), allowed)
            .map_err(kvm_error("ARCH_CAPABILITIES"))?;
        if self.irqchip {
            lapic::wire(&vcpu)?;
        }
        Ok(vcpu)
    }

    /// Begins or ends dirty logging. When it begins every page counts as dirty.
    pub fn log_dirty_pages(&self, on: bool) -> Result<(), KvmError> {
        self.set_slots(if on { KVM_MEM_LOG_DIRTY_PAGES } else { 0 })
    }

    /// Returns the bitmap of pages that the guest wrote in a slot of size `bytes`.
    pub fn dirty_pages(&self, slot: u32, bytes: u64) -> Result<Vec<u64>, KvmError> {
        let words = self.fd.get_dirty_log(slot, bytes as usize);
        words.map_err(kvm_error("the dirty log"))
    }

    /// Clears the dirty pages that are set in `bits`, which covers `pages` pages from `first_page`.
    pub fn clear_dirty_pages(
        &self,
        slot: u32,
        first_page: u64,
        pages: u64,
        bits: &[u64],
    ) -> Result<(), KvmError> {
        if !self.manual_dirty_log {
            // Fetching has already cleared the log, and the caller keeps the result.
            return Ok(());
        }
        let request = kvm_clear_dirty_log {
            slot,
            num_pages: pages.min(bits.len() as u64 * 64) as u32,
            first_page,
            __bindgen_anon_1: kvm_clear_dirty_log__bindgen_ty_1 {
                dirty_bitmap: bits.as_ptr() as *mut _,
            },
        };
        // SAFETY: the descriptor is a VM's; the kernel reads `num_pages` bits, which `bits` holds.
        let answer = unsafe { ioctl_with_ref(self.fd.as_ref(), KVM_CLEAR_DIRTY_LOG(), &request) };
        if answer == 0 {
            Ok(())
        } else {
            Err(kvm_error("to clear the dirty log")(
                kvm_ioctls::Error::last(),
            ))
        }
    }

    fn set_slots(&self, flags: u32) -> Result<(), KvmError> {
        for (slot, region) in self.memory.iter().enumerate() {
            let slot = kvm_userspace_memory_region {
                slot: slot as u32,
                flags,
                guest_phys_addr: region.start_addr().raw_value(),
                memory_size: region.len(),
                userspace_addr: region.as_ptr() as u64,
            };
            // SAFETY: the range is a whole mapping that `self.memory` keeps mapped as long as the VM
            // lives; its contents are only ever reached through volatile accesses.
            unsafe { self.fd.set_user_memory_region(slot) }.map_err(kvm_error("a memory slot"))?;
        }
        Ok(())
    }

    /// Interrupt lines.
    pub fn interrupts(&self) -> Arc<dyn InterruptController> {
        Arc::new(Lines {
            fd: self.fd.clone(),
            irqchip: self.irqchip,
        })
    }

    /// ioeventfds.
    pub fn notifications(&self) -> Arc<dyn NotifyRegistry> {
        Arc::new(Notifications(self.fd.clone()))
    }

    /// The guest's clock as KVM counts it (kvmclock), nanoseconds.
    pub fn clock_ns(&self) -> Result<u64, KvmError> {
        Ok(self.fd.get_clock().map_err(kvm_error("the clock"))?.clock)
    }

    /// Saves the irqchip, PIT and clock. The vCPUs must be paused.
    pub fn save(&self) -> Result<VmState, KvmError> {
        let mut state = VmState::default();
        if self.irqchip {
            for chip_id in CHIPS {
                let mut chip = kvm_irqchip {
                    chip_id,
                    ..Default::default()
                };
                self.fd
                    .get_irqchip(&mut chip)
                    .map_err(kvm_error("the irqchip's state"))?;
                state.irqchips.push(Hex(pod::to_bytes(&chip)));
            }
        }
        if self.pit {
            let pit = self.fd.get_pit2().map_err(kvm_error("the PIT's state"))?;
            state.pit = Some(Hex(pod::to_bytes(&pit)));
        }
        state.clock_ns = self.clock_ns()?;
        Ok(state)
    }

    /// Restores the state from [`Vm::save`], and advances the clock by `elapsed_ns`.
    pub fn restore(&self, state: &VmState, elapsed_ns: u64) -> Result<(), RestoreVmError> {
        self.put_chips(state)?;
        // The elapsed time is added here and not by KVM (KVM_CLOCK_REALTIME), which older hosts lack.
        debug_assert_ne!(KVM_CLOCK_REALTIME, 0);
        let clock = kvm_clock_data {
            clock: state.clock_ns.saturating_add(elapsed_ns),
            ..Default::default()
        };
        self.fd.set_clock(&clock).map_err(kvm_error("the clock"))?;
        Ok(())
    }

    /// Restores the irqchip and PIT to `fresh`, and leaves the clock running.
    pub fn reset(&self, fresh: &VmState) -> Result<(), RestoreVmError> {
        self.put_chips(fresh)
    }

    fn put_chips(&self, state: &VmState) -> Result<(), RestoreVmError> {
        let wanted_chips = if self.irqchip { CHIPS.len() } else { 0 };
        if state.irqchips.len() != wanted_chips || state.pit.is_some() != self.pit {
            return Err(RestoreVmError::OtherPlatform {
                saved: state.irqchips.len() + usize::from(state.pit.is_some()),
                here: wanted_chips + usize::from(self.pit),
            });
        }
        for (chip_id, bytes) in CHIPS.into_iter().zip(&state.irqchips) {
            let chip: kvm_irqchip = bytes.pod("irqchip")?;
            if chip.chip_id != chip_id {
                return Err(StateFormatError { part: "irqchip" }.into());
            }
            self.fd
                .set_irqchip(&chip)
                .map_err(kvm_error("the irqchip's state"))?;
        }
        if let Some(bytes) = &state.pit {
            let pit: kvm_pit_state2 = bytes.pod("pit")?;
            self.fd
                .set_pit2(&pit)
                .map_err(kvm_error("the PIT's state"))?;
        }
        Ok(())
    }
}

/// PIC, PIC, IOAPIC.
const CHIPS: [u32; 3] = [
    KVM_IRQCHIP_PIC_MASTER,
    KVM_IRQCHIP_PIC_SLAVE,
    KVM_IRQCHIP_IOAPIC,
];

/// The saved state of the in-kernel chips and clock.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct VmState {
    irqchips: Vec<Hex>,
    pit: Option<Hex>,
    clock_ns: u64,
}

impl VmState {
    /// Checks that the state has no in-kernel chips.
    pub(crate) fn without_chips(&self) -> Result<(), RestoreVmError> {
        match self.irqchips.len() + usize::from(self.pit.is_some()) {
            0 => Ok(()),
            saved => Err(RestoreVmError::OtherPlatform { saved, here: 0 }),
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum RestoreVmError {
    #[error(
        "the VM was saved with {saved} in-kernel interrupt and timer chips; this KVM has {here}"
    )]
    OtherPlatform { saved: usize, here: usize },
    #[error(transparent)]
    Format(#[from] StateFormatError),
    #[error(transparent)]
    Kvm(#[from] KvmError),
}

struct Lines {
    fd: Arc<VmFd>,
    irqchip: bool,
}

impl InterruptController for Lines {
    fn set_line(&self, irq: u32, high: bool) {
        if !self.irqchip {
            return;
        }
        if let Err(error) = self.fd.set_irq_line(irq, high) {
            tracing::error!(irq, %error, "KVM refused an interrupt");
        }
    }
}

struct Notifications(Arc<VmFd>);

impl NotifyRegistry for Notifications {
    fn register_mmio(&self, address: u64, value: u32) -> io::Result<EventFd> {
        let event = EventFd::new(libc::EFD_NONBLOCK | libc::EFD_CLOEXEC)?;
        self.0
            .register_ioevent(&event, &IoEventAddress::Mmio(address), value)?;
        Ok(event)
    }
}
