//! Recognizes files by their first bytes.

use crate::error::Defect;
use crate::file::{SECTOR_BYTES, le};
use crate::format::{Compression, ImageFormat};
use crate::vmdk::descriptor::is_descriptor;
use crate::{qcow2, vhd, vmdk};

/// The number of leading bytes that the functions here need.
pub const HEAD_BYTES: usize = 64 << 10;
/// The number of trailing bytes that [`check_upload_end`] needs.
pub const TAIL_BYTES: usize = vhd::FOOTER_BYTES;

/// Image formats, with the offset and bytes of their magic numbers.
const IMAGES: [(ImageFormat, usize, &[u8]); 9] = [
    (ImageFormat::Qcow2, 0, qcow2::MAGIC),
    (ImageFormat::Vhdx, 0, b"vhdxfile"),
    (ImageFormat::Vmdk, 0, vmdk::MAGIC),
    (ImageFormat::Vhd, 0, vhd::MAGIC),
    (ImageFormat::Vdi, 0, b"<<< "),
    (ImageFormat::Vdi, 0x40, b"\x7f\x10\xda\xbe"),
    (ImageFormat::Qed, 0, b"QED\0"),
    (ImageFormat::Parallels, 0, b"WithoutFreeSpace"),
    (ImageFormat::Parallels, 0, b"WithouFreSpacExt"),
];

const EXTRACT: &str = "extract the disk from it first";
const DECOMPRESS: &str = "decompress it first";
const CHECK_NAME: &str = "check the file name or URL";

/// Files that are mistaken for disks: the magic number, what the file is, and the next step.
const OTHER_FILES: [(&[u8], &str, &str); 15] = [
    (b"7z\xbc\xaf\x27\x1c", "a 7z archive", EXTRACT),
    (b"Rar!\x1a\x07", "a RAR archive", EXTRACT),
    (b"MSCF\0\0\0\0", "a cabinet archive", EXTRACT),
    (b"07070100", "a cpio archive", EXTRACT),
    (
        b"VMA\0\0\0\0\x01",
        "a Proxmox VE backup",
        "extract its disks with vma extract",
    ),
    (b"\x04\x22\x4d\x18", "an LZ4 file", DECOMPRESS),
    (b"\x89LZO\0", "an lzop file", DECOMPRESS),
    (b"\x5d\0\0", "an LZMA file", DECOMPRESS),
    (b"\x7fELF", "a program", CHECK_NAME),
    (b"LZIP\x01", "an lzip file", DECOMPRESS),
    (
        b"MSWIM\0\0\0",
        "a Windows installation archive (WIM)",
        "install Windows from its ISO image",
    ),
    (
        b"\x14\x20\x28\x01",
        "a Hyper-V configuration or state file",
        "see: clusterctl vm import hyperv --help",
    ),
    (b"%PDF-", "a PDF document", CHECK_NAME),
    (b"\x89PNG\r\n", "a PNG picture", CHECK_NAME),
    (b"\xff\xd8\xff\xe0", "a JPEG picture", CHECK_NAME),
];

/// The kind of file that the first bytes indicate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Signature {
    /// A disk image with a header.
    Image(ImageFormat),
    /// A compressed file.
    Compressed(Compression),
    /// No known signature: a raw disk or a fixed VHD.
    Unknown,
}

fn known(head: &[u8]) -> Signature {
    let has = |at: usize, magic| head.get(at..).is_some_and(|rest| rest.starts_with(magic));
    match IMAGES.iter().find(|(_, at, magic)| has(*at, magic)) {
        Some((format, ..)) => Signature::Image(*format),
        None if is_descriptor(head) => Signature::Image(ImageFormat::Vmdk),
        None => Compression::of(head).map_or(Signature::Unknown, Signature::Compressed),
    }
}

