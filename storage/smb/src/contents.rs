//! Reads, writes and zeroes a file's bytes.

use std::ops::Range;

use bytes::{Buf, Bytes};
use futures::future::{join_all, try_join_all};
use session_store::{Result, StoreError};
use smb2::Frame;
use smb2::msg::ioctl::IoctlResponse;
use smb2::msg::query_info::QueryInfoResponse;
use smb2::msg::write::WriteResponse;
use smb2::types::status::NtStatus;

use crate::handle::Handle;
use crate::layout::SharePath;
use crate::link::{decode, detached};
use crate::request::{self, Request};
use crate::status::{is_unsupported, malformed};
use crate::tree::Tree;

/// The range of one zeroing request. Samba answers nothing else meanwhile, not even ECHO.
const ZERO_BYTES_MAX: u64 = 256 << 20;
/// The zeroes that are written at once on a server that cannot zero.
const ZERO_WRITE_BYTES: u64 = 4 << 20;
/// The ranges that one search for data examines, in turn. Samba lists all extents in a range, and fails if they do not
/// fit into the reply. Those of the first range fit even if every other 4 KiB block is a hole.
const SEARCH_BYTES: [u64; 4] = [16 << 20, 256 << 20, 4 << 30, 1 << 40];

impl Handle {
    /// Reads `length` bytes, or fewer at the end of the file.
    pub(crate) async fn read(&self, offset: u64, length: u32) -> Result<Bytes> {
        let chunks = split(offset, length.into(), self.tree.chunk_bytes.into())?;
        let reads = chunks.map(|chunk| async move {
            let length = (chunk.end - chunk.start) as u32;
            let request = request::read(self.id, chunk.start, length);
            let data = read_data(&self.tree, &self.path, self.transfer(request).await?)?;
            match data.len().cmp(&(length as usize)) {
                std::cmp::Ordering::Greater => Err(malformed("a read is too long")),
                order => Ok((data, order.is_lt())),
            }
        });
        let mut parts = Vec::new();
        for (data, is_short) in try_join_all(reads).await? {
            parts.push(data);
            if is_short {
                break;
            }
        }
        Ok(match parts.len() {
            1 => parts.remove(0),
            _ => parts.concat().into(),
        })
    }

    pub(crate) async fn write(&self, offset: u64, data: Bytes) -> Result<()> {
        let chunks = split(offset, data.len() as u64, self.tree.chunk_bytes.into())?;
        let writes = chunks.map(|chunk| {
            let part = (chunk.start - offset) as usize..(chunk.end - offset) as usize;
            self.write_chunk(chunk.start, data.slice(part))
        });
        // Every chunk is awaited, so that none lands after a failure was reported. A lost session outranks the rest.
        let failures = join_all(writes).await.into_iter().filter_map(Result::err);
        let worst = failures.max_by_key(|it| matches!(it, StoreError::Lost(_)));
        worst.map_or(Ok(()), Err)
    }

    pub(crate) async fn zero(&self, offset: u64, length: u64) -> Result<()> {
        for range in split(offset, length, ZERO_BYTES_MAX)? {
            let request = request::zero(self.id, range.start, range.end);
            let reply = self.send(request).await?;
            if is_unsupported(reply.header.status) {
                return self.write_zeroes(range.start..offset + length).await;
            }
            self.check(&reply)?;
        }
        Ok(())
    }

    /// Implements [`session_store::File::next_data`].
    pub(crate) async fn next_data(&self, offset: u64) -> Result<Option<Range<u64>>> {
        let size_bytes = self.size().await?;
        let mut start = offset;
        for length in SEARCH_BYTES {
            if start >= size_bytes {
                break;
            }
            let length = length.min(size_bytes - start);
            let end = start + length;
            let request = request::query_ranges(self.id, start, length);
            let reply = self.send(request).await?;
            match reply.header.status {
                status if is_unsupported(status) => return Ok(Some(start..size_bytes)),
                NtStatus::BUFFER_TOO_SMALL if start == offset => return Ok(Some(start..end)),
                NtStatus::BUFFER_TOO_SMALL => break,
                NtStatus::BUFFER_OVERFLOW => {}
                _ => self.check(&reply)?,
            }
            let ranges = decode::<IoctlResponse>(&reply)?.output_data;
            if !ranges.is_empty() {
                let (first, length) = (number_at(&ranges, 0)?, number_at(&ranges, 8)?);
                let within = |position: u64| position.clamp(start, end);
                return Ok(Some(within(first)..within(first.saturating_add(length))));
            }
            start = end;
        }
        Ok((start < size_bytes).then_some(start..start))
    }

