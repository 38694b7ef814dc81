//! The reasons for a vCPU exit, independent of the accelerator. String I/O is split into single accesses.

/// One exit.
#[derive(Debug)]
pub enum Exit<'a> {
    /// `in`: `size` bytes for each chunk of `data`.
    PioRead {
        /// The port.
        port: u16,
        /// Bytes of one access.
        size: usize,
        /// To be filled.
        data: &'a mut [u8],
    },
    /// `out`.
    PioWrite {
        /// The port.
        port: u16,
        /// Bytes of one access.
        size: usize,
        /// What was written.
        data: &'a [u8],
    },
    /// A read where no RAM is.
    MmioRead {
        /// Guest-physical.
        address: u64,
        /// To be filled.
        data: &'a mut [u8],
    },
    /// A write where no RAM is.
    MmioWrite {
        /// Guest-physical.
        address: u64,
        /// What was written.
        data: &'a [u8],
    },
    /// Kicked, or an application processor that is not up yet.
    Interrupted,
    /// HLT with no irqchip in the kernel.
    Halted,
    /// The guest could not take an exception, nor the exception of that: a PC resets then.
    TripleFault,
    /// The guest cannot be run, and why.
    Failed(String),
}
