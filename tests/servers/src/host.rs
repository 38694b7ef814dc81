//! Namespaces, and programs that end with the test.

use std::fs::File;
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use nix::sched::{CloneFlags, unshare};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// A server's start on a heavily loaded host.
const READY_TIMEOUT: Duration = Duration::from_secs(240);

/// Returns the prerequisite that this host lacks, if any.
pub fn missing(programs: &[&str]) -> Option<String> {
    if !nix::unistd::geteuid().is_root() {
        return Some("it needs root, for namespaces and the server".into());
    }
    let places = ["/usr/bin", "/usr/sbin", "/bin", "/sbin"];
    let is_installed = |name: &str| places.iter().any(|it| Path::new(it).join(name).exists());
    let mut programs = ["ip", "mount", "setpriv", "unshare"].iter().chain(programs);
    let absent = programs.find(|name| !is_installed(name))?;
    Some(format!("`{absent}` is not installed"))
}

/// Moves the calling thread, and the threads and programs that it starts later, into new network and mount namespaces.
pub fn enter_namespaces() {
    unshare(CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWNS).expect("new namespaces");
    run(Command::new("ip").args(["link", "set", "lo", "up"]));
    run(Command::new("mount").args(["--make-rprivate", "/"]));
}

/// Runs `test` on a thread with its own namespaces. The servers that it starts end with it.
pub fn isolated<T: Send>(test: impl FnOnce() -> T + Send) -> T {
    let ended = std::thread::scope(|scope| {
        let thread = scope.spawn(|| {
            enter_namespaces();
            test()
        });
        thread.join()
    });
    ended.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Runs a program that must succeed, and returns its output.
pub fn run(command: &mut Command) -> String {
    let output = command.output();
    let output = output.unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let [stdout, stderr] = [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
    assert!(output.status.success(), "{command:?}: {stdout}{stderr}");
    stdout.into_owned()
}

/// A server in its own PID namespace. All its processes are killed when this is dropped or the starting thread ends.
pub(crate) struct Server(Child);

impl Server {
    pub(crate) fn start(log: &Path, arguments: &[&str]) -> Server {
        Server::start_behind(&[], log, arguments)
    }

    /// `prefix` is a command that executes its arguments, for example in another namespace.
    pub(crate) fn start_behind(prefix: &[&str], log: &Path, arguments: &[&str]) -> Server {
        let log = File::options().create(true).append(true).open(log);
        let log = log.expect("the server's log");
        let child = Command::new("env")
            .args(prefix)
            .arg("setpriv")
            .args(["--pdeathsig", "KILL", "unshare", "--pid", "--kill-child"])
            .arg("--mount-proc")
            .args(arguments)
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("the server's log"))
            .stderr(log)
            .spawn();
        Server(child.expect("setpriv starts"))
    }

    pub(crate) fn wait(mut self) {
        wait_until("a server's exit", || !matches!(self.0.try_wait(), Ok(None)));
    }

    /// Sends a signal to all of the server's processes.
    pub(crate) fn signal(&self, signal: Signal) {
        let mut parents = vec![self.0.id().to_string()];
        while let Some(pid) = parents.pop() {
            // A process may exit at any time.
            let children = std::fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"))
                .unwrap_or_default();
            for child in children.split_whitespace() {
                let _ = kill(Pid::from_raw(child.parse().expect("a process ID")), signal);
                parents.push(child.to_owned());
            }
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // An error means that it has already exited.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Polls until `condition` holds.
pub fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + READY_TIMEOUT;
    while !condition() {
        assert!(Instant::now() < deadline, "timed out waiting for {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Waits until something listens on `address`, or with `!is_open` until nothing does.
pub(crate) fn wait_for_port(address: &str, is_open: bool) {
    wait_until(address, || TcpStream::connect(address).is_ok() == is_open);
}
