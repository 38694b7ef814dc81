//! A memory source and sink for monitors that have no guest.

use std::sync::Arc;

use migration_core::{HostError, MemorySink, MemorySource, Region};

/// Stands where a machine's memory would be, and says why there is none to be had.
#[derive(Clone, Copy, Debug)]
pub struct NoMemory(pub &'static str);

impl NoMemory {
    /// What is said.
    ///
    /// # Errors
    /// Always.
    pub fn refuse<T>(self) -> Result<T, HostError> {
        Err(self.0.into())
    }

    /// As what is sent.
    pub fn source(self) -> Arc<dyn MemorySource> {
        Arc::new(self)
    }

    /// As what arrives.
    pub fn sink(self) -> Arc<dyn MemorySink> {
        Arc::new(self)
    }
}

impl MemorySource for NoMemory {
    fn regions(&self) -> Vec<Region> {
        Vec::new()
    }

    fn start_dirty_log(&self) -> Result<(), HostError> {
        self.refuse()
    }

    fn harvest_dirty(&self, _: usize) -> Result<Vec<u64>, HostError> {
        self.refuse()
    }

    fn clear_dirty(&self, _: usize, _: u64, _: &[u64]) -> Result<(), HostError> {
        self.refuse()
    }

    fn read_pages(&self, _: usize, _: u64, _: &mut [u8]) -> Result<(), HostError> {
        self.refuse()
    }

    fn stop_dirty_log(&self) -> Result<(), HostError> {
        self.refuse()
    }
}

impl MemorySink for NoMemory {
    fn regions(&self) -> Vec<Region> {
        Vec::new()
    }

    fn write_pages(&self, _: usize, _: u64, _: &[u8]) -> Result<(), HostError> {
        self.refuse()
    }

    fn arrived_pages(&self, _: usize, _: u64, _: &mut [u8]) -> Result<(), HostError> {
        self.refuse()
    }

    fn zero_pages(&self, _: usize, _: u64, _: u64) -> Result<(), HostError> {
        self.refuse()
    }
}
