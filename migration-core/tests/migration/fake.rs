//! A fake VM: atomic memory, a dirty log with KVM's semantics, and a guest that writes while it is copied.

use crate::missing_pages::Late;
use crate::stream::{Handle, Hypervisor};
use async_trait::async_trait;
use migration_core::{
    HostError, MachineSink, MachineSource, MemorySink, MemorySource, OwnStream, PAGE_SIZE,
    PostCopyPages, Region, TransferTimes, monotonic_ns,
};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex, OnceLock};

const WORDS: u64 = (PAGE_SIZE / 8) as u64;

type Action = Box<dyn FnOnce() + Send>;

/// A guest whose writes follow the pages that the engine reads, so that its dirty rate relative to the copy is the same
/// on any host.
struct Guest {
    random: StdRng,
    words: u64,
    hot_pages: u64,
    percent: u64,
    /// The writes that are due, in ten-thousandths.
    due: u64,
    writes: u64,
}

/// Both ends of a migration.
pub struct Fake {
    regions: Vec<Region>,
    memory: Vec<Vec<AtomicU64>>,
    /// Like KVM's log: set by vCPU writes, and not cleared by reading.
    log: Vec<Vec<AtomicU64>>,
    /// Like the monitor's log: set by device writes, and cleared by reading.
    device_log: Vec<Vec<AtomicU64>>,
    pub logging: AtomicBool,
    running: Mutex<bool>,
    guest: Mutex<Option<Guest>>,
    pages_read: AtomicU64,
    trigger: Mutex<Option<(u64, Action)>>,
    /// While this is locked, the VM does not pause, so its migration cannot end.
    pub pause_gate: Arc<tokio::sync::Mutex<()>>,
    pub quiet: AtomicBool,
    pub loaded: Mutex<Option<Vec<u8>>>,
    pub refuse_to_load: AtomicBool,
    /// Makes the VM resume just before the *Quiet* promise.
    pub goes_on: AtomicBool,
    /// A device that never stops writing.
    pub never_still: AtomicBool,
    pub zeroed_pages: AtomicU64,
    pub slowed_percent: AtomicU8,
    state_bytes: usize,
    /// Set if the VM supports post-copy.
    pub late: OnceLock<Arc<Late>>,
    /// Set if the hypervisor serializes the memory.
    pub stream: OnceLock<Arc<Hypervisor>>,
    /// The received stream, if the VM accepts one.
    pub taken: Mutex<Option<Vec<u8>>>,
}

/// Two regions of unlike size, neither a whole number of chunks.
pub fn regions() -> Vec<Region> {
    vec![
        Region {
            guest_address: 0,
            pages: 1300,
        },
        Region {
            guest_address: 1 << 32,
            pages: 2999,
        },
    ]
}

impl Fake {
    pub fn with(regions: Vec<Region>) -> Arc<Fake> {
        let atomics = |count: u64| (0..count).map(|_| AtomicU64::new(0)).collect::<Vec<_>>();
        let bitmaps = || {
            regions
                .iter()
                .map(|r| atomics(r.pages.div_ceil(64)))
                .collect::<Vec<_>>()
        };
        Arc::new(Fake {
            memory: regions.iter().map(|r| atomics(r.pages * WORDS)).collect(),
            log: bitmaps(),
            device_log: bitmaps(),
            regions,
            logging: AtomicBool::new(false),
            running: Mutex::new(true),
            guest: Mutex::default(),
            pages_read: AtomicU64::new(0),
            trigger: Mutex::default(),
            pause_gate: Arc::default(),
            quiet: AtomicBool::new(false),
            loaded: Mutex::new(None),
            refuse_to_load: AtomicBool::new(false),
            goes_on: AtomicBool::new(false),
            never_still: AtomicBool::new(false),
            zeroed_pages: AtomicU64::new(0),
            slowed_percent: AtomicU8::new(0),
            state_bytes: 300_000,
            late: OnceLock::new(),
            stream: OnceLock::new(),
            taken: Mutex::default(),
        })
    }

    pub fn new() -> Arc<Fake> {
        Fake::with(regions())
    }

    /// Creates a VM with random contents. A third of its pages are zero.
    pub fn filled(seed: u64) -> Arc<Fake> {
        let fake = Fake::new();
        let mut random = StdRng::seed_from_u64(seed);
        for memory in &fake.memory {
            for page in memory.chunks(WORDS as usize) {
                match random.random_range(0..3) {
                    0 => {}
                    // One word at the very end is enough to make a page one that must be sent.
                    1 => page[page.len() - 1].store(random.random(), SeqCst),
                    _ => page
                        .iter()
                        .for_each(|word| word.store(random.random(), SeqCst)),
                }
            }
        }
        fake
    }

    fn mark(log: &[Vec<AtomicU64>], region: usize, page: u64) {
        log[region][(page / 64) as usize].fetch_or(1 << (page % 64), SeqCst);
    }

