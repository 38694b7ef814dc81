//! Verifies an OVF manifest, whose lines look like `SHA256(disk.vmdk)= 9f86…`. It detects damage, but not forgery.

use std::collections::BTreeMap;
use std::io::{self, Read};

use percent_encoding::percent_decode_str;
use ring::digest::{self, Algorithm};

use super::super::error::ImportError;

const PIECE_BYTES: usize = 1 << 20;

/// Checksums in hexadecimal, by the names of their files.
#[derive(Debug, Default)]
pub(super) struct Manifest(BTreeMap<String, (&'static Algorithm, String)>);

impl Manifest {
    /// Reads an .mf file.
    pub fn parse(text: &str) -> Result<Manifest, ImportError> {
        let entry = |line: &str| {
            let (algorithm, rest) = line.split_once('(')?;
            let (name, sum) = rest.rsplit_once(')')?;
            let algorithm = match algorithm.trim() {
                "SHA1" => &digest::SHA1_FOR_LEGACY_USE_ONLY,
                "SHA256" | "SHA2-256" => &digest::SHA256,
                "SHA512" | "SHA2-512" => &digest::SHA512,
                _ => return None,
            };
            let sum = sum.trim().strip_prefix('=')?.trim().to_ascii_lowercase();
            Some((key(name), (algorithm, sum)))
        };
        let lines = text.lines().filter(|line| !line.trim().is_empty());
        let entries = lines.map(|line| {
            entry(line).ok_or_else(|| {
                ImportError::Malformed(format!(
                    "the manifest has a line that is not a SHA1, SHA256 or SHA512 checksum: {line}"
                ))
            })
        });
        entries.collect::<Result<_, _>>().map(Manifest)
    }

    pub fn has(&self, name: &str) -> bool {
        self.0.contains_key(&key(name))
    }

    /// Compares a file with its checksum, if it has one.
    pub fn check(&self, name: &str, mut content: impl Read) -> io::Result<()> {
        let Some((algorithm, expected)) = self.0.get(&key(name)) else {
            return Ok(());
        };
        let (mut sum, mut piece) = (digest::Context::new(algorithm), vec![0; PIECE_BYTES]);
        while let length @ 1.. = content.read(&mut piece)? {
            sum.update(&piece[..length]);
        }
        if hex::encode(sum.finish()) == *expected {
            Ok(())
        } else {
            Err(io::Error::other(
                "the checksum does not match the manifest: the file was damaged or changed; copy it again",
            ))
        }
    }
}

/// Manifests and descriptors do not always encode a name in the same way.
fn key(name: &str) -> String {
    percent_decode_str(name.trim_start_matches("./"))
        .decode_utf8_lossy()
        .into_owned()
}
