//! Parses a block request (virtio 1.x, section 5.2.6), and executes it behind the gate without the write queue.

use std::sync::Arc;

use bytes::Bytes;
use monitor_core::hypervisor::Disk;
use storage_disk::disk::DiskError;
use virtio_queue::DescriptorChain;
use vm_memory::{Bytes as _, GuestAddress, GuestMemoryMmap};

use super::{Backend, SECTOR_BYTES, SEGMENTS_MAX, ServeError, u32_at, u64_at};

const READ: u32 = 0;
const WRITE: u32 = 1;
const FLUSH: u32 = 4;

const OK: u8 = 0;
const IO_ERROR: u8 = 1;
const UNSUPPORTED: u8 = 2;

const HEADER_BYTES: usize = 16;
/// The largest request, as with NBD.
const BYTES_MAX: usize = 32 << 20;

pub(super) struct Request {
    head: u16,
    kind: u32,
    offset: u64,
    segments: Vec<(GuestAddress, usize)>,
    /// The size of all segments.
    pub bytes: usize,
    status: GuestAddress,
}

pub(super) struct Completion {
    pub head: u16,
    /// The size of the request.
    pub bytes: usize,
    /// The bytes written to the guest, including the status.
    pub written: usize,
}

impl Request {
    /// The header and the status must each have their own descriptor.
    pub fn parse(
        mut chain: DescriptorChain<&GuestMemoryMmap>,
        memory: &GuestMemoryMmap,
    ) -> Result<Request, ServeError> {
        let head = chain.head_index();
        let first = chain.next().filter(|it| it.len() as usize == HEADER_BYTES);
        let mut header = [0_u8; HEADER_BYTES];
        memory.read_slice(&mut header, first.ok_or(ServeError::Chain)?.addr())?;
        let mut segments = Vec::new();
        let mut bytes = 0;
        for descriptor in chain.take(SEGMENTS_MAX as usize + 1) {
            let length = descriptor.len() as usize;
            if descriptor.has_next() {
                segments.push((descriptor.addr(), length));
                bytes += length;
            } else if length == 1 && descriptor.is_write_only() {
                return Ok(Request {
                    head,
                    kind: u32_at(&header, 0),
                    offset: u64_at(&header, 8).saturating_mul(SECTOR_BYTES),
                    segments,
                    bytes,
                    status: descriptor.addr(),
                });
            }
        }
        Err(ServeError::Chain)
    }

    pub fn is_write(&self) -> bool {
        self.kind == WRITE
    }

    pub async fn execute(self, backend: Arc<Backend>) -> Result<Completion, ServeError> {
        let memory = &backend.memory;
        let mut written = 1;
        let status = match self.kind {
            _ if self.bytes > BYTES_MAX => IO_ERROR,
            READ => match backend.read_disk(self.offset, self.bytes as u32).await {
                Ok(data) => {
                    self.scatter(memory, &data)?;
                    written += self.bytes;
                    OK
                }
                Err(_) => IO_ERROR,
            },
            WRITE if backend.read_only => IO_ERROR,
            WRITE => {
                let data = self.gather(memory)?;
                let result = backend.write_disk(self.offset, data).await;
                result.map_or(IO_ERROR, |()| OK)
            }
            FLUSH => backend.served.flush().await.map_or(IO_ERROR, |()| OK),
            _ => UNSUPPORTED,
        };
        memory.write_slice(&[status], self.status)?;
        Ok(Completion {
            head: self.head,
            bytes: self.bytes,
            written,
        })
    }

    fn scatter(&self, memory: &GuestMemoryMmap, mut data: &[u8]) -> Result<(), ServeError> {
        for &(address, length) in &self.segments {
            memory.write_slice(&data[..length], address)?;
            data = &data[length..];
        }
        Ok(())
    }

    /// Copies a write's data, because the disk may keep it for a replay after the guest has reused the buffer.
    fn gather(&self, memory: &GuestMemoryMmap) -> Result<Bytes, ServeError> {
        let mut data = Vec::<u8>::with_capacity(self.bytes);
        for &(address, length) in &self.segments {
            memory.write_all_volatile_to(address, &mut data, length)?;
        }
        Ok(Bytes::from(data))
    }
}

impl Backend {
    async fn read_disk(&self, offset: u64, length: u32) -> Result<Bytes, DiskError> {
        let admitted = self.served.gate.admitted_owned().await;
        let read = || self.served.disk.read(offset, length);
        self.served.complete(admitted, read).await
    }

    async fn write_disk(&self, offset: u64, data: Bytes) -> Result<(), DiskError> {
        if !self.has_write_cache || self.served.flushes.lock().unwrap().begin_write() {
            return self.served.write_through(offset, data).await;
        }
        let admitted = self.served.gate.admitted_owned().await;
        let write = || self.served.disk.write(offset, data.clone());
        let result = self.served.complete(admitted, write).await;
        self.served.flushes.lock().unwrap().changed();
        result
    }
}
