//! The self-checking guest on KVM: it runs, and detects each fault that it is meant to detect.

mod disk;
mod vcpus;

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster_model::replicated::limits;
use host_util::testing::PATIENCE;
use tokio::sync::mpsc;
use vm_memory::{Bytes, GuestAddress};
use vmm::builtin::devices::MachineEvent;
use vmm::builtin::devices::selfcheck::{GuestReport, SelfCheck, witness};
use vmm::builtin::guest::abi::{
    BlockContents, ErrorCode, PAGE_BYTES, PAGE_WORDS, Report, WORKING_SET_START, block_slot,
    make_block, part_of, read_block,
};
use vmm::builtin::guest::{DISK_BLOCKS, record_bytes};
use vmm::builtin_driver::platform::{self, Platform};
use vmm::handles::Handles;
use vmm::spec::ValidatedSpec;

use crate::common::process::{self, machine_file};
use crate::common::{kvm, permit};

const MEMORY_MIB: u64 = 16;
const WORKING_SET_MIB: u32 = 8;
const WORKING_SET_PAGES: u64 = WORKING_SET_MIB as u64 * 256;
const DISK_BYTES: u64 = DISK_BLOCKS * PAGE_BYTES;
const DISK: &str = "disk.raw";
/// The vCPU count of multiprocessor tests: more than the test host has CPUs.
const VCPUS: u32 = 4;

/// A directory with a disk and a witness file, and the VM's vCPU count.
struct Host {
    folder: tempfile::TempDir,
    vcpus: u32,
}

impl Host {
    fn new() -> Host {
        Host::with_vcpus(1)
    }

    fn with_vcpus(vcpus: u32) -> Host {
        let folder = tempfile::tempdir().unwrap();
        let host = Host { folder, vcpus };
        fs::File::create(host.disk())
            .unwrap()
            .set_len(DISK_BYTES)
            .unwrap();
        host
    }

    fn disk(&self) -> PathBuf {
        self.folder.path().join(DISK)
    }

    fn witness(&self) -> PathBuf {
        self.folder.path().join("witness")
    }

    fn losses(&self) -> Vec<witness::Loss> {
        witness::losses(&witness::read(&self.witness()).unwrap())
    }

    async fn machine(&self, dirty_mib_s: u32, incoming: bool) -> Guest {
        let mut file = machine_file(
            self.folder.path(),
            MEMORY_MIB,
            dirty_mib_s,
            DISK_BYTES >> 20,
        );
        file["vcpus"] = self.vcpus.into();
        file["boot"]["self-check"]["working_set_mib"] = WORKING_SET_MIB.into();
        if incoming {
            file = process::incoming(&file, 1, 5);
        }
        let spec = ValidatedSpec::new(serde_json::from_value(file).unwrap()).unwrap();
        let (sender, events) = mpsc::channel(16);
        // No socket is created. The path only locates the run log, which this test does not request.
        let handles = Handles::open(&spec, Path::new("ctl")).unwrap();
        let platform = platform::build(&spec, handles, sender, |_| {})
            .await
            .unwrap();
        let port = platform.selfcheck.clone().unwrap();
        Guest {
            platform,
            port,
            events,
        }
    }

    async fn start(&self, dirty_mib_s: u32) -> Guest {
        let guest = self.machine(dirty_mib_s, false).await;
        guest.run();
        guest
    }
}

/// A VM with the self-checking guest.
struct Guest {
    platform: Platform,
    port: Arc<SelfCheck>,
    events: mpsc::Receiver<MachineEvent>,
}

impl Guest {
    fn run(&self) -> u64 {
        self.platform.machine.gate().run(permit()).unwrap()
    }

    fn stop(&self) -> u64 {
        self.platform.machine.gate().stop_vcpus().unwrap().1
    }

    /// Waits for a report that satisfies `holds`.
    async fn wait(&self, what: &str, holds: impl Fn(&Report) -> bool) -> Report {
        let mut reports = self.port.watch();
        let wanted = |report: &GuestReport| report.last.as_ref().is_some_and(&holds);
        let waited = tokio::time::timeout(PATIENCE, reports.wait_for(wanted)).await;
        match waited {
            Ok(Ok(report)) => report.last.unwrap(),
            _ => panic!("in vain waited until {what}: {:?}", self.port.report()),
        }
    }

    /// Waits until all checks are running, and asserts that none has failed.
    async fn wait_until_at_work(&self) -> Report {
        let report = self
            .wait("the guest is at work", |report| {
                report.steps > 20 && report.flushed > 20 && report.disk_checks > 20
            })
            .await;
        self.assert_sound();
        report
    }

    fn assert_sound(&self) {
        let report = self.port.report();
        assert_eq!((report.errors(), report.error()), (0, None));
    }

    async fn wait_for_error(&self) -> (ErrorCode, Report) {
        let report = self
            .wait("the guest reports an error", |report| report.errors > 0)
            .await;
        (ErrorCode::from_number(report.error_code).unwrap(), report)
    }

