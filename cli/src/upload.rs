//! Uploads a disk to a volume, from a local file.
//!
//! ```text
//!  download ─► checksum ─► decompress, unzip ─► disk_image::Layout ─► convert (in a sandbox) ─► disk_source ─► node
//! ```
//!
//! A file takes only the steps that it needs. `local` runs those from `decompress` to `convert`.

mod checksum;
mod convert;
pub mod decompress;
mod disk_source;
mod download;
mod error;
mod local;
mod progress;
mod sandbox;
mod scratch;
mod unzip;

use std::path::{Path, PathBuf};

pub use disk_image::ImageFormat;
use proto::admin::{
    ImageBegins, ImageDeleteRequest, ImageKind, ImagePart, ImageProgress, ImageView,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

pub use self::checksum::{Checksum, ChecksumError};
pub(crate) use self::disk_source::DiskSource;
pub(crate) use self::download::{Download, ImageUrl};
pub use self::local::{Inspection, LocalImage, inspect};
pub(crate) use self::scratch::Scratch;
use crate::Context;
use crate::client::{self, CliError, Connection};

#[derive(Clone, Debug)]
pub struct Destination {
    /// The image's name, or a disk's temporary name until a VM owns it.
    pub name: String,
    pub volume: String,
    /// Whether the file becomes a VM's disk instead of an image.
    pub as_disk: bool,
    pub kind: ImageKind,
}

impl Destination {
    /// Returns the destination for a disk of the named VM.
    pub fn disk(vm: &str, number: usize, volume: &str) -> Destination {
        let vm: String = vm.chars().take(40).collect();
        Destination {
            name: format!("{vm}-disk{number}-{:04x}", rand::random::<u16>()),
            volume: volume.to_owned(),
            as_disk: true,
            kind: ImageKind::Disk,
        }
    }

    fn header(&self, c: &Context, size_bytes: u64) -> ImagePart {
        ImagePart {
            begins: Some(ImageBegins {
                change: c.change_of(&self.name),
                kind: self.kind.into(),
                name: self.name.clone(),
                volume: self.volume.clone(),
                size_bytes,
                as_disk: self.as_disk,
                from: None,
            }),
            ..ImagePart::default()
        }
    }
}

/// Uploads a local image.
pub async fn file(
    c: &Context,
    connection: &mut Connection,
    to: &Destination,
    local: LocalImage,
) -> Result<ImageView, CliError> {
    source(c, connection, to, &DiskSource::File(local.into())).await
}

async fn source(
    c: &Context,
    connection: &mut Connection,
    to: &Destination,
    source: &DiskSource,
) -> Result<ImageView, CliError> {
    let size_bytes = source.size_bytes();
    let (send, parts) = mpsc::channel(4);
    let _ = send.send(to.header(c, size_bytes)).await;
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

async fn put(
    connection: &mut Connection,
    to: &Destination,
    size_bytes: u64,
    parts: mpsc::Receiver<ImagePart>,
) -> Result<ImageView, CliError> {
    let answers = connection.api.image_put(ReceiverStream::new(parts)).await?;
    follow(answers.into_inner(), &to.name, size_bytes).await
}

/// Shows a transfer's progress until it ends.
pub async fn follow(
    mut answers: tonic::Streaming<ImageProgress>,
    name: &str,
    size_bytes: u64,
) -> Result<ImageView, CliError> {
    let bar = progress::bar(name, Some(size_bytes));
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

/// Uploads each source to its volume as a disk for `vm`. If one fails, all are deleted.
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
            if let DiskSource::File(local) = &disk {
                local
                    .warnings(number == 0)
                    .into_iter()
                    .for_each(client::warn);
            }
            source(
                c,
                connection,
                &Destination::disk(vm, number, &volume),
                &disk,
            )
            .await
        };
        match brought.await {
            Ok(disk) => disks.push(disk),
            Err(error) => {
                delete_disks(c, connection, &disks).await;
                return Err(error);
            }
        }
    }
    Ok(disks)
}

/// Deletes uploaded disks that no VM owns, and warns about those that remain.
pub(crate) async fn delete_disks(c: &Context, connection: &mut Connection, disks: &[ImageView]) {
    for disk in disks {
        let request = ImageDeleteRequest {
            change: c.change_of(&format!("gone-{}", disk.path)),
            name: disk.name.clone(),
            purge: false,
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

/// An image's default name: that of its file, without the suffixes for format and compression.
pub fn name_of(path: &Path) -> String {
    let path = decompress::without_suffix(path);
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
    fn default_name_comes_from_the_file() {
        for (file, name) in [
            (
                "/isos/debian-12-generic-amd64.qcow2",
                "debian-12-generic-amd64",
            ),
            ("Windows Server_2025.vhdx", "windows-server-2025"),
            ("noble.img", "noble"),
            ("haos_ova-16.2.qcow2.xz", "haos-ova-16-2"),
        ] {
            assert_eq!(name_of(Path::new(file)), name);
        }
    }
}
