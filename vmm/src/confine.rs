//! Sandboxes the monitor before the guest's first instruction, so that a guest that escapes gains as little as possible.
//!
//! ```text
//!  handles opened (KVM, taps, files) ─► no core dumps ─► empty root ─► own uid, no capabilities ─► Landlock ─► seccomp
//!                                                                                                      │
//!                                       runtime, disks, devices, guest: every thread starts here ◄─────┘
//! ```
//!
//! These steps run while the process has only one thread, so all later threads inherit them. The vCPU and lease threads add a
//! stricter seccomp filter. Steps that need no privilege always run, and one that the host refuses is reported as a [`Measure`]
//! that is not applied.

pub mod child;
mod files;
mod privileges;
mod rdma_devices;
mod root;
mod syscalls;

use std::path::Path;
use std::sync::OnceLock;

use cluster_model::replicated::limits::QEMU_DISKS_MAX;
use cluster_model::storage::snapshots::SNAPSHOTS_MAX;
use nix::sys::resource::{Resource, getrlimit, setrlimit};

use crate::spec::{Measure, ValidatedSpec};

pub(crate) use privileges::dependent_command;
pub use rdma_devices::RdmaDevices;
pub(crate) use syscalls::TUNSETCARRIER;
pub use syscalls::ThreadKind;

/// The measure that filters system calls.
const SECCOMP: &str = "seccomp";

/// The most descriptors that a monitor may have. Each disk and snapshot file has up to two connections to a broker, with
/// two descriptors each. Channels and queues come to some hundred.
const DESCRIPTORS_MAX: u64 = (4 * (QEMU_DISKS_MAX + 1) * (SNAPSHOTS_MAX + 1) + 1024) as u64;

/// The limit for memory that RDMA locks, in bytes: 3 MiB for each of a migration's at most 16 channels, and as much
/// again while broken ones are closed.
const LOCKED_MAX: u64 = 96 << 20;

#[derive(Debug, thiserror::Error)]
pub enum ConfineError {
    #[error(
        "cannot switch to user {uid}: {source}; clusterd's --monitor-uids configures the users for VMs"
    )]
    User { uid: u32, source: std::io::Error },
    #[error("cannot drop capabilities: {0}")]
    Capabilities(std::io::Error),
}

/// Closes all inherited descriptors except the three standard ones. Must be called before anything is opened.
pub fn close_inherited() {
    privileges::close_from(3);
}

/// Confines the process, which must still have only one thread. It keeps access to the `rdma` devices and the right to
/// signal `child`, its hypervisor. `folder` is the monitor's directory. Returns all measures, including those that
/// `clusterd` applied.
///
/// # Errors
/// Fails if the user cannot be changed or capabilities cannot be dropped. Other failures become measures that are not
/// applied.
pub fn enter(
    spec: &ValidatedSpec,
    folder: &Path,
    rdma: &RdmaDevices,
    child: Option<u32>,
) -> Result<Vec<Measure>, ConfineError> {
    let asked = &spec.file().confinement;
    let mut measures = asked.measures.clone();
    let privileged = nix::unistd::geteuid().is_root();
    bound_resources();
    if !rdma.is_empty()
        && let Err(error) = setrlimit(Resource::RLIMIT_MEMLOCK, LOCKED_MAX, LOCKED_MAX)
    {
        tracing::debug!(%error, "cannot raise the locked-memory limit for RDMA");
    }
    measures.push(if privileged {
        measure("mounts", root::empty(folder, rdma.files()), |()| {
            "private empty root; private IPC and host name namespaces".into()
        })
    } else {
        not_root("mounts")
    });
    measures.push(become_user(asked.uid)?);
    privileges::drop_all().map_err(ConfineError::Capabilities)?;
    measures.push(holds("capabilities", "none, and none can be gained"));
    measures.push(measure(
        "landlock",
        files::restrict(privileged, child.is_some(), rdma.files()),
        std::convert::identity,
    ));
    let names = needs_names(spec);
    let filtered = syscalls::enter_process(names, !rdma.is_empty(), child);
    measures.push(match &filtered {
        Ok(()) => holds(
            "network",
            "host network for storage and migration: TCP only, no Unix sockets",
        ),
        Err(_) => Measure {
            name: "network".into(),
            applied: false,
            detail: "host network, unrestricted".into(),
        },
    });

    measures.push(measure(SECCOMP, filtered, |()| {
        "a filter for each kind of thread".into()
    }));
    Ok(measures)
}

