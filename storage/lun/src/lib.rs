//! Stores thin files on a block device that several hosts share.
//!
//! This page specifies the format. `docs/design/luns.md` explains how a cluster keeps its contract, and
//! `storage-broker check-lun` verifies a LUN.
//!
//! | Module | Purpose |
//! |---|---|
//! | `geometry` | Sizes, limits and offsets |
//! | `error` | Errors and kinds of damage |
//! | `device` | Direct I/O on a block device or a file |
//! | `sector` | Checksummed metadata sectors |
//! | `label` | The LUN's identity and size |
//! | `record` | A segment's owner and block map |
//! | `lun` | Formats, opens and grows a LUN; reads and writes records |
//! | `map` | A file's block map in memory |
//! | `read_ahead` | Reads records in large, concurrent requests |
//! | `chain` | Loads and verifies a file's records |
//! | `reader` | Reads a file that another host may be writing |
//! | `pool` | The free segments that one host may use |
//! | `writer` | Creates, writes, trims and deletes a file |
//! | `scan` | Lists and checks everything on a LUN |
//!
//! Nothing here locks or fences. All calls block.
//!
//! # Contract
//!
//! The layout has no locks on the device, because COMPARE AND WRITE is missing or not atomic on some targets. Its caller guarantees:
//!
//! - Each file has one writer. Deleting a file counts as writing it.
//! - Each free segment is in at most one host's *pool*.
//! - One host at a time formats or grows the LUN.
//! - All I/O of a former holder has ended before any of these rights passes on.
//! - An interrupted deletion is repeated before any pool is reclaimed, because both report the file's segments as free.
//! - A segment is in no pool that may be reclaimed while it is released or unmapped.
//! - No host writes during a scan.
//! - The array does not lose its write cache under an open writer. A mounted file system would not survive that either.
//!
//! The device must write each 512 bytes atomically. A power loss may keep any subset of the unflushed sectors.
//!
//! In return, a flushed write survives every crash, a file never shows another file's data, and any host can read a file without a lock.
//!
//! # Format
//!
//! The device consists of units of 32 MiB. A larger device gets more segments and tables, and nothing moves.
//!
//! ```text
//!  labels │ table │ segments 0 … 8191 │ table │ segments 8192 … 16383 │ …
//! ```
//!
//! A table has a 4 KiB *record* for each segment of its group. A file is a chain of segments, starting at its *head*. Each segment is
//! divided into *slots* of the file's block size, and its record says which block each slot holds. Disks use 1 MiB blocks. Snapshot
//! files use 64 KiB, because their contents are scattered.
//!
//! Numbers are little-endian, and unlisted bytes are zero. Each 512-byte metadata sector ends with the XXH3-64 of its first 504 bytes. The
//! seed is the XXH3-64 of the volume's UUID, seeded with the sector's byte offset. Free records have checksums too, so an erased record
//! counts as damaged.
//!
//! Fence tests may overwrite the 64 KiB at 8 MiB. The 4 MiB at 16 MiB hold the heartbeats of nodes, and are not initialized.
//! The label is one sector, with copies at 0 and 3 MiB:
//!
//! | Offset | Bytes | Field |
//! |---|---|---|
//! | 0 | 8 | `BATONLUN` |
//! | 8 | 4 | Version: 1 |
//! | 12 | 4 | Formatted segments; the smaller count of the two copies applies |
//! | 16, 32 | 16 each | The UUIDs of the volume and of the cluster |
//!
//! A record stores segment and block numbers plus one, and zero for none:
//!
//! | Offset | Bytes | Field |
//! |---|---|---|
//! | 0 | 1 | Kind: 0 free, 1 head, 2 deleted head, 3 extension |
//! | 1 | 1 | Base-2 logarithm of the block size: 16 or 20 |
//! | 2 | 1 | Length of the name (head only) |
//! | 4, 8, 12 | 4 each | The head, the previous and the next segment |
//! | 16 | 16 | The file's UUID |
//! | 32, 40 | 8 each | Size in bytes, and fencing token (head only) |
//! | 48 | 255 | Name in UTF-8 (head only) |
//! | 304 | 8 | The number of segments that the file has released (head only) |
//! | 312, 316 | 4 each | The *bypass*: the segments before and after the last released one. It overrides their links (head only) |
//! | 512 | 4 each | The block in each slot, 126 to a sector |
//!
//! A segment is in use if a chain reaches it from a head. Any other record is a leftover, so a crash needs no replay or repair.
//!
//! # Order of writes
//!
//! | Operation | Steps |
//! |---|---|
//! | Format | Check that 4 MiB are zero at each end and at the first table, write a label with no segments, then grow |
//! | Grow | Write free records, flush, update the labels |
//! | Create | Zero a segment and free its record, flush, write the head, flush |
//! | First write to a block | Write into a zeroed slot. The next flush writes the entry; either without the other reads as a hole |
//! | Extend | Write the full record, zero a segment and write its record, flush, write the link, flush |
//! | Change of writer | Record the token, flush. Before the first allocation, zero the free slots and flush |
//! | Release a segment of zeroes | Write the previous bypass into its two records, flush, write the new bypass into the head, flush |
//! | Delete | Mark the head, flush. The segments may then be unmapped |
//! | Read on another host | Read the data, then check the head and its bypass. For a hole or the last segment, also check the end of the chain |
//!
//! Entries never change. A migration's destination can therefore load the map early, and reads only its end at the cutover.
//! After a release, every reader loads the whole map again.
//!
//! On a device with 4 KiB sectors, a smaller write reads and rewrites its sector, while the file's other writes wait.
//!
//! # Limits
//!
//! - A LUN has at most 512 TiB, and a file 64 TiB. Each file takes at least one segment.
//! - Files are opened by head and UUID. Names need not be unique, and only a scan lists them.
//! - A file keeps its first and last segment, and every segment that has any data.
//! - Without WRITE SAME or Write Zeroes, the host writes each new segment's zeroes itself, so first writes send twice the data.
//! - Records have no second copy. A file with a broken chain or a wrong checksum cannot be opened or deleted, and a scan does not free its segments.
//! - Guest data has no checksums. A record that the array silently returns to an earlier version is not detected.

#![forbid(unsafe_code)]

mod chain;
mod device;
mod error;
mod geometry;
mod label;
mod lun;
mod map;
mod pool;
mod read_ahead;
mod reader;
mod record;
mod scan;
mod sector;
mod writer;

pub use device::{Buffer, Device, DirectFile};
pub use error::{Damage, Defect, LunError};
pub use geometry::{BlockSize, HEARTBEATS_OFFSET, SCRATCH_OFFSET, SEGMENT_BYTES, Segment};
pub use label::Identity;
pub use lun::Lun;
pub use pool::Pool;
pub use reader::{Location, MapCheck, Reader};
pub use record::{Attributes, FileId};
pub use scan::{FileSummary, Scan};
pub use writer::Writer;
