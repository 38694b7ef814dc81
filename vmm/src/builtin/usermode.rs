//! Runs a guest without KVM, for testing: its unprivileged code executes on the monitor's threads, with its memory mapped at the
//! addresses that it expects.
//!
//! ```text
//!   run ─► ud2 ─► signal handler ─► the guest's registers ─► the guest's code, at full speed
//!    ▲                                                         │ a port, a device register, a halt, a kick
//!    └──── exit ◄─ decode ◄─ the monitor's registers ◄─ signal handler      │ a write to a protected page
//!                                                              ▲            ▼
//!                                                              └── marked dirty and unprotected; the guest continues
//! ```
//! This works for the self-checking guest, which is also unprivileged on KVM, and for tiny test kernels, but not for Linux. The guest
//! can access the monitor's memory, so use it only for trusted code on test clusters. A process can run only one such VM, because
//! each needs the same addresses.
#![allow(unsafe_code)]

mod decode;
mod trap;
mod views;

use std::io;
use std::sync::Arc;

use kvm_bindings::kvm_regs;
use vm_memory::{Bytes, GuestAddress};
use vmm_sys_util::eventfd::EventFd;

use crate::builtin::boot::BootError;
use crate::builtin::boot::start::{Mode, Start};
use crate::builtin::devices::{GuestMemory, InterruptController, NotifyRegistry};
use crate::builtin::exit::Exit;
use crate::builtin::kvm::cpu::CpuState;
use crate::builtin::kvm::hex::{Hex, StateFormatError};
use decode::{Access, Step};
use trap::{FpuState, Trap};
pub use trap::{Registration, set_immediate_exit};
pub(crate) use views::LOWEST;
use views::Views;

/// The longest instruction of x86-64, bytes.
const INSTRUCTION_BYTES_MAX: u64 = 15;

/// A VM whose memory is mapped at the guest's addresses.
#[derive(Debug)]
pub struct Vm {
    memory: GuestMemory,
    views: Arc<Views>,
    tsc_khz: u64,
}

impl Vm {
    /// Maps `memory` at the guest's addresses. Fails if they are in use, for example by another VM in this process.
    pub fn new(memory: GuestMemory) -> io::Result<Vm> {
        Ok(Vm {
            views: Arc::new(Views::map(&memory)?),
            memory,
            tsc_khz: trap::tsc_khz(),
        })
    }

    pub fn memory(&self) -> &GuestMemory {
        &self.memory
    }

    /// Returns the guest's mappings, which track dirty pages.
    pub(crate) fn views(&self) -> &Views {
        &self.views
    }

    pub fn create_vcpu(&self) -> Vcpu {
        Vcpu {
            memory: self.memory.clone(),
            views: self.views.clone(),
            tsc_khz: self.tsc_khz,
            registers: kvm_regs::default(),
            extended: Box::default(),
            begun: false,
            halted: false,
            data: [0; 8],
            read: None,
        }
    }
}

/// A vCPU's registers while it is outside the guest.
#[derive(Debug)]
pub struct Vcpu {
    memory: GuestMemory,
    views: Arc<Views>,
    tsc_khz: u64,
    registers: kvm_regs,
    extended: Box<FpuState>,
    /// Whether the vCPU has been started.
    begun: bool,
    halted: bool,
    /// The data of the current device access.
    data: [u8; 8],
    /// A read whose result has not been stored in the registers yet.
    read: Option<Access>,
}

impl Vcpu {
    pub(crate) fn register(&mut self) -> io::Result<Registration> {
        Registration::of_this_thread(self.views.clone())
    }

    pub(crate) fn tsc_khz(&self) -> u64 {
        self.tsc_khz
    }

    pub(crate) fn is_halted(&self) -> bool {
        self.halted || !self.begun
    }

    /// Sets the initial registers, if this vCPU runs at boot. Fails for a 32-bit entry, which needs KVM.
    pub(crate) fn enter(&mut self, index: u64, start: &Start) -> Result<(), BootError> {
        if start.mode == Mode::Protected32 {
            return Err(BootError::NeedsKvm);
        }
        if start.is_of(index) {
            self.registers = start.registers(index);
            self.begun = true;
        }
        Ok(())
    }

