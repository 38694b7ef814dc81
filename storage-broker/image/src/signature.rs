//! Recognizes files by their first bytes.

use crate::QCOW2_MAGIC;

/// The number of leading bytes that the functions here need.
pub const HEAD_BYTES: usize = 64 << 10;

/// Formats that need a conversion, with their magic numbers.
const FOREIGN: [(&str, &[u8]); 10] = [
    ("VHDX", b"vhdxfile"),
    ("VMDK", b"KDMV"),
    ("VHD", b"conectix"),
    ("VDI", b"<<< "),
    ("multi-file VMDK", b"# Disk D"),
    ("gzip", b"\x1f\x8b\x08"),
    ("xz", b"\xfd7zXZ"),
    ("zstd", b"\x28\xb5\x2f\xfd"),
    ("bzip2", b"BZh"),
    ("zip", b"PK\x03\x04"),
];

/// The name of the file's format, if it is a known one other than raw and qcow2.
pub fn foreign_format(head: &[u8]) -> Option<&'static str> {
    let found = FOREIGN.iter().find(|(_, magic)| head.starts_with(magic));
    found.map(|(name, _)| *name)
}

/// The fields of a qcow2 header that matter before the whole file is available.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Qcow2Header {
    /// The size of the disk.
    pub size_bytes: u64,
    /// Whether the image refers to a backing file or an external data file.
    pub needs_other_files: bool,
}

/// Reads the header of a qcow2 image (QEMU's docs/interop/qcow2.rst).
pub fn qcow2_header(head: &[u8]) -> Option<Qcow2Header> {
    const EXTERNAL_DATA_FILE: u64 = 1 << 2;
    let field = |at: usize| Some(u64::from_be_bytes(*head.get(at..)?.first_chunk()?));
    let version = head.strip_prefix(QCOW2_MAGIC)?.get(3)?;
    let incompatible_features = if *version >= 3 { field(72)? } else { 0 };
    Some(Qcow2Header {
        size_bytes: field(24)?,
        needs_other_files: field(8)? != 0 || incompatible_features & EXTERNAL_DATA_FILE != 0,
    })
}

/// Checks for the volume descriptors in sector 16 (ECMA-119, 6.7; ECMA-167, 2/8.3).
///
/// # Errors
/// A predicate for the file's name that says what is missing.
pub fn check_iso(head: &[u8]) -> Result<(), &'static str> {
    match head.get(0x8001..0x8006) {
        Some(b"CD001" | b"BEA01") => Ok(()),
        _ => Err(
            "is not an ISO image: it has neither an ISO 9660 nor a UDF file system; check that it is complete and not compressed",
        ),
    }
}

impl crate::DiskImage {
    /// The first [`HEAD_BYTES`] of the disk, or fewer if it is smaller. Empty if they cannot be read.
    pub fn head(&self) -> Vec<u8> {
        let mut head = vec![0; self.size_bytes().min(HEAD_BYTES as u64) as usize];
        self.read(&mut head, 0).map_or(Vec::new(), |()| head)
    }

    /// Checks for a UEFI firmware volume, or for the far jump 16 bytes before the end of a BIOS.
    ///
    /// # Errors
    /// A predicate for the file's name that says what is missing.
    pub fn check_firmware(&self) -> Result<(), &'static str> {
        let (bytes, mut reset_vector) = (self.size_bytes(), [0]);
        let is_uefi = self.head().get(40..44) == Some(b"_FVH");
        let read = self.read(&mut reset_vector, bytes.saturating_sub(16));
        let is_bios = read.is_ok() && reset_vector == [0xea];
        match bytes.is_multiple_of(64 << 10) && (is_uefi || is_bios) {
            true => Ok(()),
            false => Err(
                "is not a firmware image: expected a BIOS, or a UEFI build with its variables (cat OVMF_VARS.fd OVMF_CODE.fd)",
            ),
        }
    }
}
