//! Asks systemd whether the host is shutting down.

use std::time::Duration;

use crate::base::config::Stop;

const ASK_TIMEOUT: Duration = Duration::from_secs(3);

/// Infers the type of shutdown, if any, from systemd's queued jobs.
fn stop_of_jobs(jobs: &str) -> Option<Stop> {
    let queued = |target: &str| {
        jobs.lines().any(|line| {
            let mut words = line.split_whitespace();
            words.any(|word| word == target) && words.any(|word| word == "start")
        })
    };
    if queued("reboot.target") || queued("kexec.target") || queued("soft-reboot.target") {
        Some(Stop::Reboot)
    } else if queued("poweroff.target") || queued("halt.target") {
        Some(Stop::PowerOff)
    } else {
        None
    }
}

/// Returns the type of the shutdown in progress; `None` if there is none or systemd does not answer.
pub async fn of_host() -> Option<Stop> {
    let jobs = tokio::process::Command::new("systemctl")
        .args(["list-jobs", "--no-legend", "--plain"])
        .stdin(std::process::Stdio::null())
        .kill_on_drop(true)
        .output();
    let jobs = tokio::time::timeout(ASK_TIMEOUT, jobs).await.ok()?.ok()?;
    stop_of_jobs(&String::from_utf8_lossy(&jobs.stdout))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn systemd_jobs_reveal_a_shutdown() {
        let jobs =
            "7791 reboot.target                start waiting\n7801 clusterd.service stop running\n";
        assert_eq!(stop_of_jobs(jobs), Some(Stop::Reboot));
        let off = "1 poweroff.target start waiting";
        assert_eq!(stop_of_jobs(off), Some(Stop::PowerOff));
        for none in ["", "No jobs running.", "3 clusterd.service restart running"] {
            assert_eq!(stop_of_jobs(none), None, "{none}");
        }
    }
}
