//! The built-in test guest: its boot disk, and the console protocol that `cli/guest/guest.s` describes.

#[cfg(test)]
mod tests;

use std::io::Write;
use std::time::{Duration, Instant};

use proto::admin::{VmConsoleInput, VmConsoleOutput};
use tempfile::NamedTempFile;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use crate::client::{CliError, Connection};

const CODE: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/validation-guest.bin"));
/// The BIOS needs at least one whole cylinder.
const DISK_BYTES: u64 = 1 << 20;
/// The time over which the guest's clock rates are measured.
const WINDOW: Duration = Duration::from_millis(500);
/// A busy host may not run the guest at all during one window, so a timer counts as stopped only after this many.
const WINDOWS_MAX: usize = 10;
/// Longer console lines are not reports.
const LINE_BYTES_MAX: usize = 512;

/// Writes the guest's disk to a temporary file.
pub(super) fn disk_file() -> Result<NamedTempFile, CliError> {
    if CODE.get(510..512) != Some(&[0x55, 0xaa]) {
        return Err(CliError::local(
            "only a clusterctl built on x86-64 has the built-in guest; run it on a node, or use --image",
        ));
    }
    let mut file = NamedTempFile::new()?;
    file.write_all(CODE)?;
    file.as_file().set_len(DISK_BYTES)?;
    Ok(file)
}

/// One report of the guest. Counters run from its boot.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Counters {
    pub tag: u64,
    /// Differs between boots.
    pub seed: u64,
    pub pages: u64,
    pub memory_errors: u64,
    pub disk_writes: u64,
    pub disk_errors: u64,
    pub pit_ticks: u64,
    pub apic_ticks: u64,
    pub tsc: u64,
    pub tsc_reversals: u64,
    /// 0 without kvmclock.
    pub kvmclock_ns: u64,
    pub kvmclock_reversals: u64,
    pub cpu_hash: u64,
}

impl Counters {
    fn parse(line: &str) -> Option<Counters> {
        let mut words = line.strip_prefix("baton ")?.split(' ');
        let mut next = || u64::from_str_radix(words.next()?, 16).ok();
        Some(Counters {
            tag: next()?,
            seed: next()?,
            pages: next()?,
            memory_errors: next()?,
            disk_writes: next()?,
            disk_errors: next()?,
            pit_ticks: next()?,
            apic_ticks: next()?,
            tsc: next()?,
            tsc_reversals: next()?,
            kvmclock_ns: next()?,
            kvmclock_reversals: next()?,
            cpu_hash: next()?,
        })
    }
}

/// A report, which the guest made between two instants of this host's clock.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sample {
    pub counters: Counters,
    pub requested: Instant,
    pub received: Instant,
}

/// The reports before and after a verification on one node.
#[derive(Clone, Copy, Debug)]
pub(super) struct Visit {
    pub first: Sample,
    pub last: Sample,
}

/// Has the guest verify itself on its current node. Without a previous visit, this first waits for its boot.
pub(super) async fn visit(
    connection: &mut Connection,
    vm: &str,
    previous: Option<&Visit>,
) -> Result<Visit, CliError> {
    let (input, requests) = mpsc::channel(1);
    let opening = VmConsoleInput {
        name: vm.to_owned(),
        data: Vec::new(),
    };
    input.send(opening).await.map_err(|_| closed())?;
    let output = connection
        .api
        .vm_console(ReceiverStream::new(requests))
        .await?;
    let mut console = Console {
        input,
        output: output.into_inner(),
        line: String::new(),
        tag: previous.map_or(0, |visit| visit.last.counters.tag),
    };
    if previous.is_none() {
        console.receive().await?;
    }
    let first = console.request('r').await?;
    let mut last = console.request('v').await?;
    for _ in 0..WINDOWS_MAX {
        tokio::time::sleep(WINDOW).await;
        last = console.request('r').await?;
        let (before, after) = (first.counters, last.counters);
        if after.pit_ticks > before.pit_ticks && after.apic_ticks > before.apic_ticks {
            break;
        }
    }
    Ok(Visit { first, last })
}

fn closed() -> CliError {
    CliError::local("the guest's console was closed, because the VM stopped or left its node")
}

struct Console {
    input: mpsc::Sender<VmConsoleInput>,
    output: Streaming<VmConsoleOutput>,
    line: String,
    /// The tag of the last request. It distinguishes the answer from earlier output, which a console replays.
    tag: u64,
}

impl Console {
    async fn request(&mut self, letter: char) -> Result<Sample, CliError> {
        self.tag += 1;
        let request = VmConsoleInput {
            name: String::new(),
            data: format!("{}{letter}", self.tag).into_bytes(),
        };
        let requested = Instant::now();
        self.input.send(request).await.map_err(|_| closed())?;
        let counters = self.receive().await?;
        Ok(Sample {
            counters,
            requested,
            received: Instant::now(),
        })
    }

    async fn receive(&mut self) -> Result<Counters, CliError> {
        loop {
            for byte in self.output.message().await?.ok_or_else(closed)?.data {
                if byte == b'\n' {
                    let report = Counters::parse(&std::mem::take(&mut self.line));
                    if let Some(counters) = report.filter(|it| it.tag == self.tag) {
                        return Ok(counters);
                    }
                } else if self.line.len() < LINE_BYTES_MAX {
                    self.line.push(byte.into());
                }
            }
        }
    }
}
