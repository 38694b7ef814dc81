//! Performs the operations on a LUN's files, once the log allows them. All calls block.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use cluster_model::storage::lun::{FoundFile, LunFileId, SegmentSet};
use cluster_model::{DEVICE_DISK, Token};
use lun_layout::{
    Attributes, BlockSize, Buffer, Device, FileId, Identity, Lun, LunError, Pool, Reader, Segment,
    Writer,
};
use uuid::Uuid;

use crate::error::{Result, ServerError};

/// The name of a file on the LUN until it is complete. No published file can have it.
const DRAFT_NAME: &str = ".baton-draft";

/// The organization of a device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    Layout(Identity),
    /// The device is one disk, and has nothing of Baton's on it.
    Whole,
}

/// An open LUN.
#[derive(Clone)]
pub(crate) enum Content {
    Layout(Lun),
    Whole(Arc<dyn Device>),
}

/// A file that this host holds.
pub(crate) enum HeldFile {
    Thin(Box<Writer>),
    Whole(Arc<dyn Device>),
}

/// The result of a scan.
#[derive(Default)]
pub(crate) struct Inventory {
    pub files: Vec<FoundFile>,
    pub free: SegmentSet,
    pub segments: u32,
    pub damaged: u32,
}

fn on_lun(id: LunFileId) -> FileId {
    FileId {
        head: Segment(id.head),
        uuid: Uuid::from_u64_pair(id.serial, id.nonce),
    }
}

pub(crate) fn to_set(segments: Vec<Segment>) -> SegmentSet {
    segments.into_iter().map(|segment| segment.0).collect()
}

impl Content {
    /// Checks the LUN's identity, and writes nothing.
    pub(crate) fn open(device: Arc<dyn Device>, format: Format) -> Result<Content> {
        Ok(match format {
            Format::Layout(identity) => Content::Layout(Lun::open(device, identity)?),
            Format::Whole => Content::Whole(device),
        })
    }

    /// Checks that the device answers, and that it still has this volume's label if it had one.
    pub(crate) fn check(&self) -> Result<()> {
        match self {
            Content::Layout(lun) => Ok(lun.check_identity()?),
            Content::Whole(device) => Ok(device.read_at(&mut Buffer::zeroed(4096), 0)?),
        }
    }

    pub(crate) fn lun(&self) -> Result<&Lun> {
        match self {
            Content::Layout(lun) => Ok(lun),
            Content::Whole(_) => Err(LunError::Name.into()),
        }
    }

    /// Whether any host can have written a file to it.
    pub(crate) fn was_used(&self) -> Result<bool> {
        Ok(match self {
            Content::Layout(lun) => lun.read_segment_count()? > 0,
            Content::Whole(_) => true,
        })
    }

    pub(crate) fn grow_to(&self, segments: u32) -> Result<u32> {
        Ok(self.lun()?.grow_to(segments)?)
    }

    /// Lists the files. No host may write meanwhile.
    pub(crate) fn scan(&self) -> Result<Inventory> {
        let Content::Layout(lun) = self else {
            let files = vec![FoundFile {
                id: LunFileId {
                    head: 0,
                    serial: 0,
                    nonce: 0,
                },
                name: Some(DEVICE_DISK.into()),
                token: Token::NONE,
            }];
            return Ok(Inventory {
                files,
                ..Inventory::default()
            });
        };
        let scan = lun.scan()?;
        let files = scan.files.into_iter().map(|file| {
            let ((serial, nonce), head) = (file.id.uuid.as_u64_pair(), file.id.head.0);
            FoundFile {
                id: LunFileId {
                    head,
                    serial,
                    nonce,
                },
                name: Some(file.attributes.name).filter(|name| name != DRAFT_NAME),
                token: Token(u32::try_from(file.attributes.token).unwrap_or(u32::MAX)),
            }
        });
        Ok(Inventory {
            files: with_unique_names(files.collect()),
            free: to_set(scan.free),
            segments: lun.read_segment_count()?,
            damaged: scan.damage.len() as u32,
        })
    }

    /// Returns those of the segments that no file has. A segment with a damaged record counts as used.
    pub(crate) fn unused(&self, segments: &SegmentSet) -> Result<SegmentSet> {
        Ok(to_set(self.lun()?.reclaim(segments.iter().map(Segment))?))
    }

    pub(crate) fn create(
        &self,
        id: LunFileId,
        token: Token,
        size_bytes: u64,
        is_scattered: bool,
    ) -> Result<()> {
        let attributes = Attributes {
            name: DRAFT_NAME.into(),
            size_bytes,
            token: token.0.into(),
        };
        let block_size = if is_scattered {
            BlockSize::Small
        } else {
            BlockSize::Large
        };
        Ok(self.lun()?.create_at(on_lun(id), attributes, block_size)?)
    }

