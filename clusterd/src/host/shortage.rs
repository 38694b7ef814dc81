//! Keeps a passing lack of file descriptors or memory from being taken as a fact about the host.

use std::io;
use std::time::Duration;

use nix::libc::{EMFILE, ENFILE, ENOMEM};

const RETRY: Duration = Duration::from_millis(50);

pub(super) fn caused(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(EMFILE | ENFILE | ENOMEM))
}

/// Repeats a read for as long as the shortage lasts. This blocks, so it suits only startup.
pub(crate) fn outlast<T>(mut read: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    loop {
        match read() {
            Err(error) if caused(&error) => std::thread::sleep(RETRY),
            result => return result,
        }
    }
}

/// Returns a line that is unique to this boot of the host.
pub(crate) fn boot_id() -> &'static str {
    static ID: std::sync::LazyLock<String> = std::sync::LazyLock::new(|| {
        outlast(|| std::fs::read_to_string("/proc/sys/kernel/random/boot_id")).unwrap_or_default()
    });
    &ID
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_shortage_is_outlasted() {
        let mut codes = [EMFILE, ENFILE, ENOMEM, nix::libc::ENOENT].into_iter();
        let read = || Err::<(), _>(io::Error::from_raw_os_error(codes.next().unwrap()));
        assert_eq!(outlast(read).unwrap_err().kind(), io::ErrorKind::NotFound);
    }
}
