//! Extracts the one disk in a zip archive.

use std::fs::File;
use std::path::{Path, PathBuf};

use zip::ZipArchive;
use zip::result::ZipError;

use super::error::OpenError;
use super::scratch::Scratch;

/// Enough for a split VMDK with the most extents.
const MEMBERS_MAX: usize = 4096;
const DISK_EXTENSIONS: [&str; 13] = [
    "raw", "img", "iso", "fd", "qcow2", "vmdk", "vhd", "vhdx", "avhd", "avhdx", "vdi", "qed", "hds",
];

/// An archive that holds one disk. Other members, such as a README, are ignored.
pub(super) struct Archive<'a> {
    path: &'a Path,
    zip: ZipArchive<File>,
    disk: String,
    extents: Vec<String>,
}

impl<'a> Archive<'a> {
    pub(super) fn open(path: &'a Path, file: File) -> Result<Archive<'a>, OpenError> {
        let refused = |why| OpenError::Zip {
            path: path.to_owned(),
            why,
        };
        let zip = ZipArchive::new(file).map_err(|error| failed(path, error))?;
        if zip.len() > MEMBERS_MAX {
            return Err(refused(format!("has more than {MEMBERS_MAX} members")));
        }
        let names = zip.file_names().map(|name| name.map(String::from));
        let mut names = names
            .collect::<Result<Vec<_>, _>>()
            .map_err(|error| failed(path, error))?;
        names.retain(|name| !name.ends_with('/') && !name.starts_with("__MACOSX/"));
        let mut extents = Vec::new();
        if names.len() > 1 {
            let disks = names.into_iter().filter(|name| has_disk_extension(name));
            (extents, names) = disks.partition(|name| is_extent(name));
        }
        let disk = match &names[..] {
            [disk] => disk.clone(),
            [] => {
                return Err(refused(
                    "contains no file that is named like a disk image".into(),
                ));
            }
            [first, second, ..] => {
                return Err(refused(format!(
                    "contains several disks, such as {first:?} and {second:?}"
                )));
            }
        };
        Ok(Archive {
            path,
            zip,
            disk,
            extents,
        })
    }

    /// Stores the disk's files without their directories, and returns the path of the main one.
    pub(super) fn extract(mut self, scratch: &Scratch) -> Result<PathBuf, OpenError> {
        let mut store = |name: &str| {
            let member = self
                .zip
                .by_name(name)
                .map_err(|error| failed(self.path, error))?;
            let name = name.rsplit('\\').next().unwrap_or(name);
            scratch.store(Path::new(name), member, self.path)
        };
        for extent in &self.extents {
            store(extent)?;
        }
        store(&self.disk)
    }
}

fn failed(path: &Path, error: ZipError) -> OpenError {
    match error {
        ZipError::Io(error) => OpenError::decompress(path, error),
        ZipError::InvalidArchive(_) => OpenError::Decompress {
            path: path.to_owned(),
            source: std::io::Error::other("the zip archive is truncated or invalid"),
        },
        ZipError::UnsupportedArchive(ZipError::PASSWORD_REQUIRED) => OpenError::Zip {
            path: path.to_owned(),
            why: "is encrypted".into(),
        },
        error => OpenError::Zip {
            path: path.to_owned(),
            why: format!("cannot be read: {error}"),
        },
    }
}

fn has_disk_extension(name: &str) -> bool {
    let extension = Path::new(name).extension().unwrap_or_default();
    DISK_EXTENSIONS
        .iter()
        .any(|it| extension.eq_ignore_ascii_case(it))
}

/// Whether a name ends like that of a VMDK extent: `-flat.vmdk`, `-s001.vmdk` or `-f001.vmdk`.
fn is_extent(name: &str) -> bool {
    let Some((_, end)) = name
        .strip_suffix(".vmdk")
        .and_then(|stem| stem.rsplit_once('-'))
    else {
        return false;
    };
    let number = end.strip_prefix(['s', 'f']).filter(|it| it.len() >= 3);
    end == "flat" || number.is_some_and(|it| it.parse::<u16>().is_ok())
}
