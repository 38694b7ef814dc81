//! The published SHA-256 or SHA-512 checksum of an image file.

use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::path::Path;
use std::str::FromStr;

use ring::digest::{self, Algorithm};

/// A digest in lowercase hexadecimal, whose length identifies its algorithm.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Checksum(String);

#[derive(Debug, thiserror::Error)]
pub enum ChecksumError {
    /// The text is not a supported checksum.
    #[error("expected sha256:HEX with 64 digits, or sha512:HEX with 128")]
    Syntax,
    #[error("cannot be read: {0}")]
    Read(#[from] io::Error),
    /// The file has another checksum.
    #[error(
        "has the checksum {found}, not {expected}; download it again, and check that the checksum is for this file and version"
    )]
    Mismatch { expected: String, found: String },
}

impl FromStr for Checksum {
    type Err = ChecksumError;

    /// Accepts `HEX`, `sha256:HEX`, `SHA-256=HEX`, and a line of `sha256sum` with or without `--tag`.
    fn from_str(text: &str) -> Result<Checksum, ChecksumError> {
        let digest = user_text::checksum::parse(text);
        digest.map(Checksum).ok_or(ChecksumError::Syntax)
    }
}

impl Checksum {
    /// The checksum of a file, with the algorithm of `expected` or else SHA-256.
    pub(crate) fn of_file(
        path: &Path,
        expected: Option<&Checksum>,
    ) -> Result<Checksum, ChecksumError> {
        let algorithm: &Algorithm = match expected.map(|it| it.0.len()) {
            Some(128) => &digest::SHA512,
            _ => &digest::SHA256,
        };
        let mut context = digest::Context::new(algorithm);
        let mut file = BufReader::with_capacity(1 << 20, File::open(path)?);
        while !file.fill_buf()?.is_empty() {
            context.update(file.buffer());
            file.consume(file.buffer().len());
        }
        let found = hex::encode(context.finish());
        match expected {
            Some(Checksum(expected)) if *expected != found => Err(ChecksumError::Mismatch {
                expected: expected.clone(),
                found,
            }),
            _ => Ok(Checksum(found)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ABC_256: &str = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
    const ABC_512: &str = "ddaf35a193617abacc417349ae20413112e6fa4e89a97ea20a9eeee64b55d39a2192992a274fc1a836ba3c23a3feebbd454d4423643ce80e2a9ac94fa54ca49f";

    #[test]
    fn common_checksum_formats_are_accepted() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "abc").unwrap();
        for text in [
            ABC_256.to_uppercase(),
            format!("sha256:{ABC_256}"),
            format!("SHA-256={ABC_256}"),
            format!("{ABC_256} *debian-13.qcow2\n"),
            format!("SHA256 (Fedora-42.qcow2) = {ABC_256}"),
            format!("sha512:{ABC_512}"),
            format!("{ABC_512}  debian-13.qcow2"),
        ] {
            let checksum = text.parse().expect(&text);
            assert_eq!(
                Checksum::of_file(file.path(), Some(&checksum)).unwrap(),
                checksum
            );
        }
        let other = "0".repeat(64).parse().unwrap();
        let error = Checksum::of_file(file.path(), Some(&other)).unwrap_err();
        assert!(error.to_string().contains(ABC_256), "{error}");
    }

    #[test]
    fn other_algorithms_and_lengths_are_refused() {
        for text in [
            String::new(),
            format!("md5:{}", &ABC_256[..32]),
            format!("sha512:{ABC_256}"),
            format!("blake2:{ABC_256}"),
            ABC_256.replace('a', "g"),
            format!("{ABC_256}  a\n{ABC_256}  b"),
        ] {
            assert!(text.parse::<Checksum>().is_err(), "{text}");
        }
    }
}
