//! The KVM accelerator: the VM, vCPU state and KVM's dirty log. Uses `unsafe` for the ioctls and their structures.
//!
//! ```text
//!  vm       the VM: irqchip, PIT, memory slots, interrupt lines, ioeventfds, clock
//!  cpu      one vCPU's complete state, restored in the order that KVM requires
//!  cpuid    the CPUID leaves that the guest sees
//!  features masks CPU features, and checks those of an incoming guest against this host
//!  lapic    the local APIC, initialized as firmware would
//!  exits    KVM_RUN and its exit reasons
//!  kick     the signal that interrupts KVM_RUN
//!  pod      KVM structures as bytes
//!  hex      those bytes as text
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
