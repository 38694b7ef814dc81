//! The formats of disk images and of compressed files.

use std::fmt;
use std::path::Path;

/// The file format of a disk image.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ImageFormat {
    /// The disk's bytes, including ISO images.
    Raw,
    /// QEMU's format, version 2 or 3.
    Qcow2,
    /// VMware's format: one sparse file, or a descriptor with extents.
    Vmdk,
    /// Microsoft's older format, fixed or dynamic.
    Vhd,
    /// Hyper-V's format.
    Vhdx,
    /// VirtualBox's format.
    Vdi,
    /// QEMU Enhanced Disk.
    Qed,
    /// The expanding disk of Parallels and Virtuozzo.
    Parallels,
}

impl ImageFormat {
    /// Parses the name that QEMU or libvirt uses for a format, in any case.
    pub fn from_name(name: &str) -> Option<ImageFormat> {
        Some(match name.to_ascii_lowercase().as_str() {
            "raw" | "file" | "iso" => ImageFormat::Raw,
            "qcow2" => ImageFormat::Qcow2,
            "vmdk" => ImageFormat::Vmdk,
            "vhd" | "vpc" => ImageFormat::Vhd,
            "vhdx" => ImageFormat::Vhdx,
            "vdi" => ImageFormat::Vdi,
            "qed" => ImageFormat::Qed,
            "parallels" | "ploop" => ImageFormat::Parallels,
            _ => return None,
        })
    }

    /// Whether a file's name states this format. VMware names a raw extent `NAME-flat.vmdk`.
    pub fn is_named_by(self, path: &Path) -> bool {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let name = name.to_ascii_lowercase();
        let is_raw = name.ends_with(".raw") || name.ends_with("-flat.vmdk");
        match self {
            ImageFormat::Raw => is_raw,
            _ if is_raw => false,
            _ => {
                name.rsplit_once('.')
                    .and_then(|(_, end)| ImageFormat::from_name(end))
                    == Some(self)
            }
        }
    }

    /// Returns the format's name for messages.
    pub fn name(self) -> &'static str {
        match self {
            ImageFormat::Raw => "raw",
            ImageFormat::Qcow2 => "qcow2",
            ImageFormat::Vmdk => "VMDK",
            ImageFormat::Vhd => "VHD",
            ImageFormat::Vhdx => "VHDX",
            ImageFormat::Vdi => "VDI",
            ImageFormat::Qed => "QED",
            ImageFormat::Parallels => "Parallels",
        }
    }
}

impl fmt::Display for ImageFormat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The format of a compressed file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Compression {
    /// `.gz`
    Gzip,
    /// `.xz`
    Xz,
    /// `.zst`
    Zstd,
    /// `.bz2`
    Bzip2,
    /// `.zip`
    Zip,
}

impl Compression {
    /// Recognizes a compressed file by its first ten bytes.
    pub fn of(head: &[u8]) -> Option<Compression> {
        Some(match head {
            [0x1f, 0x8b, 8, ..] => Compression::Gzip,
            [0xfd, b'7', b'z', b'X', b'Z', ..] => Compression::Xz,
            // pzstd starts with a skippable frame.
            [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => Compression::Zstd,
            [b'B', b'Z', b'h', b'1'..=b'9', ..] => Compression::Bzip2,
            [b'P', b'K', 3, 4, ..] | [b'P', b'K', 5, 6, ..] => Compression::Zip,
            _ => return None,
        })
    }

    /// Returns the format's name for messages.
    pub fn name(self) -> &'static str {
        match self {
            Compression::Gzip => "gzip",
            Compression::Xz => "xz",
            Compression::Zstd => "zstd",
            Compression::Bzip2 => "bzip2",
            Compression::Zip => "zip",
        }
    }
}