/// Identifies a file of `file_bytes` bytes.
///
/// # Errors
/// If the file is recognizably not a usable disk.
pub fn identify(head: &[u8], file_bytes: u64) -> Result<Signature, Defect> {
    let not_a_disk = |what, advice| Err(Defect::NotADisk { what, advice });
    let signature = known(head);
    if signature == Signature::Image(ImageFormat::Qcow2) {
        qcow2::Header::parse(head)?;
    }
    if signature != Signature::Unknown {
        Ok(signature)
    } else if file_bytes == 0 {
        Err(Defect::Empty)
    } else if head.starts_with(b"COWD") || head.starts_with(b"\xbe\xba\xfe\xca\0\0\0\0") {
        Err(Defect::VMWARE_SNAPSHOT)
    } else if head.starts_with(b"LUKS\xba\xbe") {
        Err(Defect::Encrypted {
            advice: "decrypt the LUKS volume with qemu-img convert or, if the guest unlocks it, import it with --format raw",
        })
    } else if head.get(257..262) == Some(b"ustar") {
        let first_name = head[..100]
            .split(|byte| *byte == 0)
            .next()
            .unwrap_or_default();
        if first_name.to_ascii_lowercase().ends_with(b".ovf") {
            not_a_disk("an OVA package", "use: clusterctl vm import ova")
        } else {
            not_a_disk(
                "a tar archive",
                "extract the disk from it first or, for an OVA, use: clusterctl vm import ova",
            )
        }
    } else if let Some((_, what, advice)) = OTHER_FILES.iter().find(|it| head.starts_with(it.0)) {
        not_a_disk(what, advice)
    } else {
        check_not_text(head, file_bytes).map(|()| signature)
    }
}

/// A disk that is filled with a text pattern is still a disk, so plain text counts only in a file of another size.
fn check_not_text(head: &[u8], file_bytes: u64) -> Result<(), Defect> {
    let is_utf16 = head.starts_with(b"\xff\xfe") || head.starts_with(b"\xfe\xff");
    let text: Vec<u8> = if is_utf16 {
        head[2..]
            .as_chunks::<2>()
            .0
            .iter()
            .map(|unit| unit[0] | unit[1])
            .collect()
    } else {
        head.strip_prefix(b"\xef\xbb\xbf").unwrap_or(head).to_vec()
    };
    let is_binary = |byte: &u8| byte.is_ascii_control() && !byte.is_ascii_whitespace();
    if text.iter().any(is_binary) || !text.iter().any(u8::is_ascii_alphanumeric) {
        return Ok(());
    }
    let text = String::from_utf8_lossy(text.trim_ascii_start()).to_ascii_lowercase();
    let has_disk_size = file_bytes >= HEAD_BYTES as u64 && file_bytes.is_multiple_of(SECTOR_BYTES);
    let (what, advice) =
        if text.starts_with('<') && (text.contains("<html") || text.contains("<!doctype html")) {
            (
                "an HTML page",
                "the download probably returned an error or sign-in page; check the URL",
            )
        } else if text.starts_with("<?xml") || (text.starts_with('<') && text.contains("</")) {
            (
                "an XML document",
                "for a VM definition, see: clusterctl vm import --help",
            )
        } else if has_disk_size {
            return Ok(());
        } else {
            (
                "a text file",
                "check the file name or URL; for a VM definition, see: clusterctl vm import --help",
            )
        };
    Err(Defect::NotADisk { what, advice })
}

/// The name of the file's format, if it is a known one other than raw and qcow2.
pub fn foreign_format(head: &[u8]) -> Option<&'static str> {
    match known(head) {
        Signature::Image(ImageFormat::Qcow2) | Signature::Unknown => None,
        Signature::Image(format) => Some(format.name()),
        Signature::Compressed(compression) => Some(compression.name()),
    }
}

