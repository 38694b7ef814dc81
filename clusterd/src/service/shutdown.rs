//! Asks systemd whether the host is shutting down.

use std::time::Duration;

use crate::config::Stop;

/// How long systemd may take to list its jobs.
const ASK_TIMEOUT: Duration = Duration::from_secs(3);

/// How the host stops, by the jobs that systemd has queued; `None`: it does not.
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

/// How this host is stopping, by systemd's word; `None` where it goes on, or nobody says.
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
    fn a_host_stops_when_systemd_has_a_job_for_it() {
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
