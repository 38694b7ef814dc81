//! Stores thin files on a block device that several hosts share. `docs/design/lun-layout.md` describes the format.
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
//! | `chain` | Loads and verifies a file's records |
//! | `reader` | Reads a file that another host may be writing |
//! | `pool` | The free segments that one host may use |
//! | `writer` | Creates, writes and deletes a file |
//! | `scan` | Lists and checks everything on a LUN |
//!
//! Nothing here locks or fences. The caller gives each file one writer and each free segment to one pool, and ends a
//! former holder's I/O before it passes either on. All calls block.

#![forbid(unsafe_code)]

mod chain;
mod device;
mod error;
mod geometry;
mod label;
mod lun;
mod map;
mod pool;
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
pub use reader::Reader;
pub use record::{Attributes, FileId};
pub use scan::{FileSummary, Scan};
pub use writer::Writer;
