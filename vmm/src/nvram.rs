//! Persists a VM's UEFI variables and TPM state. Both change in memory and are saved to one file under the VM's fencing token.
//!
//! ```text
//!  0           1.5 MiB      3 MiB     3.5 MiB    4 MiB
//!  │ variables │ variables  │ TPM     │ TPM      │        a record:  checksum │ number │ length │ content
//! ```
//! Each part is written whole over the older of its two records, and flushed, so one record is always a consistent state after a
//! crash. Writing every change through would cost a first boot 16,000 round trips to the storage server.

mod flash;

use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use cluster_model::replicated::limits::{NVRAM_BYTES, SECTOR_BYTES};
use host_util::lock::MutexExt;
use storage_disk::disk::{Disk, DiskError};
use tokio::sync::Notify;
use xxhash_rust::xxh3::xxh3_64;

pub use self::flash::VariableFlash;

/// Checksum, number and length: 64 bits each, little-endian. The checksum (XXH3) is of all that follows it.
const HEAD_BYTES: usize = 24;

/// A separately saved part of the NVRAM.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// The flash with the variables of UEFI.
    Variables,
    /// swtpm's file.
    Tpm,
}

impl Part {
    fn record_bytes(self) -> u64 {
        match self {
            Part::Variables => NVRAM_BYTES * 3 / 8,
            Part::Tpm => NVRAM_BYTES / 8,
        }
    }

    /// The part's capacity.
    pub fn bytes_max(self) -> usize {
        self.record_bytes() as usize - HEAD_BYTES
    }

    /// Returns the file offset of the record with this number.
    fn offset(self, number: u64) -> u64 {
        let first = match self {
            Part::Variables => 0,
            Part::Tpm => 2 * Part::Variables.record_bytes(),
        };
        first + number % 2 * self.record_bytes()
    }
}

#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    #[error("cannot read the VM's NVRAM: {0}")]
    Disk(#[from] DiskError),
    /// Starting with an empty part instead would lose any keys in it.
    #[error(
        "the VM's NVRAM is damaged ({0:?}); revert to a snapshot, restore a backup, or create a new NVRAM: clusterctl vm set NAME --new-nvram"
    )]
    Damaged(Part),
}

/// A part's contents in memory.
#[derive(Debug, Default)]
struct CurrentPart {
    /// Empty until known. A migration's destination receives them from QEMU.
    content: Vec<u8>,
    changes: u64,
}

/// A part's contents in the file.
#[derive(Debug, Default)]
struct StoredPart {
    /// The newest valid record; `None` until it is read, which a destination must not do before it has a permit.
    record: Option<Record>,
    /// The change count that the record includes.
    changes: u64,
}

#[derive(Clone, Debug, Default)]
struct Record {
    number: u64,
    content: Bytes,
}

/// The contents of one of a part's two record slots.
enum SlotContents {
    Blank,
    Torn,
    Valid(Record),
}

/// A VM's UEFI variables and TPM state.
#[derive(Debug)]
pub struct Nvram {
    /// `None` if the contents are not persistent.
    file: Option<Arc<dyn Disk>>,
    present: Mutex<[CurrentPart; 2]>,
    stored: tokio::sync::Mutex<[StoredPart; 2]>,
    changed: Notify,
}

impl Nvram {
    /// Creates the NVRAM without reading the file.
    pub fn new(file: Option<Arc<dyn Disk>>) -> Nvram {
        Nvram {
            file,
            present: Mutex::default(),
            stored: Default::default(),
            changed: Notify::new(),
        }
    }

    fn present(&self) -> MutexGuard<'_, [CurrentPart; 2]> {
        self.present.locked()
    }

    /// Reads the current UEFI variables, which are empty until they are known.
    pub(crate) fn with_variables<T>(&self, read: impl FnOnce(&[u8]) -> T) -> T {
        read(&self.present()[Part::Variables as usize].content)
    }

    /// Reads a part's last saved contents, which are empty if it was never saved.
    pub async fn load(&self, part: Part) -> Result<Bytes, LoadError> {
        let Some(file) = &self.file else {
            return Ok(Bytes::new());
        };
        let record = newest(&**file, part)
            .await?
            .ok_or(LoadError::Damaged(part))?;
        self.stored.lock().await[part as usize].record = Some(record.clone());
        Ok(record.content)
    }

    /// Replaces a part with at most [`Part::bytes_max`] bytes, and returns whether it changed.
    pub fn set(&self, part: Part, content: &[u8]) -> bool {
        self.change(part, |present| {
            let differs = present != content;
            content.clone_into(present);
            differs
        })
    }

    /// Applies `change`, which returns whether it modified the part.
    fn change(&self, part: Part, change: impl FnOnce(&mut Vec<u8>) -> bool) -> bool {
        let present = &mut self.present()[part as usize];
        let changed = change(&mut present.content);
        if changed {
            present.changes += 1;
            self.changed.notify_one();
        }
        changed
    }

    /// Waits until something has changed since this returned last.
    pub async fn changed(&self) {
        self.changed.notified().await;
    }

    /// Writes the changed parts to stable storage. If the future is dropped, the next call completes the work.
    pub async fn save(&self) -> Result<(), DiskError> {
        let Some(file) = &self.file else {
            return Ok(());
        };
        let mut stored = self.stored.lock().await;
        for (part, stored) in [Part::Variables, Part::Tpm].into_iter().zip(&mut *stored) {
            let (changes, content) = match &self.present()[part as usize] {
                present if present.changes == stored.changes => continue,
                present => (present.changes, Bytes::from(present.content.clone())),
            };
            // Take the cached record, so that the file is read again after an interrupted write.
            let mut record = match stored.record.take() {
                Some(record) => record,
                None => {
                    file.flush().await?;
                    newest(&**file, part).await?.unwrap_or_default()
                }
            };
            if record.content != content {
                record = Record {
                    number: record.number.wrapping_add(1),
                    content,
                };
                file.write(part.offset(record.number), record.to_bytes())
                    .await?;
                file.flush().await?;
            }
            *stored = StoredPart {
                record: Some(record),
                changes,
            };
        }
        Ok(())
    }
}

