//! Maps the run log ([`monitor_core::run_log`]) into memory, so that a vCPU's record costs only a few stores.

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use cluster_model::ids::VmId;
use vm_memory::{FileOffset, MmapRegion, VolatileMemory};

pub use monitor_core::run_log::{
    EXTENSION, MERGED, RunInterval, RunLog, RunLogError, Runs, SPELLS, VARIABLE, VcpuRunLog, Words,
    read,
};

#[derive(Debug)]
struct Mapped(MmapRegion<()>);

impl Words for Mapped {
    fn set(&self, word: u64, value: u64) {
        // This cannot fail, because the file is sized for all vCPUs.
        if let Ok(place) = self.0.get_atomic_ref::<AtomicU64>(word as usize * 8) {
            place.store(value, Ordering::Release);
        }
    }
}

fn map(file: File, bytes: u64) -> io::Result<Box<dyn Words>> {
    let region = MmapRegion::from_file(FileOffset::new(file, 0), bytes as usize)
        .map_err(io::Error::other)?;
    Ok(Box::new(Mapped(region)))
}

/// Creates the run log next to `control`, if a test requests it.
pub fn asked(control: &Path, vm: VmId, vcpus: u32) -> Result<Option<Arc<RunLog>>, RunLogError> {
    RunLog::asked(control, vm, vcpus, map)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mapped_records_can_be_read_back() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("ctl.runs");
        let log = RunLog::create(&path, VmId(7), 1, map).unwrap();
        let vcpu = log.of_vcpu(0);
        vcpu.enter(5, 900);
        vcpu.leave(9, 900, true);
        let runs = read(&path).unwrap();
        let spell = runs.vcpus[0][0];
        assert_eq!((runs.vm, spell.began_ns, spell.left_ns), (7, 5, 9));
        assert!(spell.interrupted && !spell.is_inside());
    }
}
