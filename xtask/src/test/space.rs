//! Detects a disk that is too full for the tests. Their volumes are directories on it, and Baton refuses copies to a
//! volume that is nearly full.

use std::process::Command;

use crate::build;

/// Explains the shortage, if the temporary directory has one.
pub fn shortage() -> Option<String> {
    let directory = std::env::temp_dir();
    let mut command = Command::new("df");
    command.args(["--block-size=1M", "--output=used,avail"]);
    let lacking_mib = lacking_mib(&build::output(command.arg(&directory)).ok()?)?;
    Some(format!(
        "{} is too full for test volumes; free {lacking_mib} MiB there, or set TMPDIR",
        directory.display()
    ))
}

fn lacking_mib(df: &str) -> Option<u64> {
    const DATA_MIB: u64 = 1 << 10;
    let mut numbers = df.split_whitespace().flat_map(str::parse::<u64>);
    let (used_mib, free_mib) = (numbers.next()?, numbers.next()?);
    // The reserves of `cluster_model::storage::space`, for the trash and for guests.
    let trash_mib = ((used_mib + free_mib) / 20).min(100 << 10);
    (trash_mib + trash_mib.min(4 << 10) + DATA_MIB).checked_sub(free_mib)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_nearly_full_disk_lacks_space() {
        assert_eq!(lacking_mib(" Used Avail\n91000 9000\n"), Some(1120));
        assert_eq!(lacking_mib(" Used Avail\n89000 11000\n"), None);
        assert_eq!(lacking_mib(" Used Avail\n100 4000\n"), None);
        assert_eq!(lacking_mib(" Used Avail\n- -\n"), None);
    }
}