impl Record {
    fn to_bytes(&self) -> Bytes {
        let length = self.content.len() as u64;
        let rest = [
            &self.number.to_le_bytes()[..],
            &length.to_le_bytes(),
            &self.content,
        ]
        .concat();
        let mut bytes = [&xxh3_64(&rest).to_le_bytes()[..], &rest].concat();
        bytes.resize(bytes.len().next_multiple_of(SECTOR_BYTES as usize), 0);
        bytes.into()
    }
}

async fn find(file: &dyn Disk, part: Part, place: u64) -> Result<SlotContents, DiskError> {
    let head = file.read(part.offset(place), SECTOR_BYTES as u32).await?;
    let word = |at: usize| {
        head.get(at..)
            .and_then(<[u8]>::first_chunk)
            .map_or(0, |word| u64::from_le_bytes(*word))
    };
    let (sum, number, length) = (word(0), word(8), word(16));
    if (sum, number, length) == (0, 0, 0) {
        return Ok(SlotContents::Blank);
    }
    if length > part.bytes_max() as u64 || number % 2 != place {
        return Ok(SlotContents::Torn);
    }
    let end = HEAD_BYTES + length as usize;
    let bytes = file
        .read(
            part.offset(place),
            end.next_multiple_of(SECTOR_BYTES as usize) as u32,
        )
        .await?;
    Ok(if xxh3_64(&bytes[8..end]) == sum {
        SlotContents::Valid(Record {
            number,
            content: bytes.slice(HEAD_BYTES..end),
        })
    } else {
        SlotContents::Torn
    })
}

/// Reads the newest valid record. Returns an empty one if no write ever completed, and `None` if the part is damaged.
async fn newest(file: &dyn Disk, part: Part) -> Result<Option<Record>, DiskError> {
    Ok(
        match (find(file, part, 0).await?, find(file, part, 1).await?) {
            (SlotContents::Valid(even), SlotContents::Valid(odd)) => {
                Some(if even.number > odd.number { even } else { odd })
            }
            (SlotContents::Valid(only), _) | (_, SlotContents::Valid(only)) => Some(only),
            // The first record has number 1, so slot 0 is blank until the second write.
            (SlotContents::Blank, _) => Some(Record::default()),
            (SlotContents::Torn, _) => None,
        },
    )
}

#[cfg(test)]
mod tests {
    use cluster_model::ids::Token;
    use storage_disk::disk::{DiskSpec, LocalDisk, LocalFile};

    use super::*;

    fn blank() -> Arc<dyn Disk> {
        let file = tempfile::tempfile().unwrap();
        file.set_len(NVRAM_BYTES).unwrap();
        let spec = DiskSpec::new(
            "dir:/v".parse().unwrap(),
            "nvram.raw".parse().unwrap(),
            1,
            Token(1),
        );
        Arc::new(LocalDisk::from_file(
            LocalFile::handed(file).unwrap(),
            &spec,
        ))
    }

    /// Saves through a new instance, as a migration's destination does.
    async fn save(file: &Arc<dyn Disk>, part: Part, content: &[u8]) {
        let nvram = Nvram::new(Some(file.clone()));
        nvram.set(part, content);
        nvram.save().await.unwrap();
    }

    async fn load(file: &Arc<dyn Disk>, part: Part) -> Option<Bytes> {
        Nvram::new(Some(file.clone())).load(part).await.ok()
    }

    #[tokio::test]
    async fn only_one_torn_record_is_tolerated() {
        let file = blank();
        let tear = |number| file.write(Part::Tpm.offset(number) + HEAD_BYTES as u64, "?".into());
        assert_eq!(load(&file, Part::Tpm).await.unwrap(), "");
        save(&file, Part::Variables, b"boot order").await;
        save(&file, Part::Tpm, b"one").await;
        save(&file, Part::Tpm, b"two").await;
        assert_eq!(load(&file, Part::Tpm).await.unwrap(), "two");
        tear(2).await.unwrap();
        assert_eq!(load(&file, Part::Tpm).await.unwrap(), "one");
        // The next write replaces the torn record, not the only valid one.
        save(&file, Part::Tpm, b"three").await;
        assert_eq!(load(&file, Part::Tpm).await.unwrap(), "three");
        tear(2).await.unwrap();
        assert_eq!(load(&file, Part::Tpm).await.unwrap(), "one");
        tear(1).await.unwrap();
        assert_eq!(load(&file, Part::Tpm).await, None);
        assert_eq!(load(&file, Part::Variables).await.unwrap(), "boot order");
    }

    #[tokio::test]
    async fn partial_variables_are_not_saved() {
        let file = blank();
        save(&file, Part::Variables, b"abcd").await;
        let nvram = Arc::new(Nvram::new(Some(file.clone())));
        let flash = VariableFlash::new(nvram.clone(), 4);
        for (offset, written, saved) in [(1, "x", "abcd"), (0, "efgh", "efgh"), (1, "x", "exgh")] {
            flash.write(offset, written.into()).await.unwrap();
            nvram.save().await.unwrap();
            assert_eq!(load(&file, Part::Variables).await.unwrap(), saved);
        }
    }
}
