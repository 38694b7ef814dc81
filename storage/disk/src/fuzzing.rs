//! Entry points for the fuzzers. Other code must not use them.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use tokio::net::TcpStream;

use crate::nfs::{Connection, FileHandle, MountError, NfsClient, mount};
use crate::store::ImageError;
use crate::store::dir::Record;
use crate::store::image::Image;
use crate::volume::NfsUrl;

pub fn file_handle(handle: &[u8]) -> FileHandle {
    FileHandle(Bytes::copy_from_slice(handle))
}

/// Creates a client whose server is at the other end of `stream`.
pub fn client(stream: TcpStream, call_timeout: Duration, root: FileHandle) -> NfsClient {
    NfsClient::new(Connection::new(stream, call_timeout), root)
}

/// Asks the portmapper at the other end of `stream` for the MOUNT service's port.
pub async fn ask_portmapper(
    stream: TcpStream,
    url: &NfsUrl,
    call_timeout: Duration,
) -> Result<u16, MountError> {
    mount::ask_portmapper_over(stream, url, call_timeout).await
}

/// Asks the MOUNT service at the other end of `stream` for the export's root.
pub async fn ask_mount(
    stream: TcpStream,
    url: &NfsUrl,
    call_timeout: Duration,
) -> Result<FileHandle, MountError> {
    mount::ask_mount_over(stream, url, call_timeout).await
}

/// Reads a whole disk image, and returns the number of blocks that are not all zeroes.
pub async fn read_image(path: &Path, disk_bytes: u64) -> Result<usize, ImageError> {
    let image = Image::open(path, disk_bytes).await?;
    let (mut blocks, mut count) = (image.blocks(), 0);
    while futures::TryStreamExt::try_next(&mut blocks)
        .await?
        .is_some()
    {
        count += 1;
    }
    Ok(count)
}

/// Whether these bytes are the record of a disk on a `dir:` volume.
pub fn is_disk_record(content: &[u8]) -> bool {
    serde_json::from_slice::<Record>(content).is_ok()
}