    pub(crate) fn save(&self) -> CpuState {
        let none = || Hex(Vec::new());
        CpuState {
            cpuid: Vec::new(),
            mp_state: Hex(vec![self.begun.into()]),
            regs: Hex::of(&self.registers),
            sregs: none(),
            xsave: Hex(self.extended.bytes().to_vec()),
            xcrs: none(),
            debugregs: none(),
            lapic: None,
            msrs: Vec::new(),
            events: none(),
            tsc_khz: self.tsc_khz as u32,
        }
    }

    /// Restores the state from [`Vcpu::save`]. Refuses the state of a KVM vCPU.
    pub(crate) fn restore(&mut self, state: &CpuState) -> Result<(), StateFormatError> {
        let (&[begun], true) = (&state.mp_state.0[..], state.sregs.0.is_empty()) else {
            return Err(StateFormatError { part: "mp_state" });
        };
        self.registers = state.regs.pod("regs")?;
        self.extended = FpuState::from_bytes(&state.xsave.0)
            .ok_or(StateFormatError { part: "xsave" })?
            .into();
        self.begun = begun != 0;
        (self.halted, self.read) = (false, None);
        Ok(())
    }

    /// Runs the guest until the next exit.
    pub(crate) fn run(&mut self) -> Exit<'_> {
        if let Some(access) = self.read.take() {
            access.answer(&mut self.registers, self.data);
        }
        loop {
            if !self.begun {
                return if trap::is_kicked() {
                    Exit::Interrupted
                } else {
                    Exit::Halted
                };
            }
            let trap = trap::run(&mut self.registers, &mut self.extended);
            let trap = match trap {
                Trap::Kicked => return Exit::Interrupted,
                Trap::TooLarge => {
                    return Exit::Failed(
                        "this CPU has more register state than user mode can save".into(),
                    );
                }
                Trap::Other => {
                    return Exit::Failed(
                        "the saved registers are from a different kind of CPU".into(),
                    );
                }
                Trap::Fault(fault) => fault,
            };
            self.halted = false;
            let mut code = [0; INSTRUCTION_BYTES_MAX as usize];
            let at = GuestAddress(self.registers.rip);
            // The read is short at the end of guest memory, and empty outside it.
            let _ = self.memory.read(&mut code, at);
            let (step, length) = decode::decode(&trap, &self.registers, &code);
            self.registers.rip += length;
            match step {
                Step::Skip => {}
                Step::Halt => {
                    self.halted = true;
                    return Exit::Halted;
                }
                Step::Access(access) => return self.access(access),
                Step::TripleFault => return Exit::TripleFault,
                Step::Privileged => {
                    return Exit::Failed(format!(
                        "the privileged instruction at {:#x} requires KVM, which this host does not have",
                        at.0
                    ));
                }
            }
        }
    }

    fn access(&mut self, access: Access) -> Exit<'_> {
        let size = access.size;
        if access.write {
            self.data = self.registers.rax.to_le_bytes();
        } else {
            self.read = Some(access);
        }
        let data = &mut self.data[..size];
        match (access.port, access.write) {
            (Some(port), true) => Exit::PioWrite { port, size, data },
            (Some(port), false) => Exit::PioRead { port, size, data },
            (None, true) => Exit::MmioWrite {
                address: access.address,
                data,
            },
            (None, false) => Exit::MmioRead {
                address: access.address,
                data,
            },
        }
    }
}

/// Discards interrupts, because user-mode guests poll.
#[derive(Debug)]
pub(crate) struct NoInterrupts;

impl InterruptController for NoInterrupts {
    fn set_line(&self, _: u32, _: bool) {}
}

/// Every notification is an exit.
#[derive(Debug)]
pub(crate) struct NoNotifications;

impl NotifyRegistry for NoNotifications {
    fn register_mmio(&self, _: u64, _: u32) -> io::Result<EventFd> {
        Err(io::ErrorKind::Unsupported.into())
    }
}
