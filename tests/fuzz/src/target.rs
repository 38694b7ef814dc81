//! The definition of a fuzz target.

use crate::memory::peak_of;

/// A function that accepts arbitrary bytes, with its seeds and limits.
#[derive(Clone, Copy, Debug)]
pub struct Target {
    /// The name of the module, the program and the corpus.
    pub name: &'static str,
    /// Processes an input. Any panic is a bug.
    pub run: fn(&[u8]),
    /// Returns realistic initial inputs.
    pub seeds: fn() -> Vec<Vec<u8>>,
    pub input_bytes_max: usize,
    pub memory: MemoryBound,
}

/// A limit on peak memory that grows linearly with the input's length.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryBound {
    /// Bytes for any input.
    pub base: usize,
    /// Bytes for each byte of the input.
    pub each: usize,
}

impl MemoryBound {
    /// Bytes for an input of this length.
    pub fn of(self, input_bytes: usize) -> usize {
        self.base + self.each * input_bytes
    }
}

impl Target {
    /// Runs one input and compares what it cost with the bound.
    ///
    /// # Panics
    /// If the target panics or exceeds its memory limit.
    pub fn check(&self, input: &[u8]) {
        let bound = self.memory.of(input.len());
        let mut peak = peak_of(|| (self.run)(input));
        if peak > bound {
            // The first input that needs a static table, such as the API's descriptors, also builds it.
            peak = peak_of(|| (self.run)(input));
        }
        assert!(
            peak <= bound,
            "{}: an input of {} bytes made it hold {peak} bytes at once, more than {bound}",
            self.name,
            input.len(),
        );
    }
}
