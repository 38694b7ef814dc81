//! Timeouts that tell a hung process from a slow one.
//!
//! A process that owes an answer while all its threads sleep or are stopped is hung. One with a thread that runs, or
//! waits for a CPU or a disk, is probably only slow, so that time counts for much less. Time is counted in samples, so a
//! stall of this daemon or of the whole host does not count at all.

use std::time::Duration;

use super::process;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);
/// A busy process gets this many times as long. The limit ends an endless loop.
pub(super) const BUSY_FACTOR: u32 = 10;

/// The processes whose work counts as progress.
#[derive(Clone, Copy, Debug)]
pub(super) enum Worker {
    Process(u32),
    /// A process that waits for its children, as a new monitor waits for QEMU.
    Family(u32),
}

impl Worker {
    /// Waits for `answer`. Returns `None` once the worker has been idle for `limit`.
    pub(super) async fn timeout<T>(
        self,
        limit: Duration,
        answer: impl Future<Output = T>,
    ) -> Option<T> {
        tokio::select! {
            biased;
            answer = answer => Some(answer),
            () = self.idles_for(limit) => None,
        }
    }

    async fn idles_for(self, limit: Duration) {
        let mut idle = Duration::ZERO;
        while idle < limit {
            tokio::time::sleep(SAMPLE_INTERVAL).await;
            idle += self.sample();
        }
    }

    /// Returns the part of the last interval that counts as idle.
    fn sample(self) -> Duration {
        let is_busy = match self {
            Worker::Process(pid) => is_busy(pid),
            Worker::Family(pid) => is_busy(pid) || process::children(pid).into_iter().any(is_busy),
        };
        SAMPLE_INTERVAL / if is_busy { BUSY_FACTOR } else { 1 }
    }
}

/// A process that exists but cannot be read counts as busy, because this daemon may be short of descriptors.
fn is_busy(pid: u32) -> bool {
    let exists = |error: std::io::Error| error.kind() != std::io::ErrorKind::NotFound;
    let works = |thread: std::fs::DirEntry| {
        std::fs::read(thread.path().join("stat")).map_or_else(exists, |stat| {
            let after_name = stat.rsplit(|byte| *byte == b')').next();
            matches!(after_name, Some([b' ', b'R' | b'D', ..]))
        })
    };
    std::fs::read_dir(format!("/proc/{pid}/task"))
        .map_or_else(exists, |threads| threads.flatten().any(works))
}

#[cfg(test)]
mod tests {
    use host_util::testing::wait_until;
    use nix::sys::signal::{Signal, kill};
    use nix::unistd::Pid;

    use super::*;

    #[tokio::test]
    async fn only_an_idle_process_uses_its_time_in_full() {
        let parent = tokio::process::Command::new("sh")
            .args(["-c", "while kill -0 $$ 2>&-; do :; done & wait"])
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let pid = parent.id().unwrap();
        let becomes = async |expected: [Duration; 2]| {
            let samples = || [Worker::Process(pid), Worker::Family(pid)].map(Worker::sample);
            let matches = async || Ok((samples() == expected).then_some(()));
            wait_until("the samples", matches).await.unwrap();
        };
        becomes([SAMPLE_INTERVAL, SAMPLE_INTERVAL / BUSY_FACTOR]).await;
        let child = Pid::from_raw(process::children(pid)[0] as i32);
        kill(child, Signal::SIGSTOP).unwrap();
        becomes([SAMPLE_INTERVAL; 2]).await;
        let answer = Worker::Family(pid).timeout(SAMPLE_INTERVAL, std::future::pending::<()>());
        assert_eq!(answer.await, None);
        kill(child, Signal::SIGKILL).unwrap();
    }
}
