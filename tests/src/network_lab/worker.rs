//! Observes the worker guest from outside the cluster: its replies to pings, and its disk on the storage server.

use std::fs::File;
use std::io::Read;
use std::net::SocketAddr;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::Context;
use host_util::lock::MutexExt;
use socket2::{Domain, Protocol, Socket, Type};

use crate::pc;

const PING_INTERVAL: Duration = Duration::from_millis(20);
/// The ICMP types (RFC 792), and the length of an IP header without options.
const ECHO_REQUEST: u8 = 8;
const ECHO_REPLY: u8 = 0;
const IP_HEADER_BYTES: usize = 20;

/// The layout of the worker's partition; see `tests/guests/pc/worker.c`.
const MAGIC: &[u8] = b"worker\0\0";
const BLOCK_BYTES: usize = 4096;
const RING_BLOCKS: usize = 256;
const SECTOR_BYTES: usize = 512;

/// Pings the guest until it is dropped.
pub struct Pings(Arc<Mutex<Replies>>);

struct Replies {
    count: u64,
    last: Instant,
    longest_gap: Duration,
}

impl Pings {
    pub(super) fn start() -> anyhow::Result<Pings> {
        let guest = SocketAddr::new(pc::ADDRESS.parse()?, 0).into();
        let mut socket = Socket::new(Domain::IPV4, Type::RAW, Some(Protocol::ICMPV4))
            .context("cannot open a raw socket")?;
        socket.set_read_timeout(Some(PING_INTERVAL))?;
        let replies = Arc::new(Mutex::new(Replies {
            count: 0,
            last: Instant::now(),
            longest_gap: Duration::ZERO,
        }));
        let shared = Arc::downgrade(&replies);
        std::thread::spawn(move || {
            // The type, the checksum, and the identifier 1.
            let request = [ECHO_REQUEST, 0, !ECHO_REQUEST, 0xfe, 0, 1, 0, 0];
            let mut packet = [0; 128];
            while let Some(replies) = shared.upgrade() {
                // The guest may be unreachable.
                let _ = socket.send_to(&request, &guest);
                let next = Instant::now() + PING_INTERVAL;
                while Instant::now() < next && socket.read(&mut packet).is_ok() {
                    if packet[IP_HEADER_BYTES] == ECHO_REPLY {
                        let mut replies = replies.locked();
                        replies.longest_gap = replies.longest_gap.max(replies.last.elapsed());
                        (replies.count, replies.last) = (replies.count + 1, Instant::now());
                    }
                }
            }
        });
        Ok(Pings(replies))
    }

    pub fn replies(&self) -> u64 {
        self.0.locked().count
    }

    /// The longest time without a reply since [`Pings::reset`], including the present one.
    pub fn longest_gap(&self) -> Duration {
        let replies = self.0.locked();
        replies.longest_gap.max(replies.last.elapsed())
    }

    pub(super) fn reset(&self) {
        let mut replies = self.0.locked();
        (replies.longest_gap, replies.last) = (Duration::ZERO, Instant::now());
    }
}

/// The worker's disk file.
pub struct Disk {
    file: File,
    partition: u64,
}

/// The contents of the worker's partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Written {
    pub boots: u64,
    /// The number of the newest block.
    pub block: u64,
}

impl Disk {
    pub(super) fn open(path: &Path) -> anyhow::Result<Disk> {
        let content = std::fs::read(path).with_context(|| path.display().to_string())?;
        let mut sectors = content.chunks(SECTOR_BYTES);
        let sector = sectors.rposition(|sector| sector.starts_with(MAGIC));
        Ok(Disk {
            file: File::open(path)?,
            partition: (sector.context("no partition of the worker")? * SECTOR_BYTES) as u64,
        })
    }

    pub fn read(&self) -> anyhow::Result<Written> {
        let word = |offset: usize| {
            let mut bytes = [0; 8];
            let at = self.partition + offset as u64;
            self.file.read_exact_at(&mut bytes, at)?;
            anyhow::Ok(u64::from_le_bytes(bytes))
        };
        let mut block = 0;
        for place in 1..=RING_BLOCKS {
            block = block.max(word(place * BLOCK_BYTES)?);
        }
        let boots = word(MAGIC.len())?;
        Ok(Written { boots, block })
    }
}
