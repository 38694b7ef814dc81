//! Publishes the guest's report, including its first error.

use core::sync::atomic::{AtomicU64, Ordering};

use crate::abi::{COMMAND_GIVE_UP, COMMAND_REPORT, ErrorCode, FLAG_FILLED, PORT_COMMAND, Report};
use crate::cpu;
use crate::share;

/// The record's address, for [`Reporter::report_fatal`]; 0 until it is known.
static REPORT_ADDRESS: AtomicU64 = AtomicU64::new(0);

/// Collects one vCPU's results. The first vCPU's reporter sends the combined report.
pub struct Reporter {
    /// This vCPU's report. It may hold the details of another vCPU's error, but does not count that error.
    pub report: Report,
    /// Whether the report should be sent immediately.
    pub urgent: bool,
    address: u64,
    vcpu: u64,
    vcpus: u64,
}

impl Reporter {
    /// The reporter of processor `vcpu` of `vcpus`; the first one keeps the record at `address`.
    pub fn new(address: u64, vcpu: u64, vcpus: u64) -> Self {
        if vcpu == 0 {
            REPORT_ADDRESS.store(address, Ordering::Relaxed);
        }
        Self {
            report: Report::default(),
            urgent: true,
            address,
            vcpu,
            vcpus,
        }
    }

    /// Counts a failed check, and keeps the details of the first.
    pub fn fail(&mut self, code: ErrorCode, place: u64, expected: u64, found: u64) {
        let report = &mut self.report;
        if report.error_code == 0 {
            report.error_code = code as u64;
            report.error_where = place;
            report.error_expected = expected;
            report.error_found = found;
            self.urgent = true;
        }
        report.errors += 1;
    }

    /// Publishes this vCPU's results for the first vCPU.
    pub fn publish(&self) {
        share::publish(self.vcpu, &self.report);
    }

    /// Merges the other vCPUs' gaps and errors, and ends the VM if one has panicked.
    pub fn merge_others(&mut self, now: u64) {
        if let Some((sum, count)) = share::turns_differ(self.vcpus) {
            self.fail(ErrorCode::SharedCountStale, 0, sum, count);
        }
        for other in 1..self.vcpus {
            let theirs = share::published(other);
            let gap = share::take_gap_ns(other);
            let report = &mut self.report;
            report.gap_ns = report.gap_ns.max(gap);
            report.gap_ever_ns = report.gap_ever_ns.max(theirs.gap_ever_ns);
            self.urgent |= adopt_error(report, &theirs);
            if theirs.error_code == ErrorCode::Panic as u64 {
                self.send(now);
                cpu::out32(PORT_COMMAND, COMMAND_GIVE_UP);
            }
        }
    }

    /// Combines the reports of all vCPUs.
    fn of_all(&self) -> Report {
        let mut all = self.report;
        for other in 1..self.vcpus {
            let theirs = share::published(other);
            all.steps = all.steps.min(theirs.steps);
            all.flags &= theirs.flags | !FLAG_FILLED;
            all.pages_written += theirs.pages_written;
            all.memory_checks += theirs.memory_checks;
            adopt_error(&mut all, &theirs);
            all.errors += theirs.errors;
        }
        all
    }

    /// Writes the record and lets the monitor take it.
    pub fn send(&mut self, now: u64) {
        self.report.number += 1;
        self.report.clock_ns = now;
        cpu::write_words(self.address, &self.of_all().to_words());
        cpu::barrier();
        cpu::out32(PORT_COMMAND, COMMAND_REPORT);
        self.report.gap_ns = 0;
        self.urgent = false;
    }

    /// Reports a fatal error on the first vCPU, with details if the record's address is known.
    pub fn report_fatal(code: ErrorCode, place: u64) {
        let address = REPORT_ADDRESS.load(Ordering::Relaxed);
        if address != 0 {
            let report = Report {
                number: u64::MAX,
                errors: 1,
                error_code: code as u64,
                error_where: place,
                ..Report::default()
            };
            cpu::write_words(address, &report.to_words());
            cpu::barrier();
            cpu::out32(PORT_COMMAND, COMMAND_REPORT);
        }
        cpu::out32(PORT_COMMAND, COMMAND_GIVE_UP);
    }
}

/// Copies another vCPU's error details unless the report already has some. Returns whether it did.
fn adopt_error(report: &mut Report, theirs: &Report) -> bool {
    let first = report.error_code == 0 && theirs.errors != 0;
    if first {
        report.error_code = theirs.error_code;
        report.error_where = theirs.error_where;
        report.error_expected = theirs.error_expected;
        report.error_found = theirs.error_found;
    }
    first
}
