//! The self-checking guest's last report, and the totals that the monitor keeps.

use crate::builtin::guest::abi::{ErrorCode, FLAG_FILLED, FLAG_SCANNED, Report};

/// The guest's reports so far.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GuestReport {
    /// The last report; none before the first.
    pub last: Option<Report>,
    /// The longest gap since it was last taken, ns; see [`super::SelfCheck::take_longest_gap`].
    pub longest_gap_ns: u64,
    /// Reports whose record did not match its checksum.
    pub damaged_records: u64,
    /// The error from writing the witness file, which proves nothing afterwards.
    pub witness_failure: Option<String>,
}

impl GuestReport {
    /// Records a new report.
    pub fn take(&mut self, report: Report) {
        self.longest_gap_ns = self.longest_gap_ns.max(report.gap_ns);
        self.last = Some(report);
    }

    /// Failed checks: the guest's own, and records that arrived damaged.
    pub fn errors(&self) -> u64 {
        self.last.map_or(0, |report| report.errors) + self.damaged_records
    }

    /// Describes the first failed check.
    pub fn error(&self) -> Option<String> {
        let guest = self
            .last
            .filter(|report| report.errors > 0)
            .map(|report| describe(&report));
        guest.or_else(|| self.witness_failure.clone()).or_else(|| {
            (self.damaged_records > 0).then(|| "a report record did not match its checksum".into())
        })
    }

    /// Whether the guest has written its whole working set once.
    pub fn filled(&self) -> bool {
        self.last
            .is_some_and(|report| report.flags & FLAG_FILLED != 0)
    }

    /// Returns the block number up to which the disk was intact at boot, once the guest has scanned it.
    pub fn found_at_boot(&self) -> Option<u64> {
        self.last
            .filter(|report| report.flags & FLAG_SCANNED != 0)
            .map(|report| report.found_at_boot)
    }
}

/// Describes a report's first failed check.
pub fn describe(report: &Report) -> String {
    let Report {
        error_where: place,
        error_expected: expected,
        error_found: found,
        ..
    } = *report;
    match ErrorCode::from_number(report.error_code) {
        Some(ErrorCode::PageDamaged) => {
            format!(
                "page {place} of the working set is damaged: a word is {found:#018x}, not {expected:#018x}"
            )
        }
        Some(ErrorCode::PageStale) => {
            format!("page {place} of the working set holds generation {found}, not {expected}")
        }
        Some(ErrorCode::CounterStale) => {
            format!(
                "the guest's memory is stale: one counter of vCPU {place} has {expected} pages written, its copy {found}"
            )
        }
        Some(ErrorCode::ClockWentBack) => {
            format!("the clock of vCPU {place} went back from {expected} to {found} ns")
        }
        Some(ErrorCode::DiskRequestFailed) => {
            format!("the disk returned status {found} at block slot {place}")
        }
        Some(ErrorCode::BlockDamaged) => {
            format!(
                "the disk's block slot {place} is damaged: expected block {expected}, found {found}"
            )
        }
        Some(ErrorCode::BlockStale) => {
            format!("the disk's block slot {place} holds block {found}, not {expected}")
        }
        Some(ErrorCode::BlockLost) => {
            format!("block {expected} was flushed; at boot its slot {place} holds block {found}")
        }
        Some(ErrorCode::DiskUnusable) => {
            format!("the disk at {place:#x} is unusable: it reports {found:#x}")
        }
        Some(ErrorCode::BadParams) => "the boot parameters are damaged".into(),
        Some(ErrorCode::Panic) => format!("the guest program failed at line {place}"),
        Some(ErrorCode::SharedCountStale) => {
            format!(
                "the page shared by all vCPUs is stale: it counts {found} increments, expected {expected}"
            )
        }
        None => format!(
            "unknown failure {} ({place:#x}, {expected:#x}, {found:#x})",
            report.error_code
        ),
    }
}