    /// Deletes a file, and returns the segments that are then free. May be repeated until they are granted again.
    pub(crate) fn delete(&self, id: LunFileId) -> Result<SegmentSet> {
        match self.lun()?.delete(on_lun(id), u64::MAX) {
            // Its creator did not get as far as writing the first record.
            Err(LunError::NotFound) => self.unused(&[id.head].into_iter().collect()),
            Err(LunError::Damaged(damage)) => {
                tracing::error!(%damage, "a deleted file is damaged, so its space stays in use");
                Ok(SegmentSet::default())
            }
            segments => Ok(to_set(segments?)),
        }
    }

    /// Returns segments to a thin array. A failure returns `false`, and must not keep them from the volume.
    pub(crate) fn unmap(&self, segments: &SegmentSet) -> bool {
        if let Content::Layout(lun) = self
            && let Err(error) = lun.unmap(segments.iter().map(Segment))
        {
            let error = ServerError::from(error);
            tracing::warn!(%error, "cannot return free space to the array");
            return false;
        }
        true
    }

    pub(crate) fn size_bytes(&self, id: LunFileId) -> Result<u64> {
        Ok(match self {
            Content::Layout(lun) => lun.attributes(on_lun(id))?.size_bytes,
            Content::Whole(device) => {
                // The size alone comes from the kernel, and would not show that the array answers.
                device.read_at(&mut [0; 4096], 0)?;
                device.size_bytes()?
            }
        })
    }

    /// Reads a thin file's token from the LUN.
    pub(crate) fn token(&self, id: LunFileId) -> Result<Token> {
        let stored = self.lun()?.attributes(on_lun(id))?.token;
        Ok(Token(u32::try_from(stored).unwrap_or(u32::MAX)))
    }

    /// Loads a thin file's map, and increases `progress` meanwhile.
    pub(crate) fn load(&self, id: LunFileId, progress: &Arc<AtomicU64>) -> Result<Reader> {
        let lun = self.lun()?.with_progress(progress.clone());
        Ok(Reader::open(&lun, on_lun(id))?)
    }

    /// Takes a file over. All writes of its former holder must have ended.
    pub(crate) fn hold(
        &self,
        id: LunFileId,
        reader: Option<Reader>,
        progress: &Arc<AtomicU64>,
        pool: Pool,
        token: Token,
    ) -> Result<HeldFile> {
        let reader = match (self, reader) {
            (Content::Whole(device), _) => return Ok(HeldFile::Whole(device.clone())),
            (_, Some(reader)) => reader,
            (_, None) => self.load(id, progress)?,
        };
        Ok(HeldFile::Thin(Box::new(Writer::claim(
            reader,
            pool,
            token.0.into(),
        )?)))
    }
}

/// A crash while one file replaces another leaves two of one name. The newer one keeps it, and the other stays
/// available under a name that shows up in `volume files`. A replaced private file is no disk, and is deleted like a draft.
fn with_unique_names(mut files: Vec<FoundFile>) -> Vec<FoundFile> {
    files.sort_by_key(|file| std::cmp::Reverse((file.token, file.id.serial)));
    let mut seen = BTreeMap::new();
    for file in &mut files {
        if let Some(name) = &file.name
            && let Some(newer) = seen.insert(name.clone(), file.id.head)
        {
            tracing::warn!(name, newer, older = file.id.head, "two files have one name");
            file.name =
                (!name.starts_with(".baton-")).then(|| format!("duplicate-{}.raw", file.id.head));
        }
    }
    files
}

impl HeldFile {
    pub(crate) fn rekey(&self, token: Token) -> Result<()> {
        match self {
            HeldFile::Thin(writer) => Ok(writer.rekey(token.0.into())?),
            HeldFile::Whole(_) => Ok(()),
        }
    }

    /// Returns the writer of a file that has a name and a size of its own.
    pub(crate) fn thin(&self) -> Result<&Writer> {
        match self {
            HeldFile::Thin(writer) => Ok(writer),
            HeldFile::Whole(_) => Err(LunError::Name.into()),
        }
    }

    /// On return, the data and its map entries are on the array.
    pub(crate) fn write_at(&self, data: &[u8], offset: u64) -> Result<()> {
        match self {
            HeldFile::Thin(writer) => {
                Ok(writer.write_at(data, offset).and_then(|()| writer.save())?)
            }
            HeldFile::Whole(device) => Ok(device.write_at(data, offset)?),
        }
    }

    pub(crate) fn zero(&self, offset: u64, length: u64) -> Result<()> {
        match self {
            HeldFile::Thin(writer) => Ok(writer.discard(offset, length)?),
            HeldFile::Whole(device) => Ok(device.zero(offset, length)?),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_replaced_disk_is_kept_as_a_duplicate() {
        for (name, older) in [
            ("db.raw", Some("duplicate-1.raw")),
            (".baton-vms/db.json", None),
        ] {
            let version = |head: u32| FoundFile {
                id: LunFileId {
                    head,
                    serial: head.into(),
                    nonce: 0,
                },
                name: Some(name.into()),
                token: Token::NONE,
            };
            let files = with_unique_names(vec![version(1), version(2)]);
            assert_eq!(files[0].name.as_deref(), Some(name));
            assert_eq!(files[1].name.as_deref(), older);
        }
    }
}