    /// A store by a vCPU: data first, then the log, so that a copy in between is sent again.
    pub fn guest_write(&self, region: usize, page: u64, word: u64, value: u64) {
        self.memory[region][(page * WORDS + word) as usize].store(value, SeqCst);
        if self.logging.load(SeqCst) {
            Fake::mark(&self.log, region, page);
        }
    }

    pub fn device_write(&self, region: usize, page: u64, value: u64) {
        self.memory[region][(page * WORDS) as usize].store(value, SeqCst);
        if self.logging.load(SeqCst) {
            Fake::mark(&self.device_log, region, page);
        }
    }

    /// Zeroes a page as a guest would.
    pub fn guest_zero(&self, region: usize, page: u64) {
        for word in 0..WORDS {
            self.guest_write(region, page, word, 0);
        }
    }

    /// The first word of a page.
    pub fn word(&self, region: usize, page: u64) -> u64 {
        self.memory[region][(page * WORDS) as usize].load(SeqCst)
    }

    pub fn is_running(&self) -> bool {
        *self.running.lock().unwrap()
    }

    /// Resumes the VM, as only a monitor may.
    pub fn resume(&self) {
        *self.running.lock().unwrap() = true;
    }

    /// Describes the first difference between two VMs' memory.
    pub fn difference(&self, other: &Fake) -> Option<String> {
        for (region, (ours, theirs)) in self.memory.iter().zip(&other.memory).enumerate() {
            for (at, (a, b)) in ours.iter().zip(theirs).enumerate() {
                let (a, b) = (a.load(SeqCst), b.load(SeqCst));
                if a != b {
                    let page = at as u64 / WORDS;
                    return Some(format!("region {region} page {page}: {a:#x} and {b:#x}"));
                }
            }
        }
        None
    }
}

impl Fake {
    /// Makes the running guest write to the first `hot_pages` pages of each region at random, `percent` times for every
    /// 100 pages that the engine reads.
    pub fn start_guest(&self, hot_pages: u64, percent: u64) {
        self.start_guest_within(WORDS, hot_pages, percent);
    }

    /// Like `start_guest`, but writes only the first `words` of each page, so the rest never changes.
    pub fn start_guest_within(&self, words: u64, hot_pages: u64, percent: u64) {
        *self.guest.lock().unwrap() = Some(Guest {
            random: StdRng::seed_from_u64(1),
            words,
            hot_pages,
            percent,
            due: 0,
            writes: 0,
        });
    }

    /// Runs `action` in the middle of a copy, once the engine has read `pages` more pages.
    pub fn after_reading(&self, pages: u64, action: impl FnOnce() + Send + 'static) {
        let at = self.pages_read.load(SeqCst) + pages;
        *self.trigger.lock().unwrap() = Some((at, Box::new(action)));
    }

    fn run_guest(&self, pages_read: u64) {
        // The lock keeps the VM from pausing in the middle of a write.
        let running = self.running.lock().unwrap();
        let mut guest = self.guest.lock().unwrap();
        let Some(guest) = guest.as_mut().filter(|_| *running) else {
            return;
        };
        let speed_percent = 100 - u64::from(self.slowed_percent.load(SeqCst));
        guest.due += pages_read * guest.percent * speed_percent;
        while guest.due >= 10_000 {
            guest.due -= 10_000;
            guest.writes += 1;
            let region = guest.random.random_range(0..self.regions.len());
            let hot_pages = guest.hot_pages.min(self.regions[region].pages);
            let page = guest.random.random_range(0..hot_pages);
            if guest.words == WORDS && guest.writes.is_multiple_of(64) {
                self.guest_zero(region, page);
            } else {
                let word = guest.random.random_range(0..guest.words);
                self.guest_write(region, page, word, guest.writes);
            }
        }
    }
}

impl MemorySource for Fake {
    fn regions(&self) -> Vec<Region> {
        self.regions.clone()
    }

    fn start_dirty_log(&self) -> Result<(), HostError> {
        assert!(
            !self.logging.swap(true, SeqCst),
            "the log was left on by an earlier attempt"
        );
        // Initially set, as KVM does where it can.
        for (log, region) in self.log.iter().zip(&self.regions) {
            for (index, word) in log.iter().enumerate() {
                let pages = (region.pages - index as u64 * 64).min(64);
                word.store(
                    if pages == 64 {
                        u64::MAX
                    } else {
                        (1 << pages) - 1
                    },
                    SeqCst,
                );
            }
        }
        Ok(())
    }

    fn harvest_dirty(&self, region: usize) -> Result<Vec<u64>, HostError> {
        if self.never_still.load(SeqCst) {
            self.device_write(0, 7, monotonic_ns());
        }
        let log = self.log[region].iter().zip(&self.device_log[region]);
        Ok(log
            .map(|(vcpu, device)| vcpu.load(SeqCst) | device.swap(0, SeqCst))
            .collect())
    }

