//! Decodes the few trapping instructions with which user-mode guests access devices or halt (Intel SDM, volume 2).

use kvm_bindings::kvm_regs;

/// Exceptions of the processor (Intel SDM, volume 3, table 6-1).
const GENERAL_PROTECTION: u64 = 13;
const PAGE_FAULT: u64 = 14;

/// A CPU exception in guest code.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Fault {
    /// The exception's number.
    pub exception: u64,
    /// The address that it could not reach.
    pub address: u64,
}

/// The effect of a trapping instruction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// A device is read or written.
    Access(Access),
    /// HLT.
    Halt,
    /// Nothing is to be done.
    Skip,
    /// An exception that the guest has no handler for.
    TripleFault,
    /// Something that only a kernel may do.
    Privileged,
}

/// An access to a device, by the accumulator.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Access {
    /// `None` for a memory-mapped register.
    pub port: Option<u16>,
    /// The address of a memory-mapped register.
    pub address: u64,
    /// Bytes.
    pub size: usize,
    pub write: bool,
}

impl Access {
    /// Stores a read's result in RAX. A 32-bit read clears the upper bits, and a smaller one keeps them.
    pub(super) fn answer(&self, registers: &mut kvm_regs, data: [u8; 8]) {
        let mask = match self.size {
            4 => u64::MAX,
            size => (1 << (8 * size)) - 1,
        };
        let read = u64::from_le_bytes(data) & u64::from(u32::MAX) & mask;
        registers.rax = registers.rax & !mask | read;
    }
}

/// Decodes the first instruction in `code`, and returns its effect and length.
pub(super) fn decode(fault: &Fault, registers: &kvm_regs, code: &[u8]) -> (Step, u64) {
    let port = |port: Option<u16>, size, write, length| {
        let access = Access {
            port: port.or(Some(registers.rdx as u16)),
            size,
            write,
            address: 0,
        };
        (Step::Access(access), length)
    };
    let memory = |write, length| {
        let access = Access {
            port: None,
            size: 4,
            write,
            address: fault.address,
        };
        (Step::Access(access), length)
    };
    match (fault.exception, code) {
        (GENERAL_PROTECTION, [0xe4, at, ..]) => port(Some((*at).into()), 1, false, 2), // in at, al
        (GENERAL_PROTECTION, [0xe5, at, ..]) => port(Some((*at).into()), 4, false, 2), // in at, eax
        (GENERAL_PROTECTION, [0xe6, at, ..]) => port(Some((*at).into()), 1, true, 2),  // out at, al
        (GENERAL_PROTECTION, [0xe7, at, ..]) => port(Some((*at).into()), 4, true, 2), // out at, eax
        (GENERAL_PROTECTION, [0xec, ..]) => port(None, 1, false, 1),                  // in al, dx
        (GENERAL_PROTECTION, [0xed, ..]) => port(None, 4, false, 1),                  // in eax, dx
        (GENERAL_PROTECTION, [0xee, ..]) => port(None, 1, true, 1),                   // out dx, al
        (GENERAL_PROTECTION, [0xef, ..]) => port(None, 4, true, 1),                   // out dx, eax
        (GENERAL_PROTECTION, [0x66, 0xed, ..]) => port(None, 2, false, 2),            // in ax, dx
        (GENERAL_PROTECTION, [0x66, 0xef, ..]) => port(None, 2, true, 2),             // out dx, ax
        (GENERAL_PROTECTION, [0xf4, ..]) => (Step::Halt, 1),
        // lidt [rip + …] is ignored, because the guest has no handlers either way.
        (GENERAL_PROTECTION, [0x0f, 0x01, 0x1d, ..]) => (Step::Skip, 7),
        (GENERAL_PROTECTION, _) => (Step::Privileged, 0),
        (PAGE_FAULT, [0x8b, 0x02, ..]) => memory(false, 2), // mov eax, [rdx]
        (PAGE_FAULT, [0x89, 0x02, ..]) => memory(true, 2),  // mov [rdx], eax
        _ => (Step::TripleFault, 0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(exception: u64, code: &[u8]) -> (Step, u64) {
        let fault = Fault {
            exception,
            address: 0xd000_0050,
        };
        let registers = kvm_regs {
            rdx: 0xffff_0510,
            ..Default::default()
        };
        decode(&fault, &registers, code)
    }

    #[test]
    fn a_port_is_the_instructions_own_or_dx() {
        let access = |port, size, write| {
            Step::Access(Access {
                port: Some(port),
                size,
                write,
                address: 0,
            })
        };
        assert_eq!(of(13, &[0xef, 0x90]), (access(0x510, 4, true), 1));
        assert_eq!(of(13, &[0xe6, 0x64]), (access(0x64, 1, true), 2));
        assert_eq!(of(13, &[0xec]), (access(0x510, 1, false), 1));
        assert_eq!(of(13, &[0x66, 0xef]), (access(0x510, 2, true), 2));
    }

    #[test]
    fn other_traps_fault_or_need_kvm() {
        assert_eq!(of(13, &[0xf4]), (Step::Halt, 1));
        assert_eq!(of(13, &[0x0f, 0x22, 0xd8]), (Step::Privileged, 0)); // mov cr3, rax
        assert_eq!(of(6, &[0x0f, 0x0b]), (Step::TripleFault, 0));
        assert_eq!(of(14, &[0x48, 0x8b, 0x07]), (Step::TripleFault, 0));
        assert_eq!(of(14, &[]), (Step::TripleFault, 0));
        let register = Access {
            port: None,
            address: 0xd000_0050,
            size: 4,
            write: true,
        };
        assert_eq!(of(14, &[0x89, 0x02]), (Step::Access(register), 2));
    }

    #[test]
    fn only_32_bit_reads_clear_upper_rax() {
        let read = |size| {
            let mut registers = kvm_regs {
                rax: u64::MAX,
                ..Default::default()
            };
            let access = Access {
                size,
                ..Access::default()
            };
            access.answer(&mut registers, [0x12, 0x34, 0x56, 0x78, 0x9a, 0, 0, 0]);
            registers.rax
        };
        assert_eq!(read(1), 0xffff_ffff_ffff_ff12);
        assert_eq!(read(2), 0xffff_ffff_ffff_3412);
        assert_eq!(read(4), 0x7856_3412);
    }
}
