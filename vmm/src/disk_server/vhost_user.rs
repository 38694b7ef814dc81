//! Serves a disk through memory that it shares with QEMU (vhost-user-blk; QEMU's docs/interop/vhost-user.rst).
//!
//! This is a prototype for measurements: it has one ring, no dirty log and no discard. One task answers the control messages and
//! serves the ring.

mod request;
mod ring;

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use monitor_core::hypervisor::{Disk, WatchedDisk};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixListener;
use tokio_util::sync::CancellationToken;
use virtio_queue::QueueT;
use vm_memory::{FileOffset, GuestAddress, GuestMemoryMmap, GuestRegionMmap};

use self::ring::Ring;
use super::{RequestGate, ServedDisk};
use crate::nvram::Nvram;
use crate::passed_files::receive;

const GET_FEATURES: u32 = 1;
const SET_FEATURES: u32 = 2;
const SET_OWNER: u32 = 3;
const SET_VRING_NUM: u32 = 8;
const SET_VRING_ADDR: u32 = 9;
const SET_VRING_BASE: u32 = 10;
const GET_VRING_BASE: u32 = 11;
const SET_VRING_KICK: u32 = 12;
const SET_VRING_CALL: u32 = 13;
const SET_VRING_ERR: u32 = 14;
const GET_PROTOCOL_FEATURES: u32 = 15;
const SET_PROTOCOL_FEATURES: u32 = 16;
const SET_VRING_ENABLE: u32 = 18;
const GET_CONFIG: u32 = 24;
const GET_MAX_MEM_SLOTS: u32 = 36;
const ADD_MEM_REG: u32 = 37;
const REM_MEM_REG: u32 = 38;

/// Version 1, and the reply bit.
const REPLY_FLAGS: u32 = 1 | (1 << 2);
const NEEDS_REPLY: u32 = 1 << 3;

const READ_ONLY: u64 = 1 << 5;
const FLUSH: u64 = 1 << 9;
const EVENT_INDEX: u64 = 1 << 29;
/// The others are SEG_MAX, INDIRECT_DESC, PROTOCOL_FEATURES and VERSION_1.
const FEATURES: u64 = FLUSH | EVENT_INDEX | (1 << 2) | (1 << 28) | (1 << 30) | (1 << 32);
/// REPLY_ACK, CONFIG and CONFIGURE_MEM_SLOTS, which libblkio requires.
const PROTOCOL_FEATURES: u64 = (1 << 3) | (1 << 9) | (1 << 15);

const SECTOR_BYTES: u64 = 512;
/// With its header and status, a request fits a ring of 256 descriptors.
const SEGMENTS_MAX: u32 = 254;
/// More than a VM's NUMA nodes and memory modules.
const REGIONS_MAX: usize = 256;
/// The largest message has a configuration space behind its offset, size and flags.
const PAYLOAD_BYTES_MAX: usize = 12 + 256;

