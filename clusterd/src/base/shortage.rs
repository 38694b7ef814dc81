//! Keeps a passing lack of file descriptors or memory from being taken as a fact about the host.

use std::io;
use std::time::Duration;

use nix::libc::{EMFILE, ENFILE, ENOMEM};
use nix::unistd::{AccessFlags, access};

const RETRY: Duration = Duration::from_millis(50);

pub(crate) fn caused(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(EMFILE | ENFILE | ENOMEM))
}

/// Repeats a read for as long as the shortage lasts. This blocks, so it suits only startup and blocking threads.
pub(crate) fn outlast<T>(mut read: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let mut has_warned = false;
    loop {
        match read() {
            Err(error) if caused(&error) => {
                if !std::mem::replace(&mut has_warned, true) {
                    tracing::warn!(%error, "waiting for free file descriptors or memory; raise LimitNOFILE or fs.file-max");
                }
                std::thread::sleep(RETRY);
            }
            result => return result,
        }
    }
}

/// Returns whether this process may use KVM.
pub(crate) fn has_kvm() -> bool {
    match host_util::guests::kvm() {
        Err(error) if caused(&error) => {
            access("/dev/kvm", AccessFlags::R_OK | AccessFlags::W_OK).is_ok()
        }
        opened => opened.is_ok(),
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
pub(crate) mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    use nix::sys::resource::{Resource, getrlimit, setrlimit};

    use super::*;

    /// Repeats the calling test in a child process, where its limits affect no other test. Returns false in that child.
    pub(crate) fn passed_in_a_child() -> bool {
        const IS_CHILD: &str = "BATON_TEST_WITHOUT_DESCRIPTORS";
        if std::env::var_os(IS_CHILD).is_some() {
            return false;
        }
        let mut child = std::process::Command::new(std::env::current_exe().unwrap());
        child.args(["--exact", std::thread::current().name().unwrap()]);
        let output = child.env(IS_CHILD, "1").output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(text.contains("ok. 1 passed"), "{text}");
        true
    }

    /// Runs `work` without a free descriptor, until it logs a line. Returns its result, and whether it did.
    pub(crate) fn during_a_shortage<T>(work: impl FnOnce() -> T) -> (T, bool) {
        let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
        let allow = move |count| setrlimit(Resource::RLIMIT_NOFILE, count, hard).unwrap();
        let logged = Arc::new(AtomicBool::new(false));
        let seen = logged.clone();
        let log = tracing_subscriber::fmt().with_max_level(tracing::Level::WARN);
        let log = log.with_writer(move || {
            seen.store(true, Ordering::Relaxed);
            allow(soft);
            io::sink()
        });
        allow(0);
        let result = tracing::subscriber::with_default(log.finish(), work);
        allow(soft);
        (result, logged.load(Ordering::Relaxed))
    }

    #[test]
    fn the_boot_id_is_read_after_a_warning() {
        if passed_in_a_child() {
            return;
        }
        let (id, warned) = during_a_shortage(boot_id);
        assert!(warned && !id.is_empty());
    }

    #[test]
    fn kvm_is_found_without_a_free_descriptor() {
        if passed_in_a_child() {
            return;
        }
        assert_eq!(during_a_shortage(has_kvm).0, has_kvm());
    }

    #[test]
    fn only_a_shortage_is_outlasted() {
        let mut codes = [EMFILE, ENFILE, ENOMEM, nix::libc::ENOENT].into_iter();
        let read = || Err::<(), _>(io::Error::from_raw_os_error(codes.next().unwrap()));
        assert_eq!(outlast(read).unwrap_err().kind(), io::ErrorKind::NotFound);
    }
}
