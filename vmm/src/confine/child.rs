//! Sandboxes a monitor's children: QEMU, swtpm and qemu-pr-helper. `vmm` runs itself again for each, drops its privileges,
//! and then executes the child's program.
//!
//! ```text
//!  PID namespace ─► empty network ─► root with libraries ─► the VM's uid, no capabilities ─► Landlock ─► seccomp ─► waits ─► execve
//! ```
//! A child has its monitor's uid, so that the monitor can signal it. The child cannot reach the monitor, which has no PID in its
//! namespace, and system calls that inspect other processes are denied.

use std::convert::Infallible;
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::{OwnedFd, RawFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use nix::sched::{CloneFlags, setns, unshare};
use nix::sys::signal::Signal;
use serde::{Deserialize, Serialize};

use super::{SECCOMP, become_user, files, holds, measure, not_root, privileges, root, syscalls};
use crate::spec::Measure;

/// The environment variable that passes a [`Launch`] to the child, as JSON.
const VARIABLE: &str = "BATON_CHILD";
/// The environment variables that the child's program receives.
const PASSED_ON: [&str; 3] = ["LD_LIBRARY_PATH", "QEMU_MODULE_DIR", "TZ"];
/// The host files that every program needs.
const HOST_PATHS: [&str; 6] = [
    "/lib",
    "/lib64",
    "/usr/lib",
    "/usr/lib64",
    "/etc/ld.so.cache",
    "/etc/localtime",
];
/// The directories that a program needs below its installation prefix.
const PREFIX_PATHS: [&str; 6] = [
    "lib",
    "lib64",
    "share/qemu",
    "share/qemu-kvm",
    "share/seabios",
    "share/seavgabios",
];
/// The directory for Unix sockets in a child's private root.
pub const SOCKETS: &str = "/run";
/// The device that post-copy needs.
pub const USER_FAULTS: &str = "/dev/userfaultfd";
/// The limit for a child to confine itself, which takes milliseconds unless the host is overloaded.
const CONFINE_TIMEOUT: Duration = Duration::from_secs(180);

/// The program and sandbox settings of a child.
#[derive(Debug, Serialize, Deserialize)]
pub struct Launch {
    /// An absolute path.
    pub program: PathBuf,
    pub arguments: Vec<String>,
    /// Whether it has /dev/kvm.
    pub kvm: bool,
    /// The path of an empty, writable in-memory file in the private root, if the child gets such a root.
    pub written: Option<String>,
    /// Whether it has [`USER_FAULTS`].
    #[serde(default)]
    pub user_faults: bool,
    /// Whether it may use Unix sockets in [`SOCKETS`]. That needs a private root and network, which hide all other sockets.
    #[serde(default)]
    pub sockets: bool,
    /// Files in sysfs that it may read.
    #[serde(default)]
    pub attributes: Vec<PathBuf>,
    /// Set for qemu-pr-helper, which keeps CAP_SYS_RAWIO: the inherited socket that it listens on.
    #[serde(default)]
    pub reservations: Option<RawFd>,
    /// The VM's user.
    pub uid: Option<u32>,
    /// The mount point for the private root.
    pub folder: PathBuf,
}

/// A child that is confined, and has not executed its program yet.
#[derive(Debug)]
pub struct ConfinedChild {
    /// The child's standard input, output and error.
    socket: UnixStream,
    /// The child's confinement, with names such as `qemu: seccomp`.
    pub measures: Vec<Measure>,
    /// An argument that is known only after confinement; may be empty.
    pub last_argument: String,
    /// The helper that must be released before this QEMU.
    pub(crate) reservation_helper: Option<Box<ConfinedChild>>,
}

impl ConfinedChild {
    /// Whether it has a root of its own.
    pub fn has_root(&self) -> bool {
        has_root(&self.measures)
    }

    /// Whether it can use Unix sockets, if it asked for them.
    pub fn is_isolated(&self) -> bool {
        is_isolated(&self.measures)
    }

    /// Lets the child execute its program, and returns its error output.
    pub fn let_go(mut self) -> io::Result<UnixStream> {
        writeln!(self.socket, "{}", self.last_argument)?;
        Ok(self.socket)
    }
}

fn is_applied(measures: &[Measure], name: &str) -> bool {
    measures
        .iter()
        .any(|measure| measure.name.ends_with(name) && measure.applied)
}

fn has_root(measures: &[Measure]) -> bool {
    is_applied(measures, "mounts")
}

fn is_isolated(measures: &[Measure]) -> bool {
    has_root(measures) && is_applied(measures, "network")
}

impl Launch {
    /// Starts the child, which inherits every descriptor without close-on-exec, and returns its PID. Call this on the
    /// main thread before any other exists: the child dies with the calling thread.
    pub fn spawn(&self, name: &str) -> io::Result<(u32, ConfinedChild)> {
        let (socket, far) = UnixStream::pair()?;
        let (far, own) = (OwnedFd::from(far), File::open("/proc/self/ns/pid")?);
        let apart = unshare(CloneFlags::CLONE_NEWPID).is_ok();
        let child = Command::new("/proc/self/exe")
            .env(VARIABLE, serde_json::to_string(self)?)
            .stdin(far.try_clone()?)
            .stdout(far.try_clone()?)
            .stderr(far)
            .spawn();
        if apart {
            // A process cannot create threads while its children go to another PID namespace.
            setns(own, CloneFlags::CLONE_NEWPID)?;
        }
        let pid = child?.id();
        socket.set_read_timeout(Some(CONFINE_TIMEOUT))?;
        // The child writes only this line before it is released, so buffering loses nothing.
        let mut line = String::new();
        io::BufRead::read_line(&mut io::BufReader::new(&socket), &mut line)?;
        let parsed = serde_json::from_str(&line);
        let mut measures: Vec<Measure> = parsed.map_err(|_| io::Error::other(line.trim()))?;
        for measure in &mut measures {
            measure.name = format!("{name}: {}", measure.name);
        }
        Ok((
            pid,
            ConfinedChild {
                socket,
                measures,
                last_argument: String::new(),
                reservation_helper: None,
            },
        ))
    }

    /// If this process was started as a child, executes its program and returns only on failure. `main` calls this
    /// first.
    pub fn become_it() -> Option<io::Error> {
        let json = std::env::var(VARIABLE).ok()?;
        let launch = serde_json::from_str(&json).map_err(io::Error::from);
        launch.and_then(Launch::execute).err()
    }

    fn execute(self) -> io::Result<Infallible> {
        // The socket activation of systemd (sd_listen_fds(3)).
        let mut activation = Vec::new();
        if let Some(listener) = self.reservations {
            privileges::make_first_descriptor(listener)?;
            activation.extend([("LISTEN_FDS", 1), ("LISTEN_PID", std::process::id())]);
        }
        let measures = self.confine()?;
        // Set after the user change, which clears it. If the monitor died earlier, the exchange below fails.
        nix::sys::prctl::set_pdeathsig(Signal::SIGKILL)?;
        writeln!(io::stdout(), "{}", serde_json::to_string(&measures)?)?;
        let last = io::stdin()
            .lines()
            .next()
            .ok_or(io::ErrorKind::UnexpectedEof)??;
        let passed_on = PASSED_ON
            .iter()
            .filter_map(|name| Some((name, std::env::var_os(name)?)));
        Err(Command::new(&self.program)
            .args(&self.arguments)
            .args(last.split_whitespace())
            .env_clear()
            .envs(passed_on)
            .envs(activation.iter().map(|(name, it)| (name, it.to_string())))
            .exec())
    }

    /// Lists the paths that the child may read.
    fn readable(&self) -> Vec<PathBuf> {
        let prefix = self.program.ancestors().nth(2).unwrap_or(Path::new("/"));
        let own = PREFIX_PATHS.iter().map(|below| prefix.join(below));
        let all = HOST_PATHS
            .iter()
            .map(PathBuf::from)
            .chain(own)
            .chain(self.attributes.iter().cloned())
            .chain([self.program.clone()]);
        let mut all: Vec<PathBuf> = all.filter(|path| path.exists()).collect();
        all.sort();
        all.dedup_by(|inner, outer| inner.starts_with(outer));
        all
    }

    fn confine(&self) -> io::Result<Vec<Measure>> {
        let readable = self.readable();
        let mut devices = vec!["/dev/null", "/dev/urandom"];
        devices.extend(self.kvm.then_some("/dev/kvm"));
        devices.extend(self.user_faults.then_some(USER_FAULTS));
        host_util::core_dump::rule_out();
        let mut measures = if nix::unistd::geteuid().is_root() {
            vec![
                match std::process::id() {
                    1 => holds("processes", "a private PID namespace inside the monitor's"),
                    _ => Measure::missing("processes", "this host does not allow a PID namespace"),
                },
                measure("network", unshare(CloneFlags::CLONE_NEWNET), |()| {
                    "none: a namespace without interfaces".into()
                }),
                measure(
                    "mounts",
                    root::of_program(
                        &self.folder,
                        &readable,
                        (&devices, self.written.as_deref()),
                        self.sockets.then_some(SOCKETS),
                        self.uid,
                    ),
                    |()| "a read-only root with its program, libraries and BIOS files".into(),
                ),
            ]
        } else {
            ["processes", "network", "mounts"].map(not_root).into()
        };
        devices.extend(self.written.as_deref().filter(|_| has_root(&measures)));
        let sockets = (self.sockets && is_isolated(&measures)).then_some(SOCKETS);
        let switch_user = || become_user(self.uid).map_err(io::Error::other);
        if self.reservations.is_some() {
            measures.push(privileges::keep_for_reservations(switch_user)?);
            measures.push(holds(
                "capabilities",
                "CAP_SYS_RAWIO, for reservation commands",
            ));
        } else {
            measures.push(switch_user()?);
            privileges::drop_all()?;
            measures.push(holds("capabilities", "none, and none can be gained"));
        }
        measures.push(measure(
            "landlock",
            files::restrict_program(&readable, &devices, sockets),
            |()| "can read its own files and cannot write host files".into(),
        ));
        let entered = syscalls::enter_child(sockets.is_some());
        measures.push(measure(SECCOMP, entered, |()| {
            let own = sockets.map_or("", |_| " and Unix sockets in its private root");
            format!("only inherited sockets{own}, no other processes; its own filter also applies")
        }));
        Ok(measures)
    }
}
