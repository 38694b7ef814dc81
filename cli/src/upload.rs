//! Uploads a disk to a volume, from a local file or from a VM's snapshot.

mod disk_source;
mod vmdk;

use std::path::{Path, PathBuf};

use disk_image::{DiskImage, ImageError};
use indicatif::{ProgressBar, ProgressStyle};
use proto::admin::{
    ImageBegins, ImageDeleteRequest, ImageKind, ImagePart, ImageProgress, ImageView,
    VmBackupRequest,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

pub(crate) use self::disk_source::DiskSource;
use crate::Context;
use crate::client::{CliError, Connection};
use crate::output;

/// Disks are no smaller, and end with a sector.
const DISK_BYTES_MIN: u64 = 64 << 10;
const SECTOR_BYTES: u64 = 512;

/// Formats that `qemu-img` reads, and what it calls them. Each is one file: what it may lead to is not followed.
const CONVERTED: [(&str, &str); 4] = [
    ("VHDX", "vhdx"),
    ("VMDK", "vmdk"),
    ("VHD", "vpc"),
    ("VDI", "vdi"),
];

/// A file here that a disk is filled from.
#[derive(Debug)]
pub struct Local {
    image: DiskImage,
    /// What it was converted into; it goes with this.
    _converted: Option<tempfile::TempPath>,
}

impl Local {
    /// Opens a file: raw or qcow2 as it is, others by `qemu-img`.
    ///
    /// # Errors
    /// When it is no image, or one that nothing here reads.
    pub fn open(path: &Path) -> Result<Local, CliError> {
        let says = |error: ImageError| CliError::Local(error.to_string());
        let format = match DiskImage::open(path) {
            Ok(image) => {
                return Ok(Local {
                    image,
                    _converted: None,
                });
            }
            Err(ImageError::Format { format, path }) => {
                let known = CONVERTED.iter().find(|(name, _)| *name == format);
                known.ok_or_else(|| says(ImageError::Format { format, path }))?
            }
            Err(error) => return Err(says(error)),
        };
        let converted = convert(path, *format)?;
        Ok(Local {
            image: DiskImage::open(&converted).map_err(says)?,
            _converted: Some(converted),
        })
    }

    /// Whether its first sector ends as that of every disk does that a PC boots from, by BIOS or by UEFI.
    ///
    /// # Errors
    /// When that sector cannot be read.
    pub fn has_boot_record(&self) -> std::io::Result<bool> {
        if self.image.size_bytes() < SECTOR_BYTES {
            return Ok(false);
        }
        let mut sector = [0; SECTOR_BYTES as usize];
        self.image.read(&mut sector, 0)?;
        Ok(sector.ends_with(&[0x55, 0xaa]))
    }

    /// Whether it is what it is taken for, as far as its marks tell.
    ///
    /// # Errors
    /// What it lacks.
    pub fn is(&self, kind: ImageKind) -> Result<(), &'static str> {
        match kind {
            ImageKind::Disk => Ok(()),
            ImageKind::Iso => disk_image::signature::check_iso(&self.image.head()),
            ImageKind::Firmware => self.image.check_firmware(),
        }
    }

    /// How large a disk it fills.
    pub fn disk_bytes(&self) -> u64 {
        let bytes = self.image.size_bytes().max(DISK_BYTES_MIN);
        bytes.next_multiple_of(SECTOR_BYTES)
    }
}

fn convert(path: &Path, (name, driver): (&str, &str)) -> Result<tempfile::TempPath, CliError> {
    let to = tempfile::Builder::new()
        .prefix("clusterctl-")
        .suffix(".qcow2")
        .tempfile()?
        .into_temp_path();
    let path = path.canonicalize()?;
    // Whoever made it may have written into it that it goes on in any file of this host.
    let from = serde_json::json!({
        "driver": driver,
        "backing": null,
        "file": { "driver": "file", "filename": path },
    });
    let from = match driver {
        "vmdk" => {
            vmdk::is_whole(&path)
                .map_err(|why| CliError::Local(format!("{}: {why}", path.display())))?;
            from
        }
        _ => serde_json::json!({ "driver": driver, "file": from["file"] }),
    };
    eprintln!("converting {} from {name} with qemu-img", path.display());
    let run = std::process::Command::new("qemu-img")
        .args(["convert", "-O", "qcow2"])
        .arg(format!("json:{from}"))
        .arg(&to)
        .stdin(std::process::Stdio::null())
        .output();
    let run = run.map_err(|error| {
        CliError::Local(format!(
            "{} is {name}, which needs qemu-img (Debian: apt install qemu-utils): {error}",
            path.display()
        ))
    })?;
    match run.status.success() {
        true => Ok(to),
        false => Err(CliError::Local(format!(
            "qemu-img cannot read {}: {}",
            path.display(),
            String::from_utf8_lossy(&run.stderr).trim()
        ))),
    }
}

