//! Reads and atomically writes files that contain secrets, and refuses those that other users can access.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use host_util::atomic_file;

pub const MODE: u32 = 0o600;
const GROUP_AND_OTHERS: u32 = 0o077;

#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// Other users can access the file.
    #[error(
        "{path} contains secrets, but other users can access it (mode {mode:04o}); try: chmod 600 {path}"
    )]
    Open { path: String, mode: u32 },
    #[error("{path} is larger than {max} bytes")]
    Large { path: String, max: u64 },
    #[error("cannot read {path}: {cause}")]
    Io { path: String, cause: io::Error },
}

/// Reads a private file, or returns `None` if it does not exist.
pub fn read(path: &Path, bytes_max: u64) -> Result<Option<String>, ReadError> {
    let name = || path.display().to_string();
    let refused = |cause| ReadError::Io {
        path: name(),
        cause,
    };
    let file = match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        opened => opened.map_err(refused)?,
    };
    // Check the open file, because the path may refer to another one by now.
    let mode = file.metadata().map_err(refused)?.mode() & 0o7777;
    if mode & GROUP_AND_OTHERS != 0 {
        return Err(ReadError::Open { path: name(), mode });
    }
    match user_text::file::read_from(file, bytes_max) {
        Err(error) if error.kind() == io::ErrorKind::FileTooLarge => Err(ReadError::Large {
            path: name(),
            max: bytes_max,
        }),
        read => read.map(Some).map_err(refused),
    }
}

/// Replaces a private file atomically. A failure leaves the old contents.
pub fn write(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut name = path.as_os_str().to_owned();
    name.push(format!(".{:016x}.new", rand::random::<u64>()));
    atomic_file::replace(Path::new(&name), path, bytes, MODE)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn replacement_is_private_without_leftovers() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("secret");
        assert!(matches!(read(&path, 100), Ok(None)));
        for text in ["one", "two"] {
            write(&path, text.as_bytes()).expect("written");
            let mode = fs::metadata(&path).expect("there").permissions().mode();
            assert_eq!(mode & 0o7777, MODE);
            assert_eq!(read(&path, 100).expect("read").as_deref(), Some(text));
        }
        assert_eq!(fs::read_dir(folder.path()).expect("a list").count(), 1);
    }

    #[test]
    fn failed_write_changes_nothing() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("taken");
        // A file cannot replace a directory.
        fs::create_dir(&path).expect("a folder");
        assert!(write(&path, b"x").is_err());
        assert!(path.is_dir());
        assert_eq!(fs::read_dir(folder.path()).expect("a list").count(), 1);
    }

    #[test]
    fn shared_file_is_refused_with_advice() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("secret");
        write(&path, b"BT1.hidden").expect("written");
        for mode in [0o640, 0o604, 0o620, 0o666] {
            fs::set_permissions(&path, fs::Permissions::from_mode(mode)).expect("a mode");
            let error = read(&path, 100).expect_err("it is open").to_string();
            assert!(error.contains("chmod 600"), "{error}");
            assert!(!error.contains("hidden"), "{error}");
        }
    }

    #[test]
    fn oversized_file_is_refused() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("secret");
        write(&path, b"12345").expect("written");
        assert!(read(&path, 5).is_ok());
        assert!(matches!(read(&path, 4), Err(ReadError::Large { .. })));
    }
}
