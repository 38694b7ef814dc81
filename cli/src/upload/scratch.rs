//! A private directory in `TMPDIR` for downloaded, extracted, decompressed and converted images.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use super::error::OpenError;

const PREFIX: &str = "clusterctl-image-";
/// A new directory is unlocked for a moment, so only older ones count as abandoned.
const ABANDONED_AFTER: Duration = Duration::from_secs(60);
/// The most that one compressed file may expand to. A ratio would refuse real images, which can be almost all zeroes.
const EXPANDED_BYTES_MAX: u64 = 4 << 40;
/// The unit in which zeroes are left as holes.
const BLOCK_BYTES: usize = 64 << 10;

/// Removed when it is dropped or this process dies. Files that are still open remain readable.
#[derive(Debug)]
pub(crate) struct Scratch {
    directory: tempfile::TempDir,
    _lock: File,
    _remover: Option<Remover>,
}

/// A process that removes a directory when its input closes, which happens however this process dies.
///
/// Unnamed files would need none, but `qemu-img` and the image readers open files by name.
#[derive(Debug)]
struct Remover(Child);

impl Remover {
    fn start(directory: &Path) -> io::Result<Remover> {
        let script = "trap '' HUP INT TERM; read -r line; exec rm -rf -- \"$0\"";
        let child = Command::new("/bin/sh")
            .args(["-c", script])
            .arg(directory)
            // A signal to this process's group must not reach it.
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()?;
        Ok(Remover(child))
    }
}

impl Drop for Remover {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Scratch {
    pub(super) fn new() -> Result<Scratch, OpenError> {
        Scratch::create().map_err(OpenError::scratch)
    }

    pub(crate) fn create() -> io::Result<Scratch> {
        remove_abandoned(&std::env::temp_dir());
        let private = fs::Permissions::from_mode(0o700);
        let directory = tempfile::Builder::new()
            .prefix(PREFIX)
            .permissions(private)
            .tempdir()?;
        let lock = File::open(directory.path())?;
        // Where locks do not work, no other process can get one and remove the directory.
        let _ = lock.try_lock();
        Ok(Scratch {
            // Without one, the next import removes the directory.
            _remover: Remover::start(directory.path()).ok(),
            directory,
            _lock: lock,
        })
    }

    pub(crate) fn path(&self) -> &Path {
        self.directory.path()
    }

    /// Stores the decompressed contents of `source` as a sparse file.
    pub(super) fn store(
        &self,
        name: &Path,
        contents: impl Read,
        source: &Path,
    ) -> Result<PathBuf, OpenError> {
        let path = self
            .path()
            .join(name.file_name().unwrap_or("image".as_ref()));
        let file = File::create_new(&path).map_err(OpenError::scratch)?;
        copy_sparse(contents, source, &file, EXPANDED_BYTES_MAX)?;
        Ok(path)
    }
}

fn copy_sparse(
    mut contents: impl Read,
    source: &Path,
    to: &File,
    bytes_max: u64,
) -> Result<(), OpenError> {
    static ZEROES: [u8; BLOCK_BYTES] = [0; BLOCK_BYTES];
    let (mut block, mut offset) = (vec![0; BLOCK_BYTES], 0);
    loop {
        let length = fill(&mut contents, &mut block)
            .map_err(|error| OpenError::decompress(source, error))?;
        if offset + length as u64 > bytes_max {
            return Err(OpenError::Expansion {
                path: source.to_owned(),
                limit_gib: bytes_max >> 30,
            });
        }
        if block[..length] != ZEROES[..length] {
            to.write_all_at(&block[..length], offset)
                .map_err(OpenError::scratch)?;
        }
        offset += length as u64;
        if length < BLOCK_BYTES {
            return to.set_len(offset).map_err(OpenError::scratch);
        }
    }
}

/// Reads until `block` is full or the stream ends.
fn fill(contents: &mut impl Read, block: &mut [u8]) -> io::Result<usize> {
    let mut length = 0;
    while length < block.len() {
        match contents.read(&mut block[length..])? {
            0 => break,
            more => length += more,
        }
    }
    Ok(length)
}

/// Removes what this user's imports have left after a power failure, which can be many gigabytes.
fn remove_abandoned(parent: &Path) {
    for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
        let is_abandoned = || {
            let about = entry.metadata().ok().filter(fs::Metadata::is_dir)?;
            let is_old = about.modified().ok()?.elapsed().ok()? > ABANDONED_AFTER;
            let is_ours = about.uid() == nix::unistd::geteuid().as_raw();
            Some(is_old && is_ours && File::open(entry.path()).ok()?.try_lock().is_ok())
        };
        if entry.file_name().to_string_lossy().starts_with(PREFIX) && is_abandoned() == Some(true) {
            let _ = fs::remove_dir_all(entry.path());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;

    #[test]
    fn zeroes_take_no_space_and_expansion_is_limited() {
        let (file, source) = (tempfile::tempfile().unwrap(), Path::new("a.gz"));
        copy_sparse(io::repeat(0).take(8 << 20), source, &file, 8 << 20).unwrap();
        let about = file.metadata().unwrap();
        assert!(about.len() == 8 << 20 && about.blocks() < 128, "{about:?}");
        let endless = copy_sparse(io::repeat(0), source, &file, 8 << 20);
        assert!(matches!(endless, Err(OpenError::Expansion { .. })));
    }

    #[test]
    fn a_full_directory_is_named_as_the_cause() {
        let full = File::options().write(true).open("/dev/full").unwrap();
        let error = copy_sparse(&b"data"[..], Path::new("a.gz"), &full, 100).unwrap_err();
        assert!(
            error
                .to_string()
                .contains("is full; free some space, or set TMPDIR")
        );
    }

    #[test]
    fn the_directory_is_removed_when_its_process_dies() {
        let mut scratch = Scratch::create().unwrap();
        fs::write(scratch.path().join("disk"), "data").unwrap();
        // Waiting closes the remover's input, as the kernel does for a dead process.
        scratch._remover.as_mut().unwrap().0.wait().unwrap();
        assert!(!scratch.path().exists());
    }

    #[test]
    fn only_old_unlocked_directories_are_removed() {
        let parent = tempfile::tempdir().unwrap();
        let create = |name: &str, modified| {
            let path = parent.path().join(name);
            fs::create_dir(&path).unwrap();
            let directory = File::open(&path).unwrap();
            directory.set_modified(modified).unwrap();
            (path, directory)
        };
        let (old, _) = create("clusterctl-image-old", SystemTime::UNIX_EPOCH);
        let (new, _) = create("clusterctl-image-new", SystemTime::now());
        let (other, _) = create("other", SystemTime::UNIX_EPOCH);
        let (used, lock) = create("clusterctl-image-used", SystemTime::UNIX_EPOCH);
        lock.lock().unwrap();
        remove_abandoned(parent.path());
        assert_eq!(
            [old, new, other, used].map(|it| it.exists()),
            [false, true, true, true]
        );
    }
}
