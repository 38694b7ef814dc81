//! Crash-safe file replacement: readers see the old or the new contents, never a mixture.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// The mode of a file that holds a secret.
pub const PRIVATE: u32 = 0o600;
/// The mode of other files, before the umask applies.
pub const DEFAULT: u32 = 0o666;

/// Durably replaces `path`, through a temporary file with the extension `new`.
/// Only one writer may use the path at a time.
pub fn write(path: &Path, contents: &[u8], mode: u32) -> io::Result<()> {
    write_through(&path.with_extension("new"), path, contents, mode)
}

/// Like [`write()`], with a chosen temporary file in the same directory.
pub fn write_through(temporary: &Path, path: &Path, contents: &[u8], mode: u32) -> io::Result<()> {
    replace(temporary, path, contents, mode)?;
    let parent = path.parent().filter(|path| !path.as_os_str().is_empty());
    File::open(parent.unwrap_or(Path::new(".")))?.sync_all()
}

/// Like [`write_through`], but does not sync the directory: a power failure may restore the old file.
pub fn replace(temporary: &Path, path: &Path, contents: &[u8], mode: u32) -> io::Result<()> {
    // Reusing a leftover would keep its mode, or follow it if it is a link.
    match fs::remove_file(temporary) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let mut file = File::options()
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(temporary)?;
    file.write_all(contents)
        .and_then(|()| file.sync_all())
        .and_then(|()| fs::rename(temporary, path))
        .inspect_err(|_| drop(fs::remove_file(temporary)))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    #[test]
    fn leftover_link_is_not_followed() -> io::Result<()> {
        let directory = tempfile::tempdir()?;
        let [key, other] = ["key", "other"].map(|name| directory.path().join(name));
        fs::write(&other, "kept")?;
        symlink(&other, key.with_extension("new"))?;
        write(&key, b"secret", PRIVATE)?;
        assert_eq!(fs::read(&other)?, b"kept");
        assert_eq!(fs::read(&key)?, b"secret");
        assert_eq!(key.metadata()?.permissions().mode() & 0o777, PRIVATE);
        Ok(())
    }

    #[test]
    fn failed_write_leaves_no_temporary_file() -> io::Result<()> {
        let directory = tempfile::tempdir()?;
        let path = directory.path().join("directory");
        fs::create_dir(&path)?;
        assert!(write(&path, b"contents", DEFAULT).is_err());
        assert!(!path.with_extension("new").exists());
        Ok(())
    }
}
