//! Downloads an image file to this node, and reads the disk in it.
//!
//! The whole file is stored first, so that nothing reaches a volume before its checksum and structure have been checked.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use disk_image::{DiskImage, ImageError, ImageFormat, Layout, signature};
use proto::admin::ImageKind;
use reqwest::redirect::{Action, Attempt, Policy};
use reqwest::{Response, StatusCode, Url, Version, header};
use ring::digest;
use tokio::io::AsyncWriteExt;

use crate::http_client::describe;
use crate::rest::upload::{data_runs, examine};
use crate::spool::RESERVE_BYTES;

/// Far more than any published image, so that an endless response does not fill a large data directory.
const FILE_BYTES_MAX: u64 = 256 << 30;

/// Distributions redirect to a mirror, which may redirect once or twice more.
const REDIRECTS_MAX: usize = 5;

/// The longest wait for a connection, or for more data.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// The free space is measured again after this much data, because other downloads and uploads share it.
const SPACE_CHECK_BYTES: u64 = 32 << 20;

/// The start of a file that identifies its format.
const HEAD_BYTES: u64 = 1 << 20;

/// A reason why a URL yields no image.
#[derive(Debug, thiserror::Error)]
pub enum DownloadError {
    /// The URL cannot be used.
    #[error("url: {0}")]
    Url(&'static str),
    /// The transfer failed. The text omits the URL, whose query may hold a secret.
    #[error("cannot download the file: {0}")]
    Transfer(String),
    /// The server did not send the file.
    #[error("cannot download the file: the server answered {0}")]
    Status(StatusCode),
    /// The file exceeds the limit.
    #[error("the file is larger than {} GiB", FILE_BYTES_MAX >> 30)]
    TooLarge,
    /// The file does not fit into the data directory.
    #[error("the node's data directory has too little space for the file")]
    NoSpace,
    /// The file has another checksum.
    #[error(
        "the file has the checksum {found}, not {expected}; check that the checksum is for this file and version"
    )]
    Checksum {
        /// The file's checksum.
        found: String,
        /// The checksum in the request.
        expected: String,
    },
    /// The file is no usable image.
    #[error("{0}")]
    Unusable(String),
    /// The data directory failed.
    #[error("cannot store or read the downloaded file: {0}")]
    Io(#[from] io::Error),
}

impl DownloadError {
    /// The API's error code.
    pub fn code(&self) -> &'static str {
        match self {
            DownloadError::Url(_) => "E-INVALID",
            DownloadError::Transfer(_) | DownloadError::Status(_) => "E-FAILED",
            DownloadError::TooLarge | DownloadError::NoSpace => "E-LARGE",
            DownloadError::Checksum { .. } | DownloadError::Unusable(_) => "E-IMAGE",
            DownloadError::Io(_) => "E-STORAGE",
        }
    }
}

impl From<reqwest::Error> for DownloadError {
    fn from(error: reqwest::Error) -> DownloadError {
        DownloadError::Transfer(describe(&error.without_url()))
    }
}

fn unusable(predicate: impl std::fmt::Display) -> DownloadError {
    DownloadError::Unusable(format!("the file {predicate}"))
}

/// Checks a URL as a user has written it, and returns its normal form.
///
/// # Errors
/// If it is no HTTP or HTTPS URL, or has credentials, which the log would store.
pub fn parse_url(text: &str) -> Result<String, DownloadError> {
    let url = Url::parse(text.trim()).ok();
    let url = url.filter(|url| matches!(url.scheme(), "http" | "https"));
    let url = url.ok_or(DownloadError::Url("expected an HTTP or HTTPS URL"))?;
    if url.username().is_empty() && url.password().is_none() {
        Ok(url.into())
    } else {
        Err(DownloadError::Url(
            "must not have a user name or password; download the file yourself, and upload it",
        ))
    }
}

/// A file to download.
#[derive(Clone, Copy)]
pub struct Request<'a> {
    /// The result of [`parse_url`].
    pub url: &'a str,
    /// A SHA-256 or SHA-512 in lowercase hexadecimal.
    pub checksum: Option<&'a str>,
    /// The purpose of the image.
    pub kind: ImageKind,
    /// The directory for the temporary file.
    pub directory: &'a Path,
}

/// A downloaded image. Its file has no name, and is freed when this is dropped.
#[derive(Debug)]
pub struct Downloaded {
    image: DiskImage,
    size_bytes: u64,
}

/// The result of [`Downloaded::read`].
#[derive(Debug)]
pub struct Part {
    /// Data that is not all zeroes, with its offset.
    pub runs: Vec<(u64, Vec<u8>)>,
    /// The offset at which to continue; `None` at the end.
    pub next: Option<u64>,
}

