//! The JSON file that describes a backup.

use std::io;
use std::time::UNIX_EPOCH;

use serde::{Deserialize, Serialize};
use serde_json::json;
use xxhash_rust::xxh3::xxh3_128;

use crate::{BackupError, BackupKey, KeyError};

/// The version of an encrypted backup. Older releases refuse it, and remove no backup of its VM while it exists.
const ENCRYPTED_VERSION: u32 = 2;

/// The clocks of two hosts may differ by this much before a backup counts as dated in the future.
const CLOCK_SKEW_MS: u64 = 5 * 60_000;

/// Describes one backup of one VM. Manifests of release 3007003 lack names, lengths and checksums.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Manifest {
    /// [`Manifest::VERSION`], or 2 if the backup is encrypted.
    pub version: u32,
    /// The manifest's file name without `.json`: `VM-STAMP`.
    #[serde(default)]
    pub name: String,
    /// The VM's name at the time.
    pub vm: String,
    /// The IDs of the cluster and of the VM in it. Absent below format level 5, and if a client wrote the backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<String>,
    /// The time of the backup, in RFC 3339 format.
    pub taken_at: String,
    /// Whether the guest's file systems were frozen; absent if no freeze was attempted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quiesced: Option<bool>,
    /// The schedule that created the backup, and may prune it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schedule: Option<String>,
    /// The change tracker that records writes since this backup.
    pub changes: String,
    /// The VM's specification, as the API returns it. In an encrypted backup, only the UUID and the tags.
    pub spec: serde_json::Value,
    /// The disks, in the order of the specification.
    pub disks: Vec<DiskBackup>,
    /// Orders the backups of a VM. It is the time in milliseconds, raised above the position of every earlier backup, so
    /// it compares with the time of a backup from a release that recorded none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sequence: Option<u64>,
    /// Set if the disks and the specification are encrypted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encryption: Option<Encryption>,
    /// XXH3-128, in hex, of the other fields except the name and the origin. Absent before release 0.2.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checksum: Option<String>,
}

/// The encrypted part of a manifest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Encryption {
    key_id: String,
    /// The whole specification, encrypted with AES-256-GCM.
    spec: String,
}

/// The backup of one disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskBackup {
    /// This backup's own file.
    #[serde(flatten)]
    pub layer: Layer,
    /// The disk's size.
    pub size_bytes: u64,
    /// The disk's location, as `VOLUME:FILE`. A disk that has moved starts a new chain.
    pub from: String,
    /// The amount of disk data in the file.
    pub copied_bytes: u64,
    /// The backing file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub based_on: Option<String>,
    /// All files below this one, newest first, so that a restore needs no other manifest.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub bases: Vec<Layer>,
}

/// One qcow2 file of a chain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Layer {
    /// The file's name in the manifest's directory.
    pub file: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub file_bytes: Option<u64>,
    /// XXH3-128, in hex, of the number and contents of each block that the file defines.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checksum: Option<String>,
}

/// Splits a backup's name into the VM's name and the timestamp.
pub fn split_name(name: &str) -> Option<(&str, &str)> {
    let (vm, stamp) = name.rsplit_once('-')?;
    let is_stamp = !stamp.is_empty() && stamp.bytes().all(|byte| byte.is_ascii_digit());
    (is_stamp && is_plain(vm) && !vm.starts_with('.')).then_some((vm, stamp))
}

/// Whether a name stays inside the backup's directory.
pub(crate) fn is_plain(name: &str) -> bool {
    !matches!(name, "" | "." | "..") && !name.contains(['/', '\0'])
}

impl Manifest {
    /// The version of every backup that is not encrypted. New fields are optional.
    pub const VERSION: u32 = 1;

    /// Parses the contents of the file with that name.
    ///
    /// # Errors
    /// [`BackupError::Manifest`], or [`BackupError::Damaged`] if the checksum does not match.
    pub fn parse(file: &str, text: &[u8]) -> Result<Manifest, BackupError> {
        let invalid = |problem: String| BackupError::Manifest {
            file: file.to_owned(),
            problem,
        };
        let text = user_text::file::decode(text).map_err(|error| invalid(error.to_string()))?;
        let mut manifest: Manifest =
            serde_json::from_str(&text).map_err(|error| invalid(error.to_string()))?;
        let supported = match manifest.encryption {
            Some(_) => ENCRYPTED_VERSION,
            None => Manifest::VERSION,
        };
        if manifest.version != supported {
            let version = manifest.version;
            return Err(invalid(format!("its version, {version}, is not supported")));
        }
        if !manifest.files().all(is_plain) {
            return Err(invalid("it names a file outside its directory".into()));
        }
        let recorded = manifest.checksum.as_ref();
        if recorded.is_some_and(|it| *it != manifest.computed_checksum()) {
            return Err(BackupError::damaged(file, "its checksum does not match"));
        }
        manifest.name = file.strip_suffix(".json").unwrap_or(file).to_owned();
        Ok(manifest)
    }

