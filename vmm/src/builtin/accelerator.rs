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

/// What a monitor opens before it gives up the right to.
#[derive(Debug)]
pub enum Accelerator {
    /// KVM, open.
    Kvm(Kvm),
    /// Nothing: the guest runs in user mode, or this process executes no guest.
    UserMode,
}

/// Why there is no virtual machine.
#[derive(Debug, thiserror::Error)]
pub enum MakeVmError {
    /// KVM refused.
    #[error(transparent)]
    Kvm(#[from] KvmError),
    /// The guest's memory cannot lie where its program expects it.
    #[error("cannot map the guest's memory for user mode: {0}")]
    Map(#[from] io::Error),
}

/// A virtual machine: memory, interrupts, clock.
#[derive(Debug)]
pub enum Vm {
    /// KVM's.
    Kvm(vm::Vm),
    /// Of this process.
    UserMode(usermode::Vm),
}

/// One of its processors.
#[derive(Debug)]
pub enum Vcpu {
    /// KVM's.
    Kvm(VcpuFd),
    /// A thread of this process.
    UserMode(usermode::Vcpu),
}

/// A thread's right to be kicked out of its guest, while it runs one vCPU.
#[derive(Debug)]
pub enum Registration {
    /// Out of KVM_RUN.
    Kvm(kick::Registration),
    /// Out of the guest's code.
    UserMode(usermode::Registration),
}

impl Accelerator {
    /// Opens KVM, unless guests are to run without it (`BATON_USER_MODE`).
    ///
    /// # Errors
    /// When /dev/kvm is not there or this user may not open it.
    pub fn open() -> Result<Accelerator, KvmError> {
        if host_util::guests::in_user_mode() {
            return Ok(Accelerator::UserMode);
        }
        Ok(Accelerator::Kvm(vm::open()?))
    }

    /// What guests of this host can be told that their processor can do; unknown in user mode.
    ///
    /// # Errors
    /// When KVM does not say.
    pub fn cpu_features(&self) -> Result<CpuFeatures, KvmError> {
        match self {
            Accelerator::Kvm(kvm) => cpuid::features(kvm).map_err(kvm_error("CPUID")),
            Accelerator::UserMode => Ok(CpuFeatures::default()),
        }
    }

    /// What the memory of its guests has to be.
    pub fn backing(&self) -> Backing {
        match self {
            Accelerator::Kvm(_) => Backing::Own,
            // The guest's own view of it is a second one.
            Accelerator::UserMode => Backing::Shared,
        }
    }

    /// Makes a virtual machine with `memory`.
    ///
    /// # Errors
    /// See [`MakeVmError`].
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
    /// The guest's memory.
    pub fn memory(&self) -> &GuestMemory {
        match self {
            Vm::Kvm(vm) => vm.memory(),
            Vm::UserMode(vm) => vm.memory(),
        }
    }

    /// What saving and restoring its vCPUs needs to know of this host.
    ///
    /// # Errors
    /// When KVM does not say.
    pub fn host_cpu(&self) -> Result<HostCpu, KvmError> {
        match self {
            Vm::Kvm(vm) => vm.host_cpu(),
            Vm::UserMode(_) => Ok(HostCpu::default()),
        }
    }

    /// Makes vCPU `index` of `count`, whose guest is told of no more than `allowed`; in user mode it sees the host's.
    ///
    /// # Errors
    /// When KVM refuses.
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
    ///
    /// # Errors
    /// When KVM refuses.
    pub fn log_dirty_pages(&self, on: bool) -> Result<(), KvmError> {
        match self {
            Vm::Kvm(vm) => vm.log_dirty_pages(on),
            Vm::UserMode(vm) => {
                vm.views().log(on);
                Ok(())
            }
        }
    }

    /// The pages of a slot of `bytes` that the guest wrote, a bit each.
    ///
    /// # Errors
    /// When KVM does not say.
    pub fn dirty_pages(&self, slot: u32, bytes: u64) -> Result<Vec<u64>, KvmError> {
        match self {
            Vm::Kvm(vm) => vm.dirty_pages(slot, bytes),
            Vm::UserMode(vm) => Ok(vm.views().dirty_pages(slot)),
        }
    }

    /// Clears those of a slot's `pages` from `first_page` on that are set in `bits`, which has a bit for each.
    ///
    /// # Errors
    /// When KVM refuses.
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
    ///
    /// # Errors
    /// When KVM does not say.
    pub fn clock_ns(&self) -> Result<u64, KvmError> {
        match self {
            Vm::Kvm(vm) => vm.clock_ns(),
            Vm::UserMode(_) => Ok(0),
        }
    }

    /// Interrupt and timer chips and clock; with the vCPUs stopped.
    ///
    /// # Errors
    /// When KVM does not say.
    pub fn save(&self) -> Result<VmState, KvmError> {
        match self {
            Vm::Kvm(vm) => vm.save(),
            Vm::UserMode(_) => Ok(VmState::default()),
        }
    }

    /// Puts back what [`Vm::save`] said. The clock is put `elapsed_ns` later.
    ///
    /// # Errors
    /// When the state is not one of such a VM, or KVM refuses it.
    pub fn restore(&self, state: &VmState, elapsed_ns: u64) -> Result<(), RestoreVmError> {
        match self {
            Vm::Kvm(vm) => vm.restore(state, elapsed_ns),
            Vm::UserMode(_) => state.without_chips(),
        }
    }

    /// Puts the chips back to what [`Vm::save`] said of them; the clock goes on.
    ///
    /// # Errors
    /// As [`Vm::restore`].
    pub fn reset(&self, fresh: &VmState) -> Result<(), RestoreVmError> {
        match self {
            Vm::Kvm(vm) => vm.reset(fresh),
            Vm::UserMode(_) => Ok(()),
        }
    }
}

impl Vcpu {
    /// Registers the calling thread, which is to run it from now on.
    ///
    /// # Errors
    /// When the host refuses what user mode needs.
    pub fn register(&mut self) -> io::Result<Registration> {
        Ok(match self {
            Vcpu::Kvm(vcpu) => Registration::Kvm(kick::Registration::of_this_thread(vcpu)),
            Vcpu::UserMode(vcpu) => Registration::UserMode(vcpu.register()?),
        })
    }

    /// Puts it at its start, if it has one.
    ///
    /// # Errors
    /// When KVM refuses, or there is none and the guest needs it.
    pub fn enter(&mut self, index: u64, start: &Start) -> Result<(), BootError> {
        match self {
            Vcpu::Kvm(vcpu) => start::enter(vcpu, index, start),
            Vcpu::UserMode(vcpu) => vcpu.enter(index, start),
        }
    }

    /// The rate of its time stamp counter, kHz.
    ///
    /// # Errors
    /// When KVM does not say.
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

    /// Whether the next run only completes the last exit's instruction. A kick says so too.
    pub fn set_immediate_exit(&mut self, immediate: bool) {
        match self {
            Vcpu::Kvm(vcpu) => vcpu.set_kvm_immediate_exit(immediate.into()),
            Vcpu::UserMode(_) => usermode::set_immediate_exit(immediate),
        }
    }

    /// Guests that watch their own stalls are told that they were stopped on purpose.
    pub(crate) fn notify_paused(&self) {
        // A guest without kvmclock has nothing to be told.
        if let Vcpu::Kvm(vcpu) = self
            && vcpu.kvmclock_ctrl().is_err()
        {
            tracing::trace!("the guest does not use kvmclock");
        }
    }

    /// The released name of `notify_paused`.
    #[doc(hidden)]
    pub fn tell_of_pause(&self) {
        self.notify_paused();
    }

    /// Whether it has halted with interrupts off, or never began: nothing the guest does can wake it.
    pub fn is_halted_for_good(&self) -> bool {
        match self {
            Vcpu::Kvm(vcpu) => cpu::is_halted_for_good(vcpu),
            Vcpu::UserMode(vcpu) => vcpu.is_halted(),
        }
    }

    /// Reads it, stopped, its last exit complete.
    ///
    /// # Errors
    /// When KVM does not say.
    pub fn save(&self, host: &HostCpu) -> Result<CpuState, KvmError> {
        match self {
            Vcpu::Kvm(vcpu) => cpu::save(vcpu, host),
            Vcpu::UserMode(vcpu) => Ok(vcpu.save()),
        }
    }

    /// Puts back what [`Vcpu::save`] said, on one that never ran. The counter goes on `elapsed_ns` later; the `first`
    /// of a machine says where it stands, and the others agree.
    ///
    /// # Errors
    /// When the state is not one of such a vCPU, or KVM refuses it.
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
            // On one host all counters agree: what the guest reads goes on by itself.
            Vcpu::UserMode(vcpu) => Ok(vcpu.restore(state)?),
        }
    }

    /// Puts it, stopped, back to what [`Vcpu::save`] said of it before it ever ran. Its counter goes on.
    ///
    /// # Errors
    /// When KVM refuses.
    pub fn reset(&mut self, fresh: &CpuState, host: &HostCpu) -> Result<(), RestoreCpuError> {
        match self {
            Vcpu::Kvm(vcpu) => cpu::reset(vcpu, fresh, host),
            Vcpu::UserMode(vcpu) => Ok(vcpu.restore(fresh)?),
        }
    }
}

impl Registration {
    /// What others kick.
    pub fn target(&self) -> Target {
        match self {
            Registration::Kvm(registration) => registration.target(),
            Registration::UserMode(registration) => registration.target(),
        }
    }
}
