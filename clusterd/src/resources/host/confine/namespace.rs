//! Starts each monitor in its own PID namespace.
//!
//! `unshare(CLONE_NEWPID)` affects the children of the calling thread, so each start uses a temporary thread and no
//! other child enters the namespace. The monitor is process 1 there. The daemon sees and signals it by its PID in the
//! host's namespace.

use std::io;

use nix::sched::{CloneFlags, unshare};
use tokio::sync::oneshot;

use proto::machine_file::Measure;

const MEASURE: &str = "processes";

/// Runs `start` on a thread whose first child begins a new PID namespace, if the kernel allows that. The measure that
/// `start` receives reports the outcome.
pub async fn in_own_pid_namespace<T: Send + 'static>(
    start: impl FnOnce(Measure) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    // This runtime reaps the child.
    let runtime = tokio::runtime::Handle::current();
    let (sender, started) = oneshot::channel();
    std::thread::Builder::new()
        .name("start-monitor".into())
        .spawn(move || {
            let _entered = runtime.enter();
            let measure = match separate() {
                Ok(()) => Measure::applied(
                    MEASURE,
                    "a private PID namespace: the monitor sees no other process",
                ),
                Err(why) => Measure::missing(MEASURE, why),
            };
            // The caller may have been cancelled.
            let _ = sender.send(start(measure));
        })?;
    started
        .await
        .map_err(|_| io::Error::other("the thread that starts a monitor exited unexpectedly"))?
}

fn separate() -> Result<(), String> {
    unshare(CloneFlags::CLONE_NEWPID).map_err(|error| {
        format!("no PID namespace: {error}; run clusterd as root, with CAP_SYS_ADMIN if it is in a container")
    })
}

/// Tests for PID namespace support, on a thread that starts no process.
pub fn can_separate() -> Result<(), String> {
    std::thread::spawn(separate)
        .join()
        .unwrap_or_else(|_| Err("cannot test PID namespaces".into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_the_child_enters_the_namespace() {
        let namespace = |what: &str| std::fs::read_link(format!("/proc/self/ns/{what}")).unwrap();
        let before = namespace("pid_for_children");
        let (mut child, measure) = in_own_pid_namespace(|measure| {
            let child = tokio::process::Command::new("sleep").arg("60").spawn()?;
            Ok((child, measure))
        })
        .await
        .unwrap();
        let pid = child.id().unwrap();
        let own = std::fs::read_link(format!("/proc/{pid}/ns/pid")).unwrap();
        assert_eq!(own != namespace("pid"), measure.applied, "{measure:?}");
        assert_eq!(can_separate().is_ok(), measure.applied);
        assert_eq!(namespace("pid_for_children"), before);
        child.start_kill().unwrap();
        child.wait().await.unwrap();
    }
}
