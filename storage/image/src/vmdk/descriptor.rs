//! Parses the text that lists a VMDK's extents.
//!
//! `qemu-img` never sees a user's descriptor file: it would open any path named there, and it silently skips extents
//! that are read-only or all zeroes.

use crate::error::Defect;
use crate::file::sectors;

/// A descriptor with the most extents and long file names fits.
pub(crate) const BYTES_MAX: u64 = 1 << 20;
/// VMware splits a disk of up to 2 TiB into extents of 2 GiB, and a larger one into fewer.
const EXTENTS_MAX: usize = 2048;

const INVALID_EXTENT: Defect = Defect::Damaged("its descriptor has an invalid extent line");

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Descriptor {
    pub extents: Vec<Extent<Vec<u8>>>,
}

/// A range of a disk. `File` is a name in a descriptor, or the path that it was resolved to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Extent<File> {
    /// The length of the range.
    pub size_bytes: u64,
    pub storage: ExtentStorage<File>,
}

/// The location of an extent's data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ExtentStorage<File> {
    /// In a raw file, from a byte offset on.
    Flat(File, u64),
    /// In a sparse VMDK file.
    Sparse(File),
    /// Nowhere, because it is all zeroes.
    Zero,
}

/// Whether a file starts like a descriptor. The first comment is customary, but optional.
pub(crate) fn is_descriptor(head: &[u8]) -> bool {
    let mut lines = lines(head);
    match lines.next() {
        Some(first) if first.starts_with(b"# Disk D") => true,
        Some(first) if first.starts_with(b"#") || first.starts_with(b"version") => {
            lines.any(|line| line.starts_with(b"createType"))
        }
        _ => false,
    }
}

fn lines(bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    let text = bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes);
    let text = text.split(|byte| *byte == 0).next().unwrap_or_default();
    let lines = text.split(|byte| b"\r\n".contains(byte));
    lines
        .map(<[u8]>::trim_ascii)
        .filter(|line| !line.is_empty())
}

impl Descriptor {
    /// Parses a descriptor, and refuses one of an encrypted disk or a snapshot.
    pub fn parse(bytes: &[u8]) -> Result<Descriptor, Defect> {
        let mut extents = Vec::new();
        let (mut is_stream, mut has_parent_id) = (false, false);
        for line in lines(bytes).filter(|line| !line.starts_with(b"#")) {
            let text = String::from_utf8_lossy(line).to_ascii_lowercase();
            if let Some("rw" | "rdonly" | "noaccess") = text.split_whitespace().next() {
                extents.push(extent(line)?);
                continue;
            }
            // Ignoring a garbled extent line would shift the rest of the disk.
            let (key, value) = text.split_once('=').unwrap_or((&text, ""));
            if key.contains('"') {
                return Err(INVALID_EXTENT);
            }
            let (key, value) = (key.trim(), value.trim().trim_matches('"'));
            match key {
                "createtype" => is_stream = value == "streamoptimized",
                "parentfilenamehint" if !value.is_empty() => return Err(Defect::VMWARE_SNAPSHOT),
                // VirtualBox identifies a parent only by its UUID.
                "parentcid" | "ddb.uuid.parent" => {
                    has_parent_id |=
                        value != "ffffffff" && !value.trim_matches(['0', '-']).is_empty();
                }
                _ if key.starts_with("encryption") || value.contains("vmwarevmcrypt") => {
                    return Err(Defect::Encrypted {
                        advice: "decrypt the VM in VMware first",
                    });
                }
                _ => {}
            }
        }
        // An export is a whole disk, whichever IDs it has kept.
        if has_parent_id && !is_stream {
            return Err(Defect::VMWARE_SNAPSHOT);
        }
        if extents.len() > EXTENTS_MAX {
            return Err(Defect::Damaged("its descriptor has more than 2048 extents"));
        }
        Ok(Descriptor { extents })
    }
}

/// Parses `ACCESS SECTORS TYPE ["FILE" [OFFSET]]`.
fn extent(line: &[u8]) -> Result<Extent<Vec<u8>>, Defect> {
    let parts: Vec<&[u8]> = line.splitn(4, |byte| *byte == b'"').collect();
    let (before, name, after) = match parts[..] {
        [before] => (before, None, &[][..]),
        [before, name, after] => (before, Some(name.to_vec()), after),
        _ => return Err(INVALID_EXTENT),
    };
    let bytes = |count: &str| count.parse().map(sectors).map_err(|_| INVALID_EXTENT);
    let before = String::from_utf8_lossy(before).to_ascii_uppercase();
    let [_, count, kind] = before.split_whitespace().collect::<Vec<_>>()[..] else {
        return Err(INVALID_EXTENT);
    };
    let storage = match (kind, name) {
        ("FLAT" | "VMFS", Some(name)) => {
            let after = String::from_utf8_lossy(after);
            ExtentStorage::Flat(name, after.split_whitespace().next().map_or(Ok(0), bytes)?)
        }
        ("SPARSE", Some(name)) => ExtentStorage::Sparse(name),
        ("ZERO", _) => ExtentStorage::Zero,
        ("VMFSSPARSE" | "SESPARSE", _) => return Err(Defect::VMWARE_SNAPSHOT),
        ("VMFSRDM" | "VMFSRAW", _) => {
            return Err(Defect::Unsupported {
                what: "a raw device mapping",
                advice: "clone it to a virtual disk with vmkfstools -i, or add the device as a volume",
            });
        }
        _ => return Err(INVALID_EXTENT),
    };
    match bytes(count)? {
        0 => Err(INVALID_EXTENT),
        size_bytes => Ok(Extent {
            size_bytes,
            storage,
        }),
    }
}