#[derive(Debug, thiserror::Error)]
enum ServeError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Queue(#[from] virtio_queue::Error),
    #[error(transparent)]
    Memory(#[from] vm_memory::GuestMemoryError),
    #[error(transparent)]
    Mapping(#[from] vm_memory::mmap::FromRangesError),
    #[error(transparent)]
    Regions(#[from] vm_memory::GuestRegionCollectionError),
    #[error("message {0} is invalid or not supported")]
    Message(u32),
    #[error("a descriptor chain is not a block request")]
    Chain,
}

/// Everything that a request uses. A request keeps the version that it began with, and therefore its mappings.
#[derive(Clone)]
struct Backend {
    served: ServedDisk,
    memory: GuestMemoryMmap,
    read_only: bool,
    has_write_cache: bool,
}

/// Serves a disk on the current runtime until QEMU's one connection ends, or `closed` is cancelled.
pub(crate) fn serve(
    closed: CancellationToken,
    listener: std::os::unix::net::UnixListener,
    (disk, gate, nvram): (Arc<WatchedDisk>, Arc<RequestGate>, Arc<Nvram>),
    read_only: bool,
) -> io::Result<()> {
    let listener = UnixListener::from_std(listener)?;
    let served = ServedDisk {
        disk,
        gate,
        nvram: Some(nvram),
        queue: Arc::default(),
        flushes: Arc::default(),
    };
    let backend = Backend {
        served,
        memory: Default::default(),
        read_only,
        has_write_cache: false,
    };
    host_util::spawn(async move {
        // Tokio's budget would split each batch of requests. The ring limits its own turns.
        let running = tokio::task::coop::unconstrained(run(listener, backend));
        if let Some(Err(error)) = closed.run_until_cancelled(running).await {
            tracing::warn!(%error, "QEMU's vhost-user connection to a disk was lost");
        }
    });
    Ok(())
}

async fn run(listener: UnixListener, backend: Backend) -> Result<(), ServeError> {
    let (mut socket, _) = listener.accept().await?;
    drop(listener);
    let mut session = Session {
        backend: Arc::new(backend),
        regions: BTreeMap::new(),
        ring: Ring::new()?,
    };
    loop {
        let mut header = [0_u8; 12];
        let (length, file) = tokio::select! {
            biased;
            error = session.ring.serve(&session.backend) => return Err(error),
            received = receive(&socket, &mut header) => received?,
        };
        if length == 0 {
            return Ok(());
        }
        socket.read_exact(&mut header[length..]).await?;
        let (kind, flags) = (u32_at(&header, 0), u32_at(&header, 4));
        let mut payload = [0_u8; PAYLOAD_BYTES_MAX];
        let sent = payload.get_mut(..u32_at(&header, 8) as usize);
        socket
            .read_exact(sent.ok_or(ServeError::Message(kind))?)
            .await?;
        if kind == GET_VRING_BASE {
            session.ring.stop(&session.backend).await?;
        }
        let body = match session.answer(kind, &payload, file)? {
            Some(body) => body,
            None if flags & NEEDS_REPLY != 0 => vec![0; 8],
            None => continue,
        };
        let mut reply: Vec<u8> = [kind, REPLY_FLAGS, body.len() as u32]
            .map(u32::to_le_bytes)
            .concat();
        reply.extend(body);
        socket.write_all(&reply).await?;
    }
}

struct Session {
    backend: Arc<Backend>,
    /// Each region's address in QEMU and size, by its guest address.
    regions: BTreeMap<u64, (u64, u64)>,
    ring: Ring,
}

impl Session {
    /// Applies a message, and returns its reply if it has one.
    fn answer(
        &mut self,
        kind: u32,
        payload: &[u8; PAYLOAD_BYTES_MAX],
        file: Option<OwnedFd>,
    ) -> Result<Option<Vec<u8>>, ServeError> {
        let invalid = || ServeError::Message(kind);
        let number = |value: u64| Some(value.to_le_bytes().to_vec());
        let word = |index: usize| u64_at(payload, 8 * index);
        // It follows the index of a ring, or the offset in the configuration.
        let value = u32_at(payload, 4);
        match kind {
            GET_FEATURES if self.backend.read_only => return Ok(number(FEATURES | READ_ONLY)),
            GET_FEATURES => return Ok(number(FEATURES)),
            GET_PROTOCOL_FEATURES => return Ok(number(PROTOCOL_FEATURES)),
            GET_MAX_MEM_SLOTS => return Ok(number(REGIONS_MAX as u64)),
            GET_VRING_BASE => return Ok(number(u64::from(self.ring.queue.next_avail()) << 32)),
            GET_CONFIG if u32_at(payload, 0) == 0 => {
                let sectors = self.backend.served.size_bytes() / SECTOR_BYTES;
                let mut reply = vec![0_u8; PAYLOAD_BYTES_MAX];
                reply[..12].copy_from_slice(&payload[..12]);
                reply[12..20].copy_from_slice(&sectors.to_le_bytes());
                reply[24..28].copy_from_slice(&SEGMENTS_MAX.to_le_bytes());
                reply.truncate(12 + value as usize);
                return Ok(Some(reply));
            }
            SET_OWNER | SET_PROTOCOL_FEATURES | SET_VRING_ERR => {}
            SET_FEATURES => {
                self.ring.queue.set_event_idx(word(0) & EVENT_INDEX != 0);
                Arc::make_mut(&mut self.backend).has_write_cache = word(0) & FLUSH != 0;
            }
            ADD_MEM_REG if self.regions.len() < REGIONS_MAX => {
                let (start, size) = (word(1), word(2));
                let file = FileOffset::new(File::from(file.ok_or_else(invalid)?), word(4));
                let region = GuestRegionMmap::<()>::from_range(
                    GuestAddress(start),
                    size as usize,
                    Some(file),
                )?;
                let backend = Arc::make_mut(&mut self.backend);
                backend.memory = backend.memory.insert_region(Arc::new(region))?;
                self.regions.insert(start, (word(3), size));
            }
            REM_MEM_REG => {
                let (start, size) = (word(1), word(2));
                let backend = Arc::make_mut(&mut self.backend);
                backend.memory = backend.memory.remove_region(GuestAddress(start), size)?.0;
                self.regions.remove(&start);
            }
            SET_VRING_NUM => self.ring.queue.try_set_size(value as u16)?,
            SET_VRING_BASE => {
                // A stopped ring has no request in flight.
                self.ring.queue.set_next_avail(value as u16);
                self.ring.queue.set_next_used(value as u16);
            }
            SET_VRING_ADDR => {
                let address = |index: usize| self.translate(word(index)).ok_or_else(invalid);
                let (table, used, available) = (address(1)?, address(2)?, address(3)?);
                self.ring.queue.try_set_desc_table_address(table)?;
                self.ring.queue.try_set_used_ring_address(used)?;
                self.ring.queue.try_set_avail_ring_address(available)?;
            }
            SET_VRING_KICK => self.ring.start(file.ok_or_else(invalid)?)?,
            SET_VRING_CALL => self.ring.call = file.map(File::from),
            SET_VRING_ENABLE => self.ring.queue.set_ready(value != 0),
            _ => return Err(invalid()),
        }
        Ok(None)
    }

    fn translate(&self, qemu_address: u64) -> Option<GuestAddress> {
        self.regions.iter().find_map(|(&start, &(in_qemu, size))| {
            let offset = qemu_address.checked_sub(in_qemu)?;
            (offset < size).then(|| GuestAddress(start + offset))
        })
    }
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(std::array::from_fn(|index| bytes[at + index]))
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(std::array::from_fn(|index| bytes[at + index]))
}