    /// A page of the working set.
    fn page(&self, page: u64) -> Vec<u8> {
        self.page_at(WORKING_SET_START + page * PAGE_BYTES)
    }

    fn set_page(&self, page: u64, contents: &[u8]) {
        self.set_page_at(WORKING_SET_START + page * PAGE_BYTES, contents);
    }

    fn page_at(&self, address: u64) -> Vec<u8> {
        let mut contents = vec![0; PAGE_BYTES as usize];
        self.platform
            .machine
            .memory()
            .read_slice(&mut contents, GuestAddress(address))
            .unwrap();
        contents
    }

    fn set_page_at(&self, address: u64, contents: &[u8]) {
        self.platform
            .machine
            .memory()
            .write_slice(contents, GuestAddress(address))
            .unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn busy_guest_finds_no_errors() {
    if !kvm("busy_guest_finds_no_errors") {
        return;
    }
    let host = Host::new();
    let mut guest = host.start(20).await;
    let first = guest.wait_until_at_work().await;
    let later = guest
        .wait(
            "every page was checked ten times and written thrice",
            |report| {
                report.memory_checks > 10 * WORKING_SET_PAGES
                    && report.pages_written > 3 * WORKING_SET_PAGES
            },
        )
        .await;
    guest.assert_sound();
    let elapsed_s = (later.clock_ns - first.clock_ns) as f64 / 1e9;
    let mib = (later.pages_written - first.pages_written) as f64 / 256.0;
    assert!(
        mib <= 20.0 * elapsed_s * 1.1 + 1.0,
        "{mib} MiB in {elapsed_s} s at a set rate of 20 MiB/s"
    );
    assert!(guest.events.try_recv().is_err());
    // The block that the guest reported as flushed is on the disk.
    let disk = fs::read(host.disk()).unwrap();
    let slot = block_slot(later.flushed, DISK_BLOCKS) as usize;
    let block = block_at(&disk, slot);
    assert!(
        matches!(read_block(&block, 1), BlockContents::Whole { number, life: 1, .. } if number == later.flushed)
    );
    assert_eq!(host.losses(), []);
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_guest_checks_without_writing() {
    if !kvm("idle_guest_checks_without_writing") {
        return;
    }
    let host = Host::new();
    let guest = host.start(0).await;
    let first = guest.wait_until_at_work().await;
    assert_eq!(first.pages_written, WORKING_SET_PAGES);
    let checks = first.memory_checks + WORKING_SET_PAGES;
    let later = guest
        .wait("every page was checked again", |report| {
            report.memory_checks > checks
        })
        .await;
    assert_eq!(later.pages_written, WORKING_SET_PAGES);
    guest.assert_sound();
}

#[tokio::test(flavor = "multi_thread")]
async fn flipped_bit_is_reported() {
    if !kvm("flipped_bit_is_reported") {
        return;
    }
    let host = Host::new();
    let guest = host.start(0).await;
    guest.wait_until_at_work().await;
    guest.stop();
    let page = 1234;
    let mut contents = guest.page(page);
    contents[4091] ^= 0x10;
    guest.set_page(page, &contents);
    guest.run();
    let (code, report) = guest.wait_for_error().await;
    assert_eq!((code, report.error_where), (ErrorCode::PageDamaged, page));
    assert_eq!((report.error_expected ^ report.error_found).count_ones(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn stale_page_is_reported() {
    if !kvm("stale_page_is_reported") {
        return;
    }
    let host = Host::new();
    let guest = host.start(16).await;
    let first = guest.wait_until_at_work().await;
    guest.stop();
    let page = 777;
    let old = guest.page(page);
    guest.run();
    let round = first.pages_written + 2 * WORKING_SET_PAGES;
    guest
        .wait("a round has passed", |report| report.pages_written > round)
        .await;
    guest.assert_sound();
    guest.stop();
    assert_ne!(guest.page(page), old);
    guest.set_page(page, &old);
    guest.run();
    let (code, report) = guest.wait_for_error().await;
    assert_eq!((code, report.error_where), (ErrorCode::PageStale, page));
    assert!(report.error_found < report.error_expected, "{report:?}");
    // The first error stays.
    let later = guest
        .wait("it goes on", |later| later.number > report.number + 10)
        .await;
    assert_eq!(
        (later.error_code, later.error_where),
        (report.error_code, page)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn stale_counter_is_reported() {
    if !kvm("stale_counter_is_reported") {
        return;
    }
    let host = Host::new();
    let guest = host.start(16).await;
    let first = guest.wait_until_at_work().await;
    guest.stop();
    // Every page of the program's data that changes; its old copy must not pass for the new one.
    let data = 0x10_4000..0x24_0000u64;
    let words = |address| {
        guest
            .platform
            .machine
            .memory()
            .read_obj::<[u64; 2]>(GuestAddress(address))
            .unwrap()
    };
    let second = data
        .clone()
        .step_by(4096)
        .find(|&address| {
            words(address)[0] >= first.pages_written && words(address)[1] == !words(address)[0]
        })
        .expect("the twin of the count");
    let old = guest.page_at(second);
    guest.run();
    guest
        .wait("pages were written", |report| {
            report.pages_written > first.pages_written + 500
        })
        .await;
    guest.assert_sound();
    guest.stop();
    guest.set_page_at(second, &old);
    guest.run();
    let (code, report) = guest.wait_for_error().await;
    assert_eq!(code, ErrorCode::CounterStale);
    assert!(report.error_found < report.error_expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn clock_gap_matches_the_pause() {
    if !kvm("clock_gap_matches_the_pause") {
        return;
    }
    const PAUSE: Duration = Duration::from_millis(150);
    /// The error of the guest's clock.
    const TOLERANCE: Duration = Duration::from_micros(500);
    let host = Host::new();
    let guest = host.start(0).await;
    guest.wait_until_at_work().await;
    // Returns the longest gap, once the guest has reported all that began before the call.
    let longest_gap = async || {
        let number = guest.port.report().last.unwrap().number;
        let has_reported = |report: &Report| report.number > number + 2;
        guest.wait("the guest reports", has_reported).await;
        guest.port.take_longest_gap()
    };
    let begun = Instant::now();
    longest_gap().await;
    let stopped_ns = guest.stop();
    std::thread::sleep(PAUSE);
    let resumed_ns = vmm::clock::monotonic_ns();
    guest.run();
    let gap = longest_gap().await;
    // Both limits are measured, so a loaded host only widens them.
    let (pause, total) = (
        Duration::from_nanos(resumed_ns - stopped_ns),
        begun.elapsed(),
    );
    assert!(
        pause < gap + TOLERANCE && gap < total + TOLERANCE,
        "the guest saw {gap:?} of a pause of {pause:?}, within {total:?}"
    );
    guest.assert_sound();
}

#[tokio::test(flavor = "multi_thread")]
async fn guest_survives_save_and_restore() {
    if !kvm("guest_survives_save_and_restore") {
        return;
    }
    check_save_and_restore(&Host::new()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn all_vcpus_survive_save_and_restore() {
    if !kvm("all_vcpus_survive_save_and_restore") {
        return;
    }
    check_save_and_restore(&Host::with_vcpus(VCPUS)).await;
}

/// The state and memory of a paused VM.
struct Saved {
    state: Vec<u8>,
    memory: Vec<u8>,
}

impl Guest {
    async fn save(self) -> Saved {
        self.stop();
        let machine = &self.platform.machine;
        machine.drain(PATIENCE).await.unwrap();
        let mut memory = vec![0; (MEMORY_MIB << 20) as usize];
        machine
            .memory()
            .read_slice(&mut memory, GuestAddress(0))
            .unwrap();
        Saved {
            state: machine.save().unwrap().to_bytes(),
            memory,
        }
    }

    fn restore(&self, saved: &Saved) {
        let machine = &self.platform.machine;
        machine
            .memory()
            .write_slice(&saved.memory, GuestAddress(0))
            .unwrap();
        let state = vmm::builtin::state::MachineState::from_bytes(&saved.state).unwrap();
        machine.restore(&state, Duration::ZERO).unwrap();
    }
}

/// Moves one guest through three more VMs. A step counts when every vCPU has completed it.
async fn check_save_and_restore(host: &Host) {
    let mut guest = host.start(30).await;
    guest.wait_until_at_work().await;
    for _ in 0..3 {
        let port = guest.port.clone();
        let saved = guest.save().await;
        let before = port.report().last.unwrap();
        guest = host.machine(30, true).await;
        guest.restore(&saved);
        assert_eq!(guest.port.report().last, Some(before));
        guest.run();
        let later = guest
            .wait("the guest goes on", |report| {
                report.flushed > before.flushed + 20
                    && report.steps > before.steps + 20
                    && report.memory_checks > before.memory_checks + WORKING_SET_PAGES
            })
            .await;
        assert_eq!(
            (later.life, later.found_at_boot),
            (before.life, before.found_at_boot)
        );
        guest.assert_sound();
    }
    assert_eq!(host.losses(), []);
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_parameters_fail_the_vm() {
    if !kvm("damaged_parameters_fail_the_vm") {
        return;
    }
    let host = Host::new();
    let mut guest = host.machine(0, false).await;
    let place = GuestAddress(vmm::builtin::guest::PARAMS_ADDRESS + 20);
    guest
        .platform
        .machine
        .memory()
        .write_obj(0xa5u8, place)
        .unwrap();
    guest.run();
    let event = tokio::time::timeout(PATIENCE, guest.events.recv())
        .await
        .unwrap();
    assert!(
        matches!(&event, Some(MachineEvent::Failed(why)) if why.contains("guest failed")),
        "{event:?}"
    );
}

fn block_at(disk: &[u8], slot: usize) -> [u64; PAGE_WORDS] {
    let bytes = &disk[slot * 4096..(slot + 1) * 4096];
    let mut words = [0; PAGE_WORDS];
    for (word, bytes) in words.iter_mut().zip(bytes.as_chunks().0) {
        *word = u64::from_le_bytes(*bytes);
    }
    words
}