    fn clear_dirty(&self, region: usize, first_page: u64, bits: &[u64]) -> Result<(), HostError> {
        assert_eq!(first_page % 64, 0);
        for (index, word) in bits.iter().enumerate() {
            self.log[region][first_page as usize / 64 + index].fetch_and(!word, SeqCst);
        }
        Ok(())
    }

    fn read_pages(&self, region: usize, page: u64, buffer: &mut [u8]) -> Result<(), HostError> {
        let first = (page * WORDS) as usize;
        for (word, out) in self.memory[region][first..]
            .iter()
            .zip(buffer.as_chunks_mut::<8>().0)
        {
            out.copy_from_slice(&word.load(SeqCst).to_le_bytes());
        }
        let pages = (buffer.len() / PAGE_SIZE) as u64;
        self.run_guest(pages);
        let total = self.pages_read.fetch_add(pages, SeqCst) + pages;
        let due = self.trigger.lock().unwrap().take_if(|(at, _)| total >= *at);
        if let Some((_, action)) = due {
            action();
        }
        Ok(())
    }

    fn stop_dirty_log(&self) -> Result<(), HostError> {
        self.logging.store(false, SeqCst);
        Ok(())
    }

    fn stream(&self) -> Option<Arc<dyn OwnStream>> {
        let hypervisor = self.stream.get()?;
        Some(Arc::new(Handle(hypervisor.clone())))
    }
}

#[async_trait]
impl MachineSource for Fake {
    fn slow_down(&self, percent: u8) {
        self.slowed_percent.store(percent, SeqCst);
    }

    async fn pause(&self) -> Result<u64, HostError> {
        drop(self.pause_gate.lock().await);
        *self.running.lock().unwrap() = false;
        Ok(monotonic_ns())
    }

    async fn drain_disks(&self) -> Result<(), HostError> {
        // A read that was in flight lands now.
        self.device_write(0, 3, 0xd15c);
        Ok(())
    }

    fn mark_quiet(&self) -> Result<(), HostError> {
        if self.goes_on.load(SeqCst) {
            self.resume();
            return Err("the machine goes on".into());
        }
        assert!(!self.is_running(), "quiet is said of a stopped machine");
        self.quiet.store(true, SeqCst);
        Ok(())
    }

    async fn save_device_state(&self) -> Result<Vec<u8>, HostError> {
        assert!(self.quiet.load(SeqCst));
        // Like a clock page that is written when a vCPU's state is saved.
        self.device_write(1, 2998, 0xc10c);
        Ok((0..self.state_bytes).map(|n| n as u8).collect())
    }
}

impl MemorySink for Fake {
    fn regions(&self) -> Vec<Region> {
        self.regions.clone()
    }

    fn late_pages(&self) -> Option<Arc<dyn PostCopyPages>> {
        let late = self.late.get()?;
        Some(Arc::clone(late) as Arc<dyn PostCopyPages>)
    }

    fn takes_stream(&self) -> bool {
        self.taken.lock().unwrap().is_some()
    }

    fn take_stream(&self, bytes: &[u8]) -> Result<(), HostError> {
        let mut taken = self.taken.lock().unwrap();
        let taken = taken.as_mut().ok_or("nobody takes it")?;
        taken.extend_from_slice(bytes);
        Ok(())
    }

    fn write_pages(&self, region: usize, page: u64, data: &[u8]) -> Result<(), HostError> {
        let first = (page * WORDS) as usize;
        for (word, bytes) in self.memory[region][first..]
            .iter()
            .zip(data.as_chunks::<8>().0)
        {
            word.store(u64::from_le_bytes(*bytes), SeqCst);
        }
        Ok(())
    }

    fn arrived_pages(&self, region: usize, page: u64, buffer: &mut [u8]) -> Result<(), HostError> {
        let first = (page * WORDS) as usize;
        let words = self.memory[region][first..].iter();
        for (word, bytes) in words.zip(buffer.as_chunks_mut::<8>().0) {
            bytes.copy_from_slice(&word.load(SeqCst).to_le_bytes());
        }
        Ok(())
    }

    fn zero_pages(&self, region: usize, page: u64, count: u64) -> Result<(), HostError> {
        self.zeroed_pages.fetch_add(count, SeqCst);
        let words = (page * WORDS) as usize..((page + count) * WORDS) as usize;
        self.memory[region][words]
            .iter()
            .for_each(|word| word.store(0, SeqCst));
        Ok(())
    }
}

#[async_trait]
impl MachineSink for Fake {
    async fn load_device_state(&self, state: Vec<u8>, _: TransferTimes) -> Result<(), HostError> {
        if self.refuse_to_load.load(SeqCst) {
            return Err("an interrupt controller of another version".into());
        }
        *self.loaded.lock().unwrap() = Some(state);
        Ok(())
    }
}