    /// Covers values instead of bytes, so a manifest may be reformatted. The list of fields is part of the format: a
    /// release must compute the same result as its successors.
    pub(crate) fn computed_checksum(&self) -> String {
        let disks = self.disks.iter().map(|disk| {
            let layers = disk.layers();
            let layers = layers.map(|it| json!([it.file, it.file_bytes, it.checksum]));
            let place = json!([disk.from, disk.size_bytes, disk.copied_bytes]);
            json!([place, disk.based_on, layers.collect::<Vec<_>>()])
        });
        let creation = json!([self.vm, self.taken_at, self.sequence, self.schedule]);
        let disks: Vec<_> = disks.collect();
        let mut covered = json!([creation, self.quiesced, self.changes, self.spec, disks]);
        if let Some(encryption) = &self.encryption {
            covered = json!([covered, encryption.key_id, encryption.spec]);
        }
        covered.sort_all_objects();
        format!("{:032x}", xxh3_128(covered.to_string().as_bytes()))
    }

    /// The ID of the key that the backup is encrypted with, if any.
    pub fn key_id(&self) -> Option<&str> {
        Some(self.encryption.as_ref()?.key_id.as_str())
    }

    /// Encrypts the specification. Retention and access checks need the UUID and the tags, so those stay readable.
    pub(crate) fn encrypt(&mut self, key: &BackupKey) -> io::Result<()> {
        self.encryption = Some(Encryption {
            key_id: key.id(),
            spec: key.seal(self.spec.to_string().into_bytes())?,
        });
        self.spec = json!({"uuid": self.spec["uuid"], "tags": self.spec["tags"]});
        self.version = ENCRYPTED_VERSION;
        Ok(())
    }

    /// Returns the manifest with its whole specification. A backup that is not encrypted ignores the key.
    ///
    /// # Errors
    /// If the key is missing or wrong.
    pub fn decrypted(&self, key: Option<&BackupKey>) -> Result<Manifest, KeyError> {
        let Some(encryption) = &self.encryption else {
            return Ok(self.clone());
        };
        let (backup, needed) = (self.name.clone(), encryption.key_id.clone());
        let Some(key) = key else {
            return Err(KeyError::Missing { backup, needed });
        };
        let given = key.id();
        if given != needed {
            return Err(KeyError::Wrong {
                backup,
                needed,
                given,
            });
        }
        let spec = key.open(&encryption.spec);
        let spec = spec.and_then(|text| serde_json::from_slice(&text).ok());
        Ok(Manifest {
            version: Manifest::VERSION,
            spec: spec.ok_or(KeyError::Damaged { backup })?,
            encryption: None,
            checksum: None,
            ..self.clone()
        })
    }

    /// The backup's place among those of its VM: a later backup has a higher one, whatever the clock said.
    pub(crate) fn position(&self) -> u64 {
        self.sequence.unwrap_or_else(|| self.taken_at_ms())
    }

    /// Whether a clock was wrong when the backup was made, or is wrong now.
    pub fn is_dated_after(&self, now_ms: u64) -> bool {
        self.taken_at_ms() > now_ms.saturating_add(CLOCK_SKEW_MS)
    }

    /// Returns a warning about a backup that can nevertheless be restored.
    pub fn warning(&self, now_ms: u64) -> Option<&'static str> {
        let warning = "dated in the future; check the clocks";
        self.is_dated_after(now_ms).then_some(warning)
    }

    /// The files that the manifest names: its own and their bases.
    pub(crate) fn files(&self) -> impl Iterator<Item = &str> {
        self.disks.iter().flat_map(|disk| {
            let layers = disk.layers().map(|layer| layer.file.as_str());
            layers.chain(disk.based_on.as_deref())
        })
    }

    /// The numbers of the disks whose data the backup lacks.
    pub fn excluded_disks(&self) -> Vec<u32> {
        let disks = self.disks.iter().zip(0..);
        let excluded = disks.filter(|(disk, _)| disk.from == DiskBackup::EXCLUDED);
        excluded.map(|(_, number)| number).collect()
    }

    /// Whether the backup needs no other.
    pub fn is_full(&self) -> bool {
        self.disks.iter().all(|disk| disk.based_on.is_none())
    }

    /// Describes the backup in one line.
    pub fn summary(&self) -> String {
        let kind = if self.is_full() {
            "full"
        } else {
            "incremental"
        };
        let copied_bytes: u64 = self.disks.iter().map(|disk| disk.copied_bytes).sum();
        let mib = copied_bytes as f64 / f64::from(1 << 20);
        let encrypted = self.encryption.as_ref().map_or("", |_| ", encrypted");
        format!("{}: {kind}{encrypted}, {mib:.1} MiB of data", self.name)
    }

    /// The space that this backup's own files occupy.
    pub fn file_bytes(&self) -> u64 {
        let bytes = |disk: &DiskBackup| disk.layer.file_bytes.unwrap_or(disk.copied_bytes);
        self.disks.iter().map(bytes).fold(0, u64::saturating_add)
    }

    /// Returns the time of the backup in milliseconds since the Unix epoch, or 0 if it is unreadable.
    pub fn taken_at_ms(&self) -> u64 {
        let time = humantime::parse_rfc3339_weak(&self.taken_at).ok();
        let since = time.and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        since.map_or(0, |since| since.as_millis() as u64)
    }
}

impl DiskBackup {
    /// The location of a disk that a schedule has left out. Its file is empty, and no real disk's chain can extend it.
    pub const EXCLUDED: &str = "excluded";

    /// This file and its recorded bases, newest first.
    pub(crate) fn layers(&self) -> impl Iterator<Item = &Layer> {
        std::iter::once(&self.layer).chain(&self.bases)
    }
}
