//! Reads gzip, xz, zstd and bzip2 streams.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::{Path, PathBuf};

use disk_image::Compression;
use flate2::bufread::GzDecoder;

/// A decoder may use 2^29 bytes for its window. `xz -9` needs 64 MiB, and `zstd --long` or `--ultra` 128 MiB.
const WINDOW_LOG_MAX: u32 = 29;
/// The data allowed after a gzip stream: padding, or a signature as in OpenWrt's images. More indicates damage.
const GZIP_TRAILER_BYTES_MAX: u64 = 1 << 20;
const BUFFER_BYTES: usize = 256 << 10;
const SUFFIXES: [&str; 6] = ["gz", "xz", "zst", "zstd", "bz2", "zip"];

/// Decompresses a file from its current position. Other data, including a zip archive, passes through unchanged.
/// Reading a truncated stream fails with [`io::ErrorKind::UnexpectedEof`].
pub fn reader(file: File) -> io::Result<Box<dyn Read>> {
    let mut input = BufReader::with_capacity(BUFFER_BYTES, file);
    Ok(match Compression::of(input.fill_buf()?) {
        Some(Compression::Gzip) => Box::new(Gzip(Some(GzDecoder::new(input)))),
        Some(Compression::Xz) => {
            use liblzma::stream::{CONCATENATED, Stream};
            let stream = Stream::new_stream_decoder(1 << WINDOW_LOG_MAX, CONCATENATED)?;
            Box::new(liblzma::bufread::XzDecoder::new_stream(input, stream))
        }
        Some(Compression::Zstd) => {
            let mut decoder = zstd::Decoder::with_buffer(input)?;
            decoder.window_log_max(WINDOW_LOG_MAX)?;
            Box::new(decoder)
        }
        Some(Compression::Bzip2) => Box::new(bzip2::bufread::MultiBzDecoder::new(input)),
        Some(Compression::Zip) | None => Box::new(input),
    })
}

/// A path without the suffix of a compressed file, such as `disk.raw` for `disk.raw.xz`.
pub fn without_suffix(path: &Path) -> PathBuf {
    let is_suffix = |it: &std::ffi::OsStr| {
        SUFFIXES
            .iter()
            .any(|suffix| it.eq_ignore_ascii_case(suffix))
    };
    if path.extension().is_some_and(is_suffix) {
        path.with_extension("")
    } else {
        path.to_owned()
    }
}

/// Reads all members of a gzip file. Unlike flate2's `MultiGzDecoder`, it ignores a trailer, as `gzip` does.
struct Gzip(Option<GzDecoder<BufReader<File>>>);

impl Read for Gzip {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while let Some(member) = &mut self.0 {
            let length = member.read(buffer)?;
            if length > 0 || buffer.is_empty() {
                return Ok(length);
            }
            let input = member.get_mut();
            if input.fill_buf()?.starts_with(&[0x1f]) {
                self.0 = self.0.take().map(|it| GzDecoder::new(it.into_inner()));
            } else if io::copy(&mut input.take(GZIP_TRAILER_BYTES_MAX), &mut io::sink())?
                < GZIP_TRAILER_BYTES_MAX
            {
                self.0 = None;
            } else {
                return Err(io::Error::other("other data follows the gzip stream"));
            }
        }
        Ok(0)
    }
}