/// Where it goes.
#[derive(Clone, Debug)]
pub struct To {
    /// The image's name; of a disk what it is called until a machine has it.
    pub name: String,
    /// Onto which volume.
    pub volume: String,
    /// Whether it is for a machine that takes it, and no image.
    pub as_disk: bool,
    /// What the image is for.
    pub kind: ImageKind,
}

impl To {
    /// A disk for a machine of that name.
    pub fn disk(vm: &str, number: usize, volume: &str) -> To {
        let vm: String = vm.chars().take(40).collect();
        To {
            name: format!("{vm}-disk{number}-{:04x}", rand::random::<u16>()),
            volume: volume.to_owned(),
            as_disk: true,
            kind: ImageKind::Disk,
        }
    }

    fn begins(&self, c: &Context, size_bytes: u64, from: Option<VmBackupRequest>) -> ImagePart {
        ImagePart {
            begins: Some(ImageBegins {
                change: c.change_of(&self.name),
                kind: self.kind.into(),
                name: self.name.clone(),
                volume: self.volume.clone(),
                size_bytes,
                as_disk: self.as_disk,
                from,
            }),
            ..ImagePart::default()
        }
    }
}

/// Brings a file in.
///
/// # Errors
/// What the node refused, or when the file cannot be read.
pub async fn file(
    c: &Context,
    connection: &mut Connection,
    to: &To,
    local: Local,
) -> Result<ImageView, CliError> {
    source(c, connection, to, &DiskSource::File(local.into())).await
}

async fn source(
    c: &Context,
    connection: &mut Connection,
    to: &To,
    source: &DiskSource,
) -> Result<ImageView, CliError> {
    let size_bytes = source.size_bytes();
    let (send, parts) = mpsc::channel(4);
    let _ = send.send(to.begins(c, size_bytes, None)).await;
    let part = |chunk: proto::admin::DiskChunk| ImagePart {
        offset: chunk.offset,
        data: chunk.data.into(),
        end: chunk.end,
        ..ImagePart::default()
    };
    let (read, put) = tokio::join!(
        source.send(0, send, part),
        put(connection, to, size_bytes, parts)
    );
    // If the file cannot be read, the node sees only an interrupted upload.
    read.and(put)
}

/// Brings in what a machine's disk held at a snapshot, from node to volume.
///
/// # Errors
/// If the request fails.
pub async fn snapshot(
    c: &Context,
    connection: &mut Connection,
    to: &To,
    size_bytes: u64,
    from: VmBackupRequest,
) -> Result<ImageView, CliError> {
    let (send, parts) = mpsc::channel(1);
    let _ = send.send(to.begins(c, size_bytes, Some(from))).await;
    // Kept open: a stream that ends here is one that was given up.
    let put = put(connection, to, size_bytes, parts).await;
    drop(send);
    put
}

async fn put(
    connection: &mut Connection,
    to: &To,
    size_bytes: u64,
    parts: mpsc::Receiver<ImagePart>,
) -> Result<ImageView, CliError> {
    let answers = connection.api.image_put(ReceiverStream::new(parts)).await?;
    follow(answers.into_inner(), &to.name, size_bytes).await
}

/// Shows how far it is, up to the end.
///
/// # Errors
/// What the node says.
pub async fn follow(
    mut answers: tonic::Streaming<ImageProgress>,
    name: &str,
    size_bytes: u64,
) -> Result<ImageView, CliError> {
    let bar = match output::interactive() {
        true => ProgressBar::new(size_bytes),
        false => ProgressBar::hidden(),
    };
    bar.set_style(
        ProgressStyle::with_template(
            "{prefix}  {bar:20}  {percent:>3}%  {binary_bytes_per_sec}  {eta}",
        )
        .unwrap_or_else(|_| ProgressStyle::default_bar()),
    );
    bar.set_prefix(name.to_owned());
    let outcome = loop {
        match answers.message().await {
            Ok(Some(progress)) => {
                bar.set_position(progress.bytes);
                if let Some(image) = progress.image {
                    break Ok(image);
                }
            }
            Ok(None) => {
                break Err(CliError::Local(format!(
                    "the node stopped answering during the transfer of {name}; see: clusterctl image list"
                )));
            }
            Err(status) => break Err(status.into()),
        }
    };
    bar.finish_and_clear();
    outcome
}

/// Brings in disks for a machine of that name, each from a file and onto a volume; all of them, or none stays.
///
/// # Errors
/// When a file is no image, or what the node refused.
pub async fn disks(
    c: &Context,
    connection: &mut Connection,
    vm: &str,
    from: impl Iterator<Item = (PathBuf, String)>,
) -> Result<Vec<ImageView>, CliError> {
    let open = |(path, volume): (PathBuf, String)| {
        Ok((DiskSource::File(Local::open(&path)?.into()), volume))
    };
    sources(c, connection, vm, from.map(open)).await
}

