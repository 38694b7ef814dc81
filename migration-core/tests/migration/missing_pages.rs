//! Simulates userfaultfd: an access to a missing page blocks until the page is installed.

use crate::fake::Fake;
use host_util::testing::PATIENCE;
use migration_core::{HostError, MemorySink, PAGE_SIZE, PostCopyPages};
use std::collections::BTreeSet;
use std::sync::{Arc, Condvar, Mutex, Weak};
use std::time::Duration;

pub struct Late {
    machine: Weak<Fake>,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    absent: BTreeSet<(usize, u64)>,
    touched: Vec<(usize, u64)>,
    pub over: bool,
}

impl Late {
    /// Enables post-copy for this VM.
    pub fn on(machine: &Arc<Fake>) -> Arc<Late> {
        let late = Arc::new(Late {
            machine: Arc::downgrade(machine),
            state: Mutex::default(),
            changed: Condvar::new(),
        });
        assert!(machine.late.set(Arc::clone(&late)).is_ok());
        late
    }

    /// Reads a page's first word as a guest would, and blocks while the page is missing.
    pub fn read(&self, region: usize, page: u64) -> u64 {
        let mut state = self.state.lock().unwrap();
        if state.absent.contains(&(region, page)) {
            state.touched.push((region, page));
            self.changed.notify_all();
        }
        let absent = |state: &mut State| state.absent.contains(&(region, page));
        let (_state, waited) = self
            .changed
            .wait_timeout_while(state, PATIENCE, absent)
            .unwrap();
        assert!(
            !waited.timed_out(),
            "page {page} of region {region} never came"
        );
        let mut bytes = vec![0; PAGE_SIZE];
        let machine = self.machine.upgrade().unwrap();
        machine.arrived_pages(region, page, &mut bytes).unwrap();
        u64::from_le_bytes(bytes[..8].try_into().unwrap())
    }

    pub fn is_over(&self) -> bool {
        self.state.lock().unwrap().over
    }

    pub fn absent(&self) -> usize {
        self.state.lock().unwrap().absent.len()
    }
}

impl PostCopyPages for Late {
    fn await_pages(&self, missing: &mut [Vec<u64>]) -> Result<(), HostError> {
        let machine = self.machine.upgrade().unwrap();
        // Dropped with its neighbours, though the source had not named it.
        missing[0][0] |= 1 << 1;
        let mut state = self.state.lock().unwrap();
        for (region, words) in missing.iter().enumerate() {
            for page in 0..words.len() as u64 * 64 {
                if words[(page / 64) as usize] >> (page % 64) & 1 == 1 {
                    state.absent.insert((region, page));
                    machine.write_pages(region, page, &[0xdd; PAGE_SIZE])?;
                }
            }
        }
        Ok(())
    }

    fn touched(&self, wait: Duration) -> Result<Vec<(usize, u64)>, HostError> {
        let state = self.state.lock().unwrap();
        let none = |state: &mut State| state.touched.is_empty();
        let (mut state, _) = self.changed.wait_timeout_while(state, wait, none).unwrap();
        Ok(std::mem::take(&mut state.touched))
    }

    fn put_pages(&self, region: usize, first_page: u64, data: &[u8]) -> Result<(), HostError> {
        let machine = self.machine.upgrade().unwrap();
        let mut state = self.state.lock().unwrap();
        for (page, contents) in (first_page..).zip(data.chunks(PAGE_SIZE)) {
            // The guest may have changed a page that is already present.
            if state.absent.remove(&(region, page)) {
                machine.write_pages(region, page, contents)?;
            }
        }
        self.changed.notify_all();
        Ok(())
    }

    fn put_zeroes(&self, region: usize, first_page: u64, count: u64) -> Result<(), HostError> {
        self.put_pages(region, first_page, &vec![0; count as usize * PAGE_SIZE])
    }

    fn all_there(&self) -> Result<(), HostError> {
        let mut state = self.state.lock().unwrap();
        assert!(
            state.absent.is_empty(),
            "{} pages never came",
            state.absent.len()
        );
        state.over = true;
        Ok(())
    }
}