    /// Returns the current size.
    pub(crate) async fn size(&self) -> Result<u64> {
        let reply = self.call(request::query_size(self.id)).await?;
        number_at(&decode::<QueryInfoResponse>(&reply)?.output_buffer, 8)
    }

    pub(crate) async fn set_size(&self, size_bytes: u64) -> Result<()> {
        end_of(0, size_bytes)?;
        let request = request::set_size(self.id, size_bytes);
        self.call(request).await.map(drop)
    }

    async fn write_chunk(&self, mut offset: u64, mut data: Bytes) -> Result<()> {
        // After a short write, the attempt to write the rest brings the reason.
        while !data.is_empty() {
            let request = request::write(self.id, offset, data.clone());
            let reply = self.transfer(request).await?;
            self.check(&reply)?;
            let count = decode::<WriteResponse>(&reply)?.count as usize;
            if count == 0 || count > data.len() {
                return Err(malformed("a write has an impossible length"));
            }
            data.advance(count);
            offset += count as u64;
        }
        Ok(())
    }

    async fn write_zeroes(&self, range: Range<u64>) -> Result<()> {
        // Like the server's zeroing, this does not extend the file.
        let end = range.end.min(self.size().await?);
        let length = end.saturating_sub(range.start);
        let zeroes = Bytes::from(vec![0; length.min(ZERO_WRITE_BYTES) as usize]);
        for part in split(range.start, length, ZERO_WRITE_BYTES)? {
            let data = zeroes.slice(..(part.end - part.start) as usize);
            self.write(part.start, data).await?;
        }
        Ok(())
    }

    /// Sends a read or write once there is room for it.
    async fn transfer(&self, request: Request) -> Result<Frame> {
        let tree = self.tree.clone();
        let room = (tree.transfers.clone()).acquire_many_owned(request.credits.into());
        let room = room.await;
        detached(async move {
            let _room = room;
            Ok(tree.send_attached(&[request]).await?.remove(0))
        })
        .await
    }
}

/// Returns the data in the reply to a read, without copying it.
pub(crate) fn read_data(tree: &Tree, path: &SharePath, reply: Frame) -> Result<Bytes> {
    if reply.header.status == NtStatus::END_OF_FILE {
        return Ok(Bytes::new());
    }
    tree.check(&reply, path)?;
    // MS-SMB2 2.2.20: the data's offset is the third byte, and its length is the second 32-bit word.
    let fields = number_at(&reply.body, 0)?;
    let (start, length) = (usize::from((fields >> 16) as u8), (fields >> 32) as usize);
    if start + length > reply.raw.len() {
        return Err(malformed("a read is truncated"));
    }
    Ok(Bytes::from(reply.raw).slice(start..start + length))
}

/// Returns the 64-bit number at `offset` in a reply's payload.
pub(crate) fn number_at(payload: &[u8], offset: usize) -> Result<u64> {
    let mut rest = payload.get(offset..).unwrap_or_default();
    rest.try_get_u64_le().map_err(malformed)
}

fn split(offset: u64, length: u64, step: u64) -> Result<impl Iterator<Item = Range<u64>>> {
    let end = end_of(offset, length)?;
    let starts = (offset..end).step_by(step as usize);
    Ok(starts.map(move |start| start..end.min(start + step)))
}

/// Offsets are signed on the server, and a write at -1 appends.
fn end_of(offset: u64, length: u64) -> Result<u64> {
    let end = offset.checked_add(length);
    end.filter(|&end| i64::try_from(end).is_ok())
        .ok_or_else(|| StoreError::Invalid("the size or offset is too large for a file".into()))
}
