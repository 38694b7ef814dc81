//! A server's temporary directory, and the mounts that keep its programs away from the host's files.

use std::fs::{File, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use tempfile::TempDir;

use super::USER;
use crate::host::{self, Server};

/// Runs its arguments in the current mount namespace, which must be a new one. Samba uses some built-in paths whatever
/// its configuration says, and needs a Unix account for each local user.
///
/// The shell stays as the first process of a server's PID namespace. If that were smbd, its children would see it die,
/// and close their files in an orderly way, which a crash does not.
const ENTER: &str = r#"set -e
for place in /run /dev/shm /var/lib/samba /var/log/samba /var/cache/samba; do
    if [ -d $place ]; then mount -n -t tmpfs tmpfs $place; fi
done
mount -n --bind "${0%/*}/passwd" /etc/passwd
"$@"
exit
"#;

pub(super) struct Site(TempDir);

impl Site {
    /// Creates the directory, with the share's directory `vms` in it.
    pub(super) fn new() -> Site {
        let site = Site(TempDir::with_prefix("samba-").expect("a temporary directory"));
        std::fs::create_dir(site.file("vms")).expect("the share's directory");
        // The server writes in both as the user.
        for name in ["", "vms"] {
            let changed = std::fs::set_permissions(site.file(name), Permissions::from_mode(0o777));
            changed.expect("the directory's mode");
        }
        let accounts = format!(
            "root:x:0:0::/:/bin/false\nnobody:x:65534:65534::/:/bin/false\n{USER}:x:60445:65534::/:/bin/false\n"
        );
        site.write("passwd", &accounts);
        site.write("enter", ENTER);
        site.write("running", "");
        site
    }

    pub(super) fn file(&self, name: &str) -> String {
        format!("{}/{name}", self.0.path().display())
    }

    pub(super) fn write(&self, name: &str, content: &str) {
        std::fs::write(self.file(name), content).expect("a file of the server");
    }

    pub(super) fn log(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(self.file("log")).unwrap_or_default()).into_owned()
    }

    /// Runs a tool that must succeed, and returns its output.
    pub(super) fn run(&self, arguments: &[&str]) -> String {
        let enter = ["--mount", "sh", &self.file("enter")];
        host::run(Command::new("unshare").args(enter).args(arguments))
    }

    pub(super) fn start(&self, arguments: &[&str]) -> Server {
        let (running, enter) = (self.file("running"), self.file("enter"));
        let prefix = ["flock", "--no-fork", &running, "sh", &enter];
        Server::start(self.file("log").as_ref(), &[&prefix, arguments].concat())
    }

    /// Waits until the processes of a killed server have exited. They inherit the lock on `running`.
    pub(super) fn wait_for_exit(&self) {
        let running = File::open(self.file("running")).expect("the server's lock file");
        host::wait_until("the server's exit", || running.try_lock().is_ok());
        // A program that another thread is starting may share the descriptor for a moment.
        running.unlock().expect("the server's lock file");
    }
}
