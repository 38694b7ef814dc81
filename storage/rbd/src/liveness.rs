//! Decides whether a former client of this host can still send a write.

use std::io::{self, ErrorKind};

use serde::{Deserialize, Serialize};

/// The kernel retransmits a closed socket's data for about 15 minutes by default. This doubles it.
const DRAIN_SECONDS: u64 = 30 * 60;

/// A process, distinct from all others that the host has ever run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Process {
    pub(crate) boot_id: String,
    pub(crate) pid: u32,
    pub(crate) start_ticks: u64,
}

/// The known state of one of this host's clients.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Evidence {
    pub(crate) is_same_boot: bool,
    pub(crate) is_running: bool,
    /// The uptime at which the client was first seen to have ended.
    pub(crate) ended_seconds: Option<u64>,
    pub(crate) uptime_seconds: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Running,
    /// The client has ended, and the time must be recorded.
    JustEnded,
    /// The client's sockets may still deliver data.
    Draining,
    Gone,
}

pub(crate) fn judge(evidence: Evidence) -> Verdict {
    match evidence {
        Evidence {
            is_same_boot: false,
            ..
        } => Verdict::Gone,
        Evidence {
            is_running: true, ..
        } => Verdict::Running,
        Evidence {
            ended_seconds: None,
            ..
        } => Verdict::JustEnded,
        Evidence {
            ended_seconds: Some(ended),
            uptime_seconds,
            ..
        } => match uptime_seconds.saturating_sub(ended) {
            ..DRAIN_SECONDS => Verdict::Draining,
            DRAIN_SECONDS.. => Verdict::Gone,
        },
    }
}

impl Process {
    pub(crate) fn current() -> io::Result<Process> {
        Ok(Process {
            boot_id: std::fs::read_to_string("/proc/sys/kernel/random/boot_id")?
                .trim()
                .to_owned(),
            pid: std::process::id(),
            start_ticks: start_ticks("self")?,
        })
    }

    /// For a process of this boot. One that cannot be examined counts as running.
    pub(crate) fn is_running(&self) -> bool {
        match start_ticks(&self.pid.to_string()) {
            Ok(ticks) => ticks == self.start_ticks,
            Err(error) => error.kind() != ErrorKind::NotFound,
        }
    }
}

/// Unlike the wall clock, the uptime never jumps.
pub(crate) fn uptime_seconds() -> io::Result<u64> {
    let text = std::fs::read_to_string("/proc/uptime")?;
    let seconds = text.split('.').next().and_then(|it| it.parse().ok());
    seconds.ok_or(ErrorKind::InvalidData.into())
}

fn start_ticks(process: &str) -> io::Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{process}/stat"))?;
    // The start time is the 20th field after the command, which can contain spaces and parentheses.
    let field = status
        .rsplit(')')
        .next()
        .and_then(|it| it.split_whitespace().nth(19));
    field
        .and_then(|it| it.parse().ok())
        .ok_or(ErrorKind::InvalidData.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_is_gone_after_a_reboot_or_long_after_its_end() {
        let cases = [
            (false, true, None, 5, Verdict::Gone),
            (true, true, None, 99_999, Verdict::Running),
            (true, true, Some(1), 99_999, Verdict::Running),
            (true, false, None, 99_999, Verdict::JustEnded),
            (true, false, Some(100), 50, Verdict::Draining),
            (
                true,
                false,
                Some(100),
                99 + DRAIN_SECONDS,
                Verdict::Draining,
            ),
            (true, false, Some(100), 100 + DRAIN_SECONDS, Verdict::Gone),
        ];
        for (is_same_boot, is_running, ended_seconds, uptime_seconds, verdict) in cases {
            let evidence = Evidence {
                is_same_boot,
                is_running,
                ended_seconds,
                uptime_seconds,
            };
            assert_eq!(judge(evidence), verdict, "{evidence:?}");
        }
    }

    #[test]
    fn a_reused_process_id_is_another_process() {
        let current = Process::current().unwrap();
        assert!(current.is_running());
        assert!(
            !Process {
                start_ticks: current.start_ticks + 1,
                ..current
            }
            .is_running()
        );
    }
}
