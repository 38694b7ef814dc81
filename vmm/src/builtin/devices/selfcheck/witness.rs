//! The witness file: records the guest's completed flushes in a place that survives any node's failure.
//!
//! The monitor that runs the guest appends one line per event:
//!
//! ```text
//! found 96 life 3        a guest booted and found its disk intact up to block 96
//! flushed 100 life 3     a flush completed: every later boot must find block 100 and all before it
//! ```
//!
//! A boot that finds less than the last flushed number has lost data.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use crate::builtin::guest::abi::{FLAG_SCANNED, Report};

/// The file's writer.
#[derive(Debug)]
pub struct Witness {
    path: PathBuf,
    file: File,
}

/// The witness cannot be written.
#[derive(Debug, thiserror::Error)]
#[error("cannot append to the witness file {path}: {source}")]
pub struct WitnessError {
    path: PathBuf,
    source: io::Error,
}

impl Witness {
    /// Opens or creates the file.
    pub fn open(path: PathBuf) -> Result<Self, WitnessError> {
        match OpenOptions::new().append(true).create(true).open(&path) {
            Ok(file) => Ok(Self { path, file }),
            Err(source) => Err(WitnessError { path, source }),
        }
    }

    /// Appends the events between `before` and `report`.
    pub fn note(&mut self, before: Option<&Report>, report: &Report) -> Result<(), WitnessError> {
        let mut lines = String::new();
        let known = before.filter(|before| before.life == report.life);
        let scanned = |report: &Report| report.flags & FLAG_SCANNED != 0;
        if scanned(report) && !known.is_some_and(scanned) {
            lines += &format!("found {} life {}\n", report.found_at_boot, report.life);
        }
        if report.flushed > known.map_or(0, |before| before.flushed) {
            lines += &format!("flushed {} life {}\n", report.flushed, report.life);
        }
        if lines.is_empty() {
            return Ok(());
        }
        // A single write keeps the lines of two monitors from interleaving.
        self.file
            .write_all(lines.as_bytes())
            .map_err(|source| WitnessError {
                path: self.path.clone(),
                source,
            })
    }
}

/// One line of the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WitnessEvent {
    /// A boot found its disk intact up to block `number`.
    Found {
        number: u64,
        /// Counts the boots from this disk.
        life: u64,
    },
    /// A flush that covers `number` completed.
    Flushed {
        number: u64,
        /// Counts the boots from this disk.
        life: u64,
    },
}

/// A boot that found less than had been flushed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "a guest found its disk intact up to block {found}, but block {flushed} had already been flushed"
)]
pub struct Loss {
    pub found: u64,
    pub flushed: u64,
}

/// Reads a witness file.
pub fn read(path: &Path) -> io::Result<Vec<WitnessEvent>> {
    let text = std::fs::read_to_string(path)?;
    text.lines()
        .map(|line| {
            let words: Vec<&str> = line.split(' ').collect();
            let event = match words[..] {
                [kind, number, "life", life] => match (kind, number.parse(), life.parse()) {
                    ("found", Ok(number), Ok(life)) => Some(WitnessEvent::Found { number, life }),
                    ("flushed", Ok(number), Ok(life)) => {
                        Some(WitnessEvent::Flushed { number, life })
                    }
                    _ => None,
                },
                _ => None,
            };
            event.ok_or_else(|| {
                io::Error::new(
                    io::ErrorKind::InvalidData,
                    format!("invalid line in the witness file: {line:?}"),
                )
            })
        })
        .collect()
}

/// Every loss that the events show.
pub fn losses(events: &[WitnessEvent]) -> Vec<Loss> {
    let mut promised = 0;
    let mut losses = Vec::new();
    for event in events {
        match *event {
            WitnessEvent::Flushed { number, .. } => promised = promised.max(number),
            WitnessEvent::Found { number: found, .. } if found < promised => {
                losses.push(Loss {
                    found,
                    flushed: promised,
                });
                // Report each loss once: later boots are compared with what remained.
                promised = found;
            }
            WitnessEvent::Found { .. } => {}
        }
    }
    losses
}
