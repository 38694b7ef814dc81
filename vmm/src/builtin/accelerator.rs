//! Selects what executes the guest: KVM, or this process itself for testing on hosts without KVM ([`crate::builtin::usermode`]).

use std::io;
use std::sync::Arc;

use cluster_model::scheduling::cpu::CpuFeatures;
use kvm_ioctls::{Kvm, VcpuFd};

use crate::builtin::boot::BootError;
use crate::builtin::boot::start::{self, Start};
use crate::builtin::devices::{GuestMemory, InterruptController, NotifyRegistry};
use crate::builtin::exit::Exit;
use crate::builtin::kvm::cpu::{self, CpuState, HostCpu, RestoreCpuError};
use crate::builtin::kvm::error::{KvmError, kvm_error};
use crate::builtin::kvm::kick::{self, Target};
use crate::builtin::kvm::vm::{RestoreVmError, VmState};
use crate::builtin::kvm::{cpuid, exits, vm};
use crate::builtin::memory::Backing;
use crate::builtin::usermode;

/// The means of executing a guest, opened before the monitor is confined.
#[derive(Debug)]
pub enum Accelerator {
    Kvm(Kvm),
    /// The guest runs in user mode, or this process executes no guest.
    UserMode,
}

#[derive(Debug, thiserror::Error)]
pub enum MakeVmError {
    #[error(transparent)]
    Kvm(#[from] KvmError),
    #[error("cannot map the guest's memory for user mode: {0}")]
    Map(#[from] io::Error),
}

/// A VM's memory, interrupts and clock.
#[derive(Debug)]
pub enum Vm {
    Kvm(vm::Vm),
    UserMode(usermode::Vm),
}

/// A virtual CPU.
#[derive(Debug)]
pub enum Vcpu {
    Kvm(VcpuFd),
    /// A thread of this process.
    UserMode(usermode::Vcpu),
}

/// Lets other threads kick this thread out of the guest while it runs a vCPU.
#[derive(Debug)]
pub enum Registration {
    Kvm(kick::Registration),
    UserMode(usermode::Registration),
}

impl Accelerator {
    /// Opens KVM, unless guests are to run without it (`BATON_USER_MODE`).
    pub fn open() -> Result<Accelerator, KvmError> {
        if host_util::guests::in_user_mode() {
            return Ok(Accelerator::UserMode);
        }
        Ok(Accelerator::Kvm(vm::open()?))
    }

    /// Returns the CPU features that this host can offer; unknown in user mode.
    pub fn cpu_features(&self) -> Result<CpuFeatures, KvmError> {
        match self {
            Accelerator::Kvm(kvm) => cpuid::features(kvm).map_err(kvm_error("CPUID")),
            Accelerator::UserMode => Ok(CpuFeatures::default()),
        }
    }

    /// Returns the kind of guest memory that this accelerator needs.
    pub fn backing(&self) -> Backing {
        match self {
            Accelerator::Kvm(_) => Backing::Own,
            // The guest uses a second mapping.
            Accelerator::UserMode => Backing::Shared,
        }
    }

    /// Creates a VM with `memory`.
    pub fn make_vm(self, memory: GuestMemory) -> Result<Vm, MakeVmError> {
        Ok(match self {
            Accelerator::Kvm(kvm) => Vm::Kvm(vm::Vm::new(kvm, memory)?),
            Accelerator::UserMode => {
                tracing::warn!("the guest runs in user mode and is not isolated from the monitor");
                Vm::UserMode(usermode::Vm::new(memory)?)
            }
        })
    }
}

impl Vm {
    pub fn memory(&self) -> &GuestMemory {
        match self {
            Vm::Kvm(vm) => vm.memory(),
            Vm::UserMode(vm) => vm.memory(),
        }
    }

    /// Returns the host properties needed to save and restore vCPUs.
    pub fn host_cpu(&self) -> Result<HostCpu, KvmError> {
        match self {
            Vm::Kvm(vm) => vm.host_cpu(),
            Vm::UserMode(_) => Ok(HostCpu::default()),
        }
    }

    /// Creates vCPU `index` of `count` with at most the `allowed` features. In user mode, the guest sees the host's
    /// features.
    pub fn create_vcpu(
        &self,
        index: u32,
        count: u32,
        allowed: &CpuFeatures,
    ) -> Result<Vcpu, KvmError> {
        Ok(match self {
            Vm::Kvm(vm) => Vcpu::Kvm(vm.create_vcpu(index, count, allowed)?),
            Vm::UserMode(vm) => Vcpu::UserMode(vm.create_vcpu()),
        })
    }

    /// Begins or ends dirty logging.
    pub fn log_dirty_pages(&self, on: bool) -> Result<(), KvmError> {
        match self {
            Vm::Kvm(vm) => vm.log_dirty_pages(on),
            Vm::UserMode(vm) => {
                vm.views().log(on);
                Ok(())
            }
        }
    }

    /// Returns the bitmap of pages that the guest wrote in a slot of size `bytes`.
    pub fn dirty_pages(&self, slot: u32, bytes: u64) -> Result<Vec<u64>, KvmError> {
        match self {
            Vm::Kvm(vm) => vm.dirty_pages(slot, bytes),
            Vm::UserMode(vm) => Ok(vm.views().dirty_pages(slot)),
        }
    }

    /// Clears the dirty pages that are set in `bits`, which covers `pages` pages from `first_page`.
    pub fn clear_dirty_pages(
        &self,
        slot: u32,
        first_page: u64,
        pages: u64,
        bits: &[u64],
    ) -> Result<(), KvmError> {
        match self {
            Vm::Kvm(vm) => vm.clear_dirty_pages(slot, first_page, pages, bits),
            Vm::UserMode(vm) => {
                vm.views().clear(slot, first_page, pages, bits);
                Ok(())
            }
        }
    }

    /// Interrupt lines.
    pub fn interrupts(&self) -> Arc<dyn InterruptController> {
        match self {
            Vm::Kvm(vm) => vm.interrupts(),
            Vm::UserMode(_) => Arc::new(usermode::NoInterrupts),
        }
    }

    /// Notifications that take no exit.
    pub fn notifications(&self) -> Arc<dyn NotifyRegistry> {
        match self {
            Vm::Kvm(vm) => vm.notifications(),
            Vm::UserMode(_) => Arc::new(usermode::NoNotifications),
        }
    }

    /// The guest's clock as KVM counts it (kvmclock), nanoseconds; 0 without KVM.
    pub fn clock_ns(&self) -> Result<u64, KvmError> {
        match self {
            Vm::Kvm(vm) => vm.clock_ns(),
            Vm::UserMode(_) => Ok(0),
        }
    }

    /// Saves the interrupt and timer chips and the clock. The vCPUs must be paused.
    pub fn save(&self) -> Result<VmState, KvmError> {
        match self {
            Vm::Kvm(vm) => vm.save(),
            Vm::UserMode(_) => Ok(VmState::default()),
        }
    }

    /// Restores the state from [`Vm::save`], and advances the clock by `elapsed_ns`.
    pub fn restore(&self, state: &VmState, elapsed_ns: u64) -> Result<(), RestoreVmError> {
        match self {
            Vm::Kvm(vm) => vm.restore(state, elapsed_ns),
            Vm::UserMode(_) => state.without_chips(),
        }
    }

    /// Restores the chips to `fresh`, and leaves the clock running.
    pub fn reset(&self, fresh: &VmState) -> Result<(), RestoreVmError> {
        match self {
            Vm::Kvm(vm) => vm.reset(fresh),
            Vm::UserMode(_) => Ok(()),
        }
    }
}

impl Vcpu {
    /// Registers the calling thread as the one that runs this vCPU.
    pub fn register(&mut self) -> io::Result<Registration> {
        Ok(match self {
            Vcpu::Kvm(vcpu) => Registration::Kvm(kick::Registration::of_this_thread(vcpu)),
            Vcpu::UserMode(vcpu) => Registration::UserMode(vcpu.register()?),
        })
    }

    /// Sets the initial registers, if this vCPU runs at boot.
    pub fn enter(&mut self, index: u64, start: &Start) -> Result<(), BootError> {
        match self {
            Vcpu::Kvm(vcpu) => start::enter(vcpu, index, start),
            Vcpu::UserMode(vcpu) => vcpu.enter(index, start),
        }
    }

    /// Returns the frequency of the time stamp counter.
    pub fn tsc_khz(&self) -> Result<u64, KvmError> {
        match self {
            Vcpu::Kvm(vcpu) => Ok(u64::from(
                vcpu.get_tsc_khz().map_err(kvm_error("the TSC frequency"))?,
            )),
            Vcpu::UserMode(vcpu) => Ok(vcpu.tsc_khz()),
        }
    }

    /// Enters the guest until the next exit.
    pub fn run(&mut self) -> Exit<'_> {
        match self {
            Vcpu::Kvm(vcpu) => exits::run(vcpu),
            Vcpu::UserMode(vcpu) => vcpu.run(),
        }
    }

    /// Sets whether the next run only completes the last exit's instruction. A kick also sets this.
    pub fn set_immediate_exit(&mut self, immediate: bool) {
        match self {
            Vcpu::Kvm(vcpu) => vcpu.set_kvm_immediate_exit(immediate.into()),
            Vcpu::UserMode(_) => usermode::set_immediate_exit(immediate),
        }
    }

    /// Tells the guest's lockup detector that the pause was deliberate.
    pub(crate) fn notify_paused(&self) {
        // This fails harmlessly for a guest without kvmclock.
        if let Vcpu::Kvm(vcpu) = self
            && vcpu.kvmclock_ctrl().is_err()
        {
            tracing::trace!("the guest does not use kvmclock");
        }
    }

    /// Returns whether the vCPU has halted with interrupts off, or was never started.
    pub fn is_halted_for_good(&self) -> bool {
        match self {
            Vcpu::Kvm(vcpu) => cpu::is_halted_for_good(vcpu),
            Vcpu::UserMode(vcpu) => vcpu.is_halted(),
        }
    }

    /// Saves a paused vCPU whose last exit is complete.
    pub fn save(&self, host: &HostCpu) -> Result<CpuState, KvmError> {
        match self {
            Vcpu::Kvm(vcpu) => cpu::save(vcpu, host),
            Vcpu::UserMode(vcpu) => Ok(vcpu.save()),
        }
    }

    /// Restores the state from [`Vcpu::save`] on a vCPU that never ran, and advances its TSC by `elapsed_ns`. The VM's
    /// `first` vCPU sets the TSC, and the others synchronize with it.
    pub fn restore(
        &mut self,
        state: &CpuState,
        elapsed_ns: u64,
        host: &HostCpu,
        first: bool,
    ) -> Result<(), RestoreCpuError> {
        match self {
            Vcpu::Kvm(vcpu) => {
                if first {
                    cpu::expect_any_counter(vcpu, state)?;
                }
                cpu::restore(vcpu, state, elapsed_ns, host)
            }
            // The guest reads the host's TSC, which needs no adjustment on the same host.
            Vcpu::UserMode(vcpu) => Ok(vcpu.restore(state)?),
        }
    }

    /// Resets a paused vCPU to `fresh`, saved before it first ran. The TSC keeps running.
    pub fn reset(&mut self, fresh: &CpuState, host: &HostCpu) -> Result<(), RestoreCpuError> {
        match self {
            Vcpu::Kvm(vcpu) => cpu::reset(vcpu, fresh, host),
            Vcpu::UserMode(vcpu) => Ok(vcpu.restore(fresh)?),
        }
    }
}

impl Registration {
    /// Returns the handle for kicking this thread.
    pub fn target(&self) -> Target {
        match self {
            Registration::Kvm(registration) => registration.target(),
            Registration::UserMode(registration) => registration.target(),
        }
    }
}
