//! A LUN with one fully written disk. Its records are computed on demand, so a disk of any size needs no storage.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex};

use cluster_model::storage::lun::{HostKey, LunFileId};
use host_util::lock::MutexExt;
use lun_layout::{Device, Identity, SEGMENT_BYTES};
use lun_server::{Array, Attach, Registrations, ServerError};
use uuid::Uuid;
use xxhash_rust::xxh3::xxh3_64_with_seed;

pub const IDENTITY: Identity = Identity {
    volume: Uuid::nil(),
    cluster: Uuid::nil(),
};
/// The disk, which has token 1. All of its bytes are 1.
pub const FILE: LunFileId = LunFileId {
    head: 0,
    serial: 0,
    nonce: 0,
};
const NAME: &str = "full.raw";

const PAGE_BYTES: usize = 4096;
const GROUP_SEGMENTS: u64 = 8192;

type Hook = Arc<dyn Fn(u64, usize) + Send + Sync>;

/// Clones share the contents.
#[derive(Clone)]
pub struct FullLun {
    segments: u32,
    written: Arc<Mutex<BTreeMap<u64, Vec<u8>>>>,
    hook: Arc<Mutex<Option<Hook>>>,
}

impl FullLun {
    pub fn new(disk_bytes: u64) -> FullLun {
        FullLun {
            segments: (disk_bytes / SEGMENT_BYTES) as u32,
            written: Arc::default(),
            hook: Arc::default(),
        }
    }

    /// Returns the same LUN with a hook of its own.
    pub fn for_another_host(&self) -> FullLun {
        FullLun {
            hook: Arc::default(),
            ..self.clone()
        }
    }

    /// Calls `hook` before each read of records or data, with its offset and length.
    pub fn before_reads(&self, hook: impl Fn(u64, usize) + Send + Sync + 'static) {
        *self.hook.locked() = Some(Arc::new(hook));
    }

    /// Follows the format in `storage/lun/src/lib.rs`.
    fn compute(&self, page: &mut [u8], offset: u64) {
        page.copy_from_slice(&[0; PAGE_BYTES]);
        match (offset / SEGMENT_BYTES).checked_sub(1) {
            None => {
                page[..9].copy_from_slice(b"BATONLUN\x01");
                put(page, 12, self.segments);
            }
            Some(unit) if unit.is_multiple_of(GROUP_SEGMENTS + 1) => {
                let first = unit / (GROUP_SEGMENTS + 1) * GROUP_SEGMENTS;
                self.record(
                    page,
                    (first + offset % SEGMENT_BYTES / PAGE_BYTES as u64) as u32,
                );
            }
            Some(_) => return page.fill(1),
        }
        for (number, sector) in page.as_chunks_mut::<512>().0.iter_mut().enumerate() {
            let seed = xxh3_64_with_seed(&[0; 16], offset + number as u64 * 512);
            let sum = xxh3_64_with_seed(&sector[..504], seed);
            sector[504..].copy_from_slice(&sum.to_le_bytes());
        }
    }

    fn record(&self, page: &mut [u8], segment: u32) {
        (page[0], page[1], page[4]) = (3, 20, 1);
        put(page, 8, segment);
        if segment + 1 < self.segments {
            put(page, 12, segment + 2);
        }
        if segment == 0 {
            (page[0], page[2], page[40]) = (1, NAME.len() as u8, 1);
            page[32..40].copy_from_slice(&(u64::from(self.segments) * SEGMENT_BYTES).to_le_bytes());
            page[48..][..NAME.len()].copy_from_slice(NAME.as_bytes());
        }
        for slot in 0..32u32 {
            put(page, 512 + 4 * slot as usize, segment * 32 + slot + 1);
        }
    }
}

fn put(page: &mut [u8], at: usize, number: u32) {
    [page[at], page[at + 1], page[at + 2], page[at + 3]] = number.to_le_bytes();
}

impl Device for FullLun {
    fn size_bytes(&self) -> io::Result<u64> {
        let segments = u64::from(self.segments);
        Ok((1 + segments.div_ceil(GROUP_SEGMENTS) + segments) * SEGMENT_BYTES)
    }

    fn sector_bytes(&self) -> u64 {
        PAGE_BYTES as u64
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let hook = self.hook.locked().clone();
        if let Some(hook) = hook.filter(|_| offset >= SEGMENT_BYTES) {
            hook(offset, buffer.len());
        }
        for (page, at) in buffer
            .chunks_mut(PAGE_BYTES)
            .zip((offset..).step_by(PAGE_BYTES))
        {
            self.compute(page, at);
        }
        let end = offset + buffer.len() as u64;
        for (at, page) in self.written.locked().range(offset..end) {
            buffer[(at - offset) as usize..][..PAGE_BYTES].copy_from_slice(page);
        }
        Ok(())
    }

    fn write_at(&self, data: &[u8], offset: u64) -> io::Result<()> {
        let pages = data.chunks(PAGE_BYTES).map(<[u8]>::to_vec);
        self.written
            .locked()
            .extend((offset..).step_by(PAGE_BYTES).zip(pages));
        Ok(())
    }

    fn zero(&self, offset: u64, length: u64) -> io::Result<()> {
        self.write_at(&vec![0; length as usize], offset)
    }

    fn flush(&self) -> io::Result<()> {
        Ok(())
    }
}

impl Array for FullLun {
    fn registrations(&self) -> io::Result<Option<Registrations>> {
        Ok(None)
    }

    fn register(&self, _: HostKey) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn is_persistent(&self) -> io::Result<bool> {
        Ok(false)
    }

    fn preempt(&self, _: HostKey, _: HostKey) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn paths(&self) -> BTreeSet<String> {
        ["path".to_owned()].into()
    }

    fn is_replaced(&self) -> bool {
        false
    }
}

impl Attach for FullLun {
    fn attach(&self) -> Result<Arc<dyn Array>, ServerError> {
        Ok(Arc::new(self.clone()))
    }
}
