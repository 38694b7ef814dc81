//! KVM: the machine's VM, its vCPUs' states, KVM's half of the dirty log. `unsafe` for its ioctls and the
//! structures that they fill.
//!
//! ```text
//!  vm      the VM: irqchip, PIT, memory slots, interrupt lines, ioeventfds, clock
//!  cpu     one vCPU's complete state, in the order KVM wants it back
//!  cpuid   what the guest is told about its processor
//!  features how much of that it is told, and whether this host can do what an arriving one was
//!  lapic   its local interrupts, as firmware leaves them
//!  exits   KVM_RUN, and why it ended
//!  kick    the signal that gets a thread out of KVM_RUN
//!  pod     KVM's structures as bytes
//!  hex     and those as text
//! ```
#![allow(unsafe_code)]

pub mod cpu;
pub mod cpuid;
pub mod error;
pub mod exits;
mod feature_msrs;
pub mod features;
pub mod hex;
pub mod kick;
mod lapic;
pub mod pod;
pub mod vm;
