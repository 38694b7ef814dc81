//! The memory that the guest's vCPUs share.
//!
//! ```text
//!  SHARES  one page per vCPU, written only by that vCPU: its counters, its first error, its latest time
//!  TURNS   one counter that all vCPUs increment; each records its own increments in its page
//! ```
//!
//! The first vCPU combines the pages into the report. The shared counter tests concurrent writes to one page: if a migration loses
//! one of them, the counter falls behind the sum of the increments.

use crate::abi::{ErrorCode, PAGE_WORDS, Report, VCPUS_MAX};
use crate::cpu;

/// The page of one processor; its words are numbered below.
#[repr(align(4096))]
#[allow(dead_code)] // Used by address.
struct Page([u64; PAGE_WORDS]);

static mut SHARES: [Page; VCPUS_MAX as usize] = [const { Page([0; PAGE_WORDS]) }; VCPUS_MAX as usize];
static mut TURNS: Page = Page([0; PAGE_WORDS]);

const FIGURES: usize = 0; // Five words.
const ERRORS: usize = 8; // Five words, the count last.
const TURNS_OF_ONE: usize = 16;
const SEEN_NS: usize = 24;
const GAP_NS: usize = 25;
const STARTED_AT: usize = 32;

fn place(vcpu: u64, word: usize) -> u64 {
    &raw const SHARES as u64 + (vcpu * PAGE_WORDS as u64 + word as u64) * 8
}

/// Returns the TSC value at boot; 0 until the first vCPU has set it.
pub fn started_at() -> u64 {
    cpu::read(place(0, STARTED_AT))
}

/// Records the TSC value at boot.
pub fn start(counter: u64) {
    cpu::write(place(0, STARTED_AT), counter.max(1));
}

/// Publishes a vCPU's clock reading, and the gap since its previous one.
pub fn saw(vcpu: u64, now_ns: u64, gap_ns: u64) {
    cpu::write(place(vcpu, SEEN_NS), now_ns);
    if gap_ns > cpu::read(place(vcpu, GAP_NS)) {
        cpu::raise(place(vcpu, GAP_NS), gap_ns);
    }
}

/// Returns the latest clock reading of any vCPU.
pub fn latest_ns(vcpus: u64) -> u64 {
    (0..vcpus).map(|vcpu| cpu::read(place(vcpu, SEEN_NS))).fold(0, u64::max)
}

/// Returns and resets a vCPU's longest gap.
pub fn take_gap_ns(vcpu: u64) -> u64 {
    cpu::take(place(vcpu, GAP_NS))
}

/// Counts a turn of `vcpu`: in its own page first, then in the common count.
pub fn turn(vcpu: u64) {
    let own: u64 = cpu::read(place(vcpu, TURNS_OF_ONE));
    cpu::write(place(vcpu, TURNS_OF_ONE), own + 1);
    cpu::add(&raw const TURNS as u64, 1);
}

/// Returns the sum of the per-vCPU counters and the shared counter, if they are inconsistent.
///
/// Each vCPU may be between its two writes, so the sum may lead by one per vCPU.
pub fn turns_differ(vcpus: u64) -> Option<(u64, u64)> {
    let before: u64 = cpu::read(&raw const TURNS as u64);
    cpu::barrier();
    let sum = (0..vcpus).map(|vcpu| cpu::read::<u64>(place(vcpu, TURNS_OF_ONE))).sum::<u64>();
    cpu::barrier();
    let after: u64 = cpu::read(&raw const TURNS as u64);
    if before > sum {
        Some((sum, before))
    } else if after + vcpus < sum {
        Some((sum, after))
    } else {
        None
    }
}

/// Publishes a vCPU's report. The error count is written last, so a reader that sees it also sees the details.
pub fn publish(vcpu: u64, report: &Report) {
    let figures = [report.flags, report.steps, report.pages_written, report.memory_checks, report.gap_ever_ns];
    cpu::write_words(place(vcpu, FIGURES), &figures);
    if report.errors != cpu::read(place(vcpu, ERRORS + 4)) {
        let error = [report.error_code, report.error_where, report.error_expected, report.error_found];
        cpu::write_words(place(vcpu, ERRORS), &error);
        cpu::barrier();
        cpu::write(place(vcpu, ERRORS + 4), report.errors);
    }
}

/// Publishes a vCPU's panic at `line`.
pub fn publish_panic(vcpu: u64, line: u64) {
    cpu::write_words(place(vcpu, ERRORS), &[ErrorCode::Panic as u64, line, 0, 0]);
    cpu::barrier();
    cpu::write(place(vcpu, ERRORS + 4), 1u64);
}

/// Reads a vCPU's published report.
pub fn published(vcpu: u64) -> Report {
    let errors = cpu::read(place(vcpu, ERRORS + 4));
    cpu::barrier();
    let mut error = [0; 4];
    cpu::read_words(place(vcpu, ERRORS), &mut error);
    let mut figures = [0; 5];
    cpu::read_words(place(vcpu, FIGURES), &mut figures);
    let [flags, steps, pages_written, memory_checks, gap_ever_ns] = figures;
    let [error_code, error_where, error_expected, error_found] = error;
    Report {
        flags,
        steps,
        pages_written,
        memory_checks,
        gap_ever_ns,
        errors,
        error_code,
        error_where,
        error_expected,
        error_found,
        ..Report::default()
    }
}