/// Checks the start of a file that a node receives and reads without `qemu-img`.
///
/// # Errors
/// If the file is not a usable disk, or is a qcow2 image that needs a conversion.
pub fn check_upload(head: &[u8], file_bytes: u64) -> Result<(), Defect> {
    let is_qcow2 = identify(head, file_bytes)? == Signature::Image(ImageFormat::Qcow2);
    if is_qcow2 && qcow2::Header::parse(head)?.needs_qemu() {
        Err(needs_import(
            "a qcow2 image with zstd, extended L2 entries or the dirty bit",
        ))
    } else {
        Ok(())
    }
}

/// Checks the last [`TAIL_BYTES`] of an upload that had no signature.
///
/// # Errors
/// If the file is a fixed VHD.
pub fn check_upload_end(tail: &[u8]) -> Result<(), Defect> {
    vhd::Footer::find(tail).map_or(Ok(()), |_| Err(needs_import("a fixed VHD")))
}

fn needs_import(what: &'static str) -> Defect {
    let advice = "use: clusterctl image import";
    Defect::Unsupported { what, advice }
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
    let field = |at: usize| Some(u64::from_be_bytes(*head.get(at..)?.first_chunk()?));
    let version = head.strip_prefix(qcow2::MAGIC)?.get(3)?;
    let incompatible_features = if *version >= 3 { field(72)? } else { 0 };
    Some(Qcow2Header {
        size_bytes: field(24)?,
        needs_other_files: field(8)? != 0 || incompatible_features & qcow2::EXTERNAL_DATA != 0,
    })
}

/// Checks for the volume descriptors in sector 16 (ECMA-119, 6.7; ECMA-167, 2/8.3).
///
/// # Errors
/// Describes what is missing, as a predicate for the file's name.
pub fn check_iso(head: &[u8]) -> Result<(), &'static str> {
    match head.get(0x8001..0x8006) {
        Some(b"CD001" | b"BEA01") => Ok(()),
        _ => Err(
            "is not an ISO image: it has neither an ISO 9660 nor a UDF file system; check that it is complete and not compressed",
        ),
    }
}

/// Checks that an ISO image of `file_bytes` bytes has the length in its primary volume descriptor (ECMA-119, 8.4).
///
/// # Errors
/// Describes what is missing, as a predicate for the file's name.
pub fn check_iso_length(head: &[u8], file_bytes: u64) -> Result<(), &'static str> {
    // mkisofs counts 150 sectors of padding, which copies from a disc often lack.
    const PADDING_BYTES: u64 = 150 * 2048;
    let descriptor = head
        .get(0x8000..0x8084)
        .filter(|it| it.starts_with(b"\x01CD001\x01"));
    let volume_bytes = descriptor.map_or(0, |it| le(&it[80..84]) * le(&it[128..130]));
    if volume_bytes.saturating_sub(PADDING_BYTES) <= file_bytes {
        Ok(())
    } else {
        Err("is truncated: it is shorter than its ISO 9660 file system; copy or download it again")
    }
}

/// The size that a disk needs for the partitions in its GPT or MBR, or `None` if it has no boot record.
pub fn partitioned_bytes(head: &[u8]) -> Option<u64> {
    let mbr = head
        .get(..512)
        .filter(|sector| sector.ends_with(&[0x55, 0xaa]))?;
    if let Some(gpt) = head.get(512..552).filter(|it| it.starts_with(b"EFI PART")) {
        return Some(
            le(&gpt[32..40])
                .saturating_add(1)
                .saturating_mul(SECTOR_BYTES),
        );
    }
    // Without valid status bytes, this is boot code or a file system's first sector.
    let entries = mbr[446..510].chunks(16);
    if entries.clone().any(|entry| entry[0] & 0x7f != 0) {
        return Some(0);
    }
    let used = entries.filter(|entry| !matches!(entry[4], 0 | 0xee));
    let ends = used.map(|entry| le(&entry[8..12]) + le(&entry[12..16]));
    Some(ends.max().unwrap_or(0) * SECTOR_BYTES)
}
