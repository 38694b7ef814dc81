//! The reasons for a vCPU exit, independent of the accelerator. String I/O is split into single accesses.

#[derive(Debug)]
pub enum Exit<'a> {
    /// `in`: `size` bytes for each chunk of `data`.
    PioRead {
        port: u16,
        /// Bytes of one access.
        size: usize,
        /// To be filled.
        data: &'a mut [u8],
    },
    /// `out`.
    PioWrite {
        port: u16,
        /// Bytes of one access.
        size: usize,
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
        data: &'a [u8],
    },
    /// Kicked, or an application processor that is not up yet.
    Interrupted,
    /// HLT with no irqchip in the kernel.
    Halted,
    /// The guest faulted while handling a double fault, which resets a PC.
    TripleFault,
    /// The guest cannot be run, and why.
    Failed(String),
}