fn become_user(uid: Option<u32>) -> Result<Measure, ConfineError> {
    Ok(match uid {
        Some(uid) => {
            privileges::become_user(uid).map_err(|source| ConfineError::User { uid, source })?;
            holds("uid", format!("runs as dedicated user {uid}"))
        }
        None if nix::unistd::geteuid().is_root() => {
            Measure::missing("uid", "no dedicated user is configured")
        }
        None => not_root("uid"),
    })
}

/// Describes the first thread whose stricter filter could not be installed.
static WIDE_THREAD: OnceLock<String> = OnceLock::new();

/// Permanently adds a stricter seccomp filter to the calling thread, if the process is confined. A failure appears in
/// the monitor's reported measures.
pub fn narrow(kind: ThreadKind) {
    if let Err(error) = syscalls::enter_thread(kind) {
        tracing::warn!(?kind, %error, "cannot install a thread's seccomp filter");
        WIDE_THREAD
            .get_or_init(|| format!("a {kind:?} thread has only the process-wide filter: {error}"));
    }
}

/// Returns the measures from [`enter`], updated with any later failure of [`narrow`].
pub(crate) fn current_measures(measures: &[Measure]) -> Vec<Measure> {
    with_threads(measures, WIDE_THREAD.get().map(String::as_str))
}

fn with_threads(measures: &[Measure], wide_thread: Option<&str>) -> Vec<Measure> {
    let mut measures = measures.to_vec();
    if let Some(why) = wide_thread
        && let Some(seccomp) = measures
            .iter_mut()
            .find(|measure| measure.name == SECCOMP && measure.applied)
    {
        seccomp.applied = false;
        seccomp.detail = why.into();
    }
    measures
}

/// Returns whether the monitor may need DNS.
fn needs_names(spec: &ValidatedSpec) -> bool {
    use storage_disk::volume::VolumeAddress;
    let named = |host: &str| {
        let bare = host.trim_start_matches('[').trim_end_matches(']');
        bare.parse::<std::net::IpAddr>().is_err()
    };
    let volumes = spec.disks().iter().any(|disk| match &disk.volume {
        VolumeAddress::Nfs(url) => named(&url.host),
        VolumeAddress::Session(_)
        | VolumeAddress::Lun(_)
        | VolumeAddress::Device(_)
        | VolumeAddress::Directory(_) => false,
    });
    volumes || crate::telemetry::exports()
}

/// Limits the number of descriptors, and disables core dumps, which would contain guest memory and channel keys.
fn bound_resources() {
    host_util::core_dump::rule_out();
    let bounded = getrlimit(Resource::RLIMIT_NOFILE).and_then(|(_, hard)| {
        let most = hard.min(DESCRIPTORS_MAX);
        setrlimit(Resource::RLIMIT_NOFILE, most, most)
    });
    if let Err(error) = bounded {
        tracing::debug!(%error, "cannot limit the number of file descriptors");
    }
}

fn holds(name: &str, detail: impl Into<String>) -> Measure {
    Measure {
        name: name.into(),
        applied: true,
        detail: detail.into(),
    }
}

fn not_root(name: &str) -> Measure {
    Measure {
        name: name.into(),
        applied: false,
        detail: "clusterd does not run as root".into(),
    }
}

fn measure<T, E: std::fmt::Display>(
    name: &str,
    taken: Result<T, E>,
    detail: impl FnOnce(T) -> String,
) -> Measure {
    match taken {
        Ok(taken) => holds(name, detail(taken)),
        Err(error) => Measure {
            name: name.into(),
            applied: false,
            detail: error.to_string(),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dependent_process_dies_with_its_parent() {
        use std::os::unix::process::ExitStatusExt;
        let parent = std::thread::spawn(|| dependent_command("sleep").arg("60").spawn());
        let status = parent.join().unwrap().unwrap().wait().unwrap();
        assert_eq!(status.signal(), Some(libc::SIGKILL));
    }

    #[test]
    fn missing_thread_filter_is_reported() {
        let measures = [
            holds("landlock", "nothing but its folder"),
            holds(SECCOMP, "a filter for each kind of thread"),
        ];
        assert_eq!(with_threads(&measures, None), measures);
        let reported = with_threads(&measures, Some("a Vcpu thread has no filter"));
        assert_eq!(reported[0], measures[0]);
        assert!(!reported[1].applied);
        assert_eq!(reported[1].detail, "a Vcpu thread has no filter");
    }

    #[test]
    fn a_process_without_a_filter_keeps_its_own_reason() {
        let missing = measure::<(), _>(SECCOMP, Err("no seccomp here"), |()| String::new());
        let measures = [missing];
        assert_eq!(with_threads(&measures, Some("a thread")), measures);
    }
}