/// Downloads and checks a file. `progress` receives the bytes so far and in all, or 0 if the server does not say.
///
/// # Errors
/// See [`DownloadError`].
pub async fn fetch(
    request: Request<'_>,
    progress: impl Fn(u64, u64),
) -> Result<Downloaded, DownloadError> {
    let client = reqwest::Client::builder()
        .redirect(Policy::custom(follow))
        .referer(false)
        .user_agent(concat!("clusterd/", env!("CARGO_PKG_VERSION")))
        .connect_timeout(IDLE_TIMEOUT)
        .read_timeout(IDLE_TIMEOUT);
    let mut response = client.build()?.get(request.url).send().await?;
    if response.status() != StatusCode::OK {
        return Err(DownloadError::Status(response.status()));
    }
    if request.checksum.is_none() && !marks_its_end(&response) {
        let cause = "the server does not state its length, so an interruption would go unnoticed; give the file's checksum";
        return Err(DownloadError::Transfer(cause.to_owned()));
    }
    let total_bytes = response.content_length().unwrap_or(0);
    tokio::fs::create_dir_all(request.directory).await?;
    check_space(request.directory, total_bytes, total_bytes)?;
    let stored = tempfile::NamedTempFile::new_in(request.directory)?;
    let mut file = tokio::fs::File::from_std(stored.reopen()?);
    let mut sum = request.checksum.map(|digits| match digits.len() {
        128 => digest::Context::new(&digest::SHA512),
        _ => digest::Context::new(&digest::SHA256),
    });
    let (mut done_bytes, mut checked_bytes) = (0, 0);
    while let Some(chunk) = response.chunk().await? {
        done_bytes += chunk.len() as u64;
        if done_bytes > checked_bytes {
            check_space(request.directory, done_bytes, SPACE_CHECK_BYTES)?;
            checked_bytes = done_bytes + SPACE_CHECK_BYTES;
        }
        sum.iter_mut().for_each(|sum| sum.update(&chunk));
        file.write_all(&chunk).await?;
        progress(done_bytes, total_bytes);
    }
    file.flush().await?;
    if let Some((sum, expected)) = sum.zip(request.checksum) {
        let sum = sum.finish();
        let found: String = sum.as_ref().iter().map(|it| format!("{it:02x}")).collect();
        if found != expected {
            let expected = expected.to_owned();
            return Err(DownloadError::Checksum { found, expected });
        }
    }
    let kind = request.kind;
    let is_raw =
        Url::parse(request.url).is_ok_and(|url| ImageFormat::Raw.is_named_by(url.path().as_ref()));
    let opened =
        host_util::spawn_blocking(move || Downloaded::open(stored.path(), kind, is_raw)).await;
    opened.map_err(|_| unusable("is damaged"))?
}

/// Whether the end of the body differs from a lost connection (RFC 9112, section 6.3).
fn marks_its_end(response: &Response) -> bool {
    let codings = crate::headers::text(response.headers(), header::TRANSFER_ENCODING);
    response.content_length().is_some()
        || response.version() >= Version::HTTP_2
        || codings.is_some_and(|it| it.to_ascii_lowercase().ends_with("chunked"))
}

fn follow(attempt: Attempt<'_>) -> Action {
    let was_secure = attempt.previous().iter().any(|url| url.scheme() == "https");
    if attempt.previous().len() > REDIRECTS_MAX {
        attempt.error(format!("more than {REDIRECTS_MAX} redirects"))
    } else if was_secure && attempt.url().scheme() != "https" {
        attempt.error("the server redirects from HTTPS to an unencrypted URL")
    } else {
        attempt.follow()
    }
}

/// Checks that a file may have `file_bytes`, and that `more_bytes` leave room for the Raft log.
fn check_space(directory: &Path, file_bytes: u64, more_bytes: u64) -> Result<(), DownloadError> {
    if file_bytes > FILE_BYTES_MAX {
        return Err(DownloadError::TooLarge);
    }
    let space = nix::sys::statvfs::statvfs(directory).map_err(io::Error::from)?;
    let free_bytes = space
        .blocks_available()
        .saturating_mul(space.fragment_size());
    if more_bytes + RESERVE_BYTES <= free_bytes {
        Ok(())
    } else {
        Err(DownloadError::NoSpace)
    }
}

impl Downloaded {
    /// `is_raw` means that the URL names a raw file.
    fn open(path: &Path, kind: ImageKind, is_raw: bool) -> Result<Downloaded, DownloadError> {
        let (file, mut head) = (File::open(path)?, Vec::new());
        let length = file.metadata()?.len();
        (&file).take(HEAD_BYTES).read_to_end(&mut head)?;
        if is_raw && signature::qcow2_header(&head).is_some() {
            // A guest has written that header, so it must not decide anything.
            head.fill(0);
        }
        // This refuses a file that refers to others, so that no file of this node is opened below.
        let examined = examine(&head, length, kind);
        let (size_bytes, _) = examined.map_err(|it| DownloadError::Unusable(it.message))?;
        let format = match signature::qcow2_header(&head) {
            Some(_) => ImageFormat::Qcow2,
            None => {
                let mut tail = vec![0; length.min(signature::TAIL_BYTES as u64) as usize];
                let offset = length - tail.len() as u64;
                file.read_exact_at(&mut tail, offset)?;
                signature::check_upload_end(&tail).map_err(unusable)?;
                ImageFormat::Raw
            }
        };
        let image = Layout::of(path, Some(format)).and_then(|layout| DiskImage::of(&layout));
        let image = image.map_err(|error| match error {
            ImageError::Read { source, .. } => unusable(format!("cannot be read: {source}")),
            ImageError::Unusable { defect, .. } => unusable(defect),
            _ => unusable("is not a disk image"),
        })?;
        if kind == ImageKind::Firmware {
            image.check_firmware().map_err(unusable)?;
        }
        Ok(Downloaded { image, size_bytes })
    }

    /// The size of the image on a volume.
    pub fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    /// Reads the next part of the disk from `offset` on. Blocks.
    ///
    /// # Errors
    /// If the file's tables or compressed data are damaged.
    pub fn read(&self, offset: u64) -> Result<Part, DownloadError> {
        let damaged = |error: io::Error| unusable(format!("cannot be read: {error}"));
        let range = self.image.next_data(offset).map_err(damaged)?;
        let mut chunk = vec![0; (range.end - range.start) as usize];
        if !chunk.is_empty() {
            self.image.read(&mut chunk, range.start).map_err(damaged)?;
        }
        Ok(Part {
            runs: data_runs(range.start, &chunk),
            next: Some(range.end).filter(|end| *end < self.image.size_bytes()),
        })
    }
}
