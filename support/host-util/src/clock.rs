//! Reads the host's clocks, for the daemon and its monitors.
//!
//! `BATON_CLOCK=/path/file` shifts them, so that a test can make one host's clocks step while others' do not:
//! the file holds two little-endian signed 64-bit numbers, nanoseconds to add to boot time and to wall time,
//! and is read at every reading. Without the variable there is no file and nothing is shifted.

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::OnceLock;

use nix::time::{ClockId, clock_gettime};

/// The variable that names the file.
pub const VARIABLE: &str = "BATON_CLOCK";

/// Reads CLOCK_BOOTTIME, which advances while the host is suspended. Lease deadlines use this clock.
pub fn boottime_ns() -> u64 {
    read(ClockId::CLOCK_BOOTTIME).saturating_add_signed(shifts().0)
}

/// Converts a time of [`boottime_ns`] to the kernel's unshifted clock, for setting a timer. A later step does not move
/// the timer; see [`may_step`].
pub fn kernel_boottime_ns(at_ns: u64) -> u64 {
    unshifted(at_ns, shifts().0)
}

fn unshifted(at_ns: u64, shift_ns: i64) -> u64 {
    at_ns.saturating_add_signed(shift_ns.saturating_neg())
}

/// Whether a test shifts this process's clocks, so that they may step under a timer.
pub fn may_step() -> bool {
    file().is_some()
}

/// Reads CLOCK_MONOTONIC, which times migrations.
pub fn monotonic_ns() -> u64 {
    read(ClockId::CLOCK_MONOTONIC)
}

/// Reads CLOCK_REALTIME, for display and for advancing the guest's clock across a migration.
pub fn realtime_ns() -> u64 {
    read(ClockId::CLOCK_REALTIME).saturating_add_signed(shifts().1)
}

/// Writes the offsets for boot time and wall time to a file for [`VARIABLE`].
pub fn write_shifts(path: &Path, boottime_ns: i64, realtime_ns: i64) -> std::io::Result<()> {
    let mut bytes = [0; 16];
    bytes[..8].copy_from_slice(&boottime_ns.to_le_bytes());
    bytes[8..].copy_from_slice(&realtime_ns.to_le_bytes());
    let file = File::options()
        .create(true)
        .truncate(false)
        .write(true)
        .open(path)?;
    file.write_all_at(&bytes, 0)
}

/// Opens [`VARIABLE`]'s file, before the process is confined.
pub fn prepare() {
    shifts();
}

fn file() -> Option<&'static File> {
    static FILE: OnceLock<Option<File>> = OnceLock::new();
    let file = FILE.get_or_init(|| File::open(std::env::var_os(VARIABLE)?).ok());
    file.as_ref()
}

fn shifts() -> (i64, i64) {
    file().map_or((0, 0), shifts_in)
}

fn shifts_in(file: &File) -> (i64, i64) {
    let mut bytes = [0; 16];
    if file.read_exact_at(&mut bytes, 0).is_err() {
        return (0, 0);
    }
    let [a, b, c, d, e, f, g, h, wall @ ..] = bytes;
    (
        i64::from_le_bytes([a, b, c, d, e, f, g, h]),
        i64::from_le_bytes(wall),
    )
}

/// Aborts the process if the clock cannot be read, as under a system call filter. With any substitute value a lease might
/// never expire, and a panic could end only the thread that enforces the lease.
fn read(clock: ClockId) -> u64 {
    let time = clock_gettime(clock).unwrap_or_else(|error| {
        let _ = writeln!(std::io::stderr(), "cannot read clock {clock}: {error}");
        std::process::abort()
    });
    let seconds = u64::try_from(time.tv_sec()).unwrap_or(0);
    seconds * 1_000_000_000 + u64::try_from(time.tv_nsec()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn open_file_sees_new_shifts() {
        let path = std::env::temp_dir().join(format!("baton-clock-{}", std::process::id()));
        write_shifts(&path, 5, -7).unwrap();
        let file = File::open(&path).unwrap();
        assert_eq!(shifts_in(&file), (5, -7));
        write_shifts(&path, i64::MAX, i64::MIN).unwrap();
        assert_eq!(shifts_in(&file), (i64::MAX, i64::MIN));
        std::fs::remove_file(&path).unwrap();
    }

    #[test]
    fn timer_accounts_for_the_shift() {
        // The kernel's clock reads 100 and ours 130: at 150 of ours it is 120 of the kernel's.
        assert_eq!(unshifted(150, 30), 120);
        assert_eq!(unshifted(150, -30), 180);
        assert_eq!(unshifted(20, 30), 0, "it has passed");
    }

    #[test]
    fn clocks_are_unshifted_by_default() {
        assert_eq!(shifts(), (0, 0));
        assert!(!may_step());
        assert_eq!(kernel_boottime_ns(5), 5);
    }

    #[test]
    fn unreadable_clock_aborts() {
        use std::os::unix::process::ExitStatusExt;

        const CHILD: &str = "BATON_TEST_BAD_CLOCK";
        if std::env::var_os(CHILD).is_some() {
            read(ClockId::from_raw(i32::MAX));
            return;
        }
        // The child may leave a core file.
        let directory = tempfile::tempdir().unwrap();
        let child = std::process::Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "clock::tests::unreadable_clock_aborts"])
            .env(CHILD, "1")
            .current_dir(directory.path())
            .output()
            .unwrap();
        assert_eq!(child.status.signal(), Some(nix::libc::SIGABRT));
    }
}
