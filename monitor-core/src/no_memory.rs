//! A memory source and sink for monitors that have no guest.

use std::sync::Arc;

use migration_core::{HostError, MemorySink, MemorySource, Region};

/// A placeholder for guest memory, whose operations fail with this reason.
#[derive(Clone, Copy, Debug)]
pub struct NoMemory(pub &'static str);

impl NoMemory {
    pub fn refuse<T>(self) -> Result<T, HostError> {
        Err(self.0.into())
    }

    pub fn source(self) -> Arc<dyn MemorySource> {
        Arc::new(self)
    }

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