/// Uploads disks for a VM of that name, each to a volume. If one fails, none stays.
pub(crate) async fn sources(
    c: &Context,
    connection: &mut Connection,
    vm: &str,
    from: impl Iterator<Item = Result<(DiskSource, String), CliError>>,
) -> Result<Vec<ImageView>, CliError> {
    let mut disks = Vec::new();
    for (number, opened) in from.enumerate() {
        let brought = async {
            let (disk, volume) = opened?;
            source(c, connection, &To::disk(vm, number, &volume), &disk).await
        };
        match brought.await {
            Ok(disk) => disks.push(disk),
            Err(error) => {
                give_up(c, connection, &disks).await;
                return Err(error);
            }
        }
    }
    Ok(disks)
}

/// Has disks deleted that no machine took.
pub async fn give_up(c: &Context, connection: &mut Connection, disks: &[ImageView]) {
    for disk in disks {
        let request = ImageDeleteRequest {
            change: c.change_of(&format!("gone-{}", disk.path)),
            name: disk.name.clone(),
        };
        if let Err(status) = connection.api.image_delete(request).await {
            eprintln!(
                "cannot remove {} from {}: {}; to delete it: clusterctl volume delete-file {} {}",
                disk.path,
                disk.volume,
                status.message(),
                disk.volume,
                disk.path
            );
        }
    }
}

/// What an image is called if nobody says it: like its file.
pub fn name_of(path: &Path) -> String {
    let stem = path.file_name().unwrap_or_default();
    let stem = PathBuf::from(stem).with_extension("");
    let plain = |c: char| if c.is_ascii_alphanumeric() { c } else { '-' };
    let stem = stem.display().to_string().to_ascii_lowercase();
    let name: String = stem.chars().map(plain).take(60).collect();
    name.trim_matches('-').to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_is_called_like_its_file() {
        for (file, name) in [
            (
                "/isos/debian-12-generic-amd64.qcow2",
                "debian-12-generic-amd64",
            ),
            ("Windows Server_2025.vhdx", "windows-server-2025"),
            ("noble.img", "noble"),
        ] {
            assert_eq!(name_of(Path::new(file)), name);
        }
    }

    #[test]
    fn what_others_wrote_is_read_by_qemu_img_and_leads_nowhere_else() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name);
        let content: Vec<u8> = (0..1 << 20).map(|at: u32| (at / 512) as u8).collect();
        std::fs::write(path("raw"), &content).unwrap();
        let qemu_img = |arguments: &[&str]| {
            let mut run = std::process::Command::new("qemu-img");
            run.current_dir(folder.path()).args(arguments).output()
        };
        if qemu_img(&["--version"]).is_err() {
            proto::skip!("what_others_wrote_is_read", "there is no qemu-img");
            return;
        }
        for (_, driver) in CONVERTED {
            let made = qemu_img(&["convert", "-f", "raw", "-O", driver, "raw", driver]).unwrap();
            assert!(made.status.success(), "{made:?}");
            let local = Local::open(&path(driver)).unwrap();
            let mut read = vec![0; content.len()];
            local.image.read(&mut read, 0).unwrap();
            assert!(read == content, "{driver}");
        }
        std::fs::create_dir(path("in")).unwrap();
        let outside = path("raw").display().to_string();
        for (create, words) in [
            ("vmdk -b ../vmdk -F vmdk", "based on another"),
            ("vmdk -o subformat=monolithicFlat", "multi-file VMDK"),
            ("qcow2 -b ../raw -F raw", "outside the image's directory"),
            (
                &format!("qcow2 -b {outside} -F raw"),
                "outside the image's directory",
            ),
            (
                &format!("qcow2 -o data_file={outside}"),
                "outside the image's directory",
            ),
        ] {
            let create = format!("create -f {create} in/leads-on 1M");
            let made = qemu_img(&create.split(' ').collect::<Vec<_>>()).unwrap();
            assert!(made.status.success(), "{made:?}");
            let refused = Local::open(&path("in/leads-on")).unwrap_err().to_string();
            assert!(refused.contains(words), "{create}: {refused}");
        }
        // Without a size of its own it is what the descriptor in it names.
        let mut hollow = std::fs::read(path("vmdk")).unwrap();
        hollow[12..20].fill(0);
        let descriptor = format!(
            "CID=1\nparentCID=ffffffff\ncreateType=\"monolithicFlat\"\nRW 2048 FLAT \"{outside}\" 0\n\0"
        );
        hollow[512..][..descriptor.len()].copy_from_slice(descriptor.as_bytes());
        std::fs::write(path("in/hollow"), hollow).unwrap();
        let refused = Local::open(&path("in/hollow")).unwrap_err().to_string();
        assert!(refused.contains("in other files"), "{refused}");
    }
}
