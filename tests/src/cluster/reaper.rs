//! Kills a cluster whose test was interrupted or killed. Its daemons have their own process groups, so Ctrl-C misses them.

use std::io;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};

/// Its input ends with the test's process. The second pass finds children that were started during the first.
const SCRIPT: &str = r#"
read -r _
for _ in 1 2; do
  printf '%s/' "$DIRECTORY" | grep -slzFf - /proc/[0-9]*/cmdline | cut -d/ -f3 |
    while read -r pid; do kill -KILL "$pid"; done
done"#;

/// If this process ends without dropping the reaper, it kills all processes with an argument below a directory.
pub(super) struct Reaper(Child);

impl Reaper {
    pub(super) fn start(directory: &Path) -> io::Result<Reaper> {
        Command::new("sh")
            .args(["-c", SCRIPT])
            .env("DIRECTORY", directory)
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .map(Reaper)
    }
}

impl Drop for Reaper {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;

    #[test]
    fn only_the_clusters_processes_are_killed() {
        let directory = tempfile::tempdir().unwrap();
        let children = ["a/n1", "ab/n1"].map(|name| {
            let mut command = Command::new("sh");
            command.args(["-c", "echo; read -r _; exit 0"]);
            command.arg(directory.path().join(name));
            command.stdin(Stdio::piped()).stdout(Stdio::piped());
            let mut child = command.spawn().unwrap();
            child.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
            child
        });
        let mut reaper = Reaper::start(&directory.path().join("a")).unwrap();
        // Waiting closes the input.
        reaper.0.wait().unwrap();
        let survived = children.map(|mut child| child.wait().unwrap().success());
        assert_eq!(survived, [false, true]);
    }
}
