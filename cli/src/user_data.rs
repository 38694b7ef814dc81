//! Reads a file of cloud-init user data.

use std::io::ErrorKind;
use std::path::Path;

use cluster_model::replicated::limits::CLOUD_INIT_BYTES_MAX;
use proto::cloud_init::user_data::{UserDataError, check, is_cloud_config};

use crate::text_file;

/// The largest user data as UTF-16 with a byte order mark.
const FILE_BYTES_MAX: u64 = 2 * CLOUD_INIT_BYTES_MAX as u64 + 2;

#[derive(Debug, thiserror::Error)]
pub(crate) enum ReadError {
    #[error("{0}")]
    Read(std::io::Error),
    #[error("it is not UTF-8 or UTF-16 text; if it is compressed, gunzip it first")]
    NotText,
    #[error(transparent)]
    Unusable(#[from] UserDataError),
}

/// Reads and checks a file of user data.
pub(crate) fn read(path: &Path) -> Result<String, ReadError> {
    let text = text_file::try_read(path, FILE_BYTES_MAX).map_err(|error| match error.kind() {
        ErrorKind::FileTooLarge => ReadError::Unusable(UserDataError::TooLarge),
        ErrorKind::InvalidData => ReadError::NotText,
        _ => ReadError::Read(error),
    })?;
    // Files in the wild repeat keys and boot, so this is no error.
    for key in check(&text)? {
        eprintln!(
            "warning: {} repeats the key `{key}`; cloud-init uses only the last one",
            path.display()
        );
    }
    // A script runs only if `#!` is its very first characters, and a blank line would end the headers of a message.
    Ok(if is_cloud_config(&text) {
        text
    } else {
        text.trim_start().to_owned()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_bytes(bytes: &[u8]) -> Result<String, ReadError> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, bytes).unwrap();
        read(file.path())
    }

    #[test]
    fn usable_data_is_unchanged() {
        for text in [
            "#cloud-config\n{}",
            "#cloud-config\n# nothing yet\n",
            "\n#cloud-config\r\npackages: [vim]\r\n",
            "#Cloud-Config\n---\na: &a {b: !!binary aGk=}\nc: {<<: *a}\n",
            "#cloud-config-archive\n- content: x\n",
            "## template: jinja\n#cloud-config\n{% if x %}\n",
            "#!/bin/sh\n\techo [\n",
            "#include\nhttps://example.org/more\n",
            "#ps1_sysnative\n",
            "Content-Type: multipart/mixed; boundary=b\nMIME-Version: 1.0\n\n",
        ] {
            assert_eq!(read_bytes(text.as_bytes()).unwrap(), text);
        }
    }

    #[test]
    fn marks_and_blank_lines_before_a_script_are_removed() {
        let text = "\u{feff}\n#!/bin/sh\n";
        let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for saved in [text.as_bytes(), &utf16] {
            assert_eq!(read_bytes(saved).unwrap(), "#!/bin/sh\n");
        }
    }

    #[test]
    fn unusable_data_is_refused_with_the_cause() {
        let large = |bytes| format!("#!/bin/sh\n{}", "#".repeat(bytes));
        for (bytes, cause) in [
            (&b""[..], "first line"),
            (b"users: []", "first line"),
            (b"# mine\n#cloud-config\npackages: [vim]\n", "first line"),
            (b"Content-Type: text/cloud-config\n\n{}", "first line"),
            (b"#cloud-config\nusers:\n\t- x\n", "line 3"),
            (b"#cloud-config\n- x\n", "a mapping"),
            (
                b"#cloud-config\na: 1\n---\nb: 2\n",
                "more than one document",
            ),
            (b"\x1f\x8b\x08\0", "gunzip"),
            (large(CLOUD_INIT_BYTES_MAX).as_bytes(), "32 KiB"),
            (large(5_000_000).as_bytes(), "32 KiB"),
        ] {
            let error = read_bytes(bytes).unwrap_err().to_string();
            assert!(error.contains(cause), "{cause}: {error}");
        }
    }
}
