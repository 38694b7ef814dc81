//! Configures a librados client and connects it to the pool.

use std::io::{ErrorKind, Read};
use std::net::ToSocketAddrs;
use std::sync::Arc;

use session_store::{Result, StoreError};

use crate::config::Settings;
use crate::ffi::{Client, Cluster, Errno, Library};

const HOST_CONFIGURATION: &str = "/etc/ceph/ceph.conf";

/// These override both `ceph.conf` and the monitors' configuration database.
const OPTIONS: &[(&str, &str)] = &[
    // The client uses only the key that it is given, and leaves no files or output.
    ("keyring", ""),
    ("keyfile", ""),
    ("auth_client_required", "cephx"),
    ("admin_socket", ""),
    ("log_file", ""),
    ("log_to_file", "false"),
    ("log_to_stderr", "false"),
    ("err_to_stderr", "false"),
    ("log_to_syslog", "false"),
    ("err_to_syslog", "false"),
    // There is one client for each VM.
    ("ms_async_op_threads", "1"),
    // By default, a client with an old map waits up to 15 s before it asks where a restarted OSD is.
    ("objecter_tick_interval", "1"),
    ("objecter_timeout", "2"),
    ("ms_max_backoff", "1"),
    // New maps come from one monitor. By default, a client waits 30 s for a monitor whose host has died, and then up to
    // 30 s between searches for another. Its disks would stay blocked after those of other hosts have resumed.
    ("mon_client_ping_interval", "1"),
    ("mon_client_ping_timeout", "4"),
    ("mon_client_hunt_interval_max_multiple", "1"),
    ("client_mount_timeout", "5"),
    ("rados_mon_op_timeout", "8"),
    // A write that timed out could still land.
    ("rados_osd_op_timeout", "0"),
    // At these limits librados blocks the submitting thread. `ffi` has its own limit.
    ("objecter_inflight_ops", "0"),
    ("objecter_inflight_op_bytes", "0"),
    ("rbd_non_blocking_aio", "true"),
    // A completed write is durable, and a read sees it.
    ("rbd_cache", "false"),
    ("rbd_plugins", ""),
    ("rbd_read_from_replica_policy", "default"),
    ("rbd_clone_copy_on_read", "false"),
    // Without its copy of the data, librbd 16 never completes a write that it refuses for want of the lock.
    ("rbd_disable_zero_copy_writes", "true"),
    // librbd's own entry would expire after an hour. `lock` adds a lasting one.
    ("rbd_blocklist_on_break_lock", "false"),
    // Removing a disk must free its space.
    ("rbd_move_to_trash_on_remove", "false"),
];

/// Connects. This blocks, for up to a minute if no monitor answers.
pub(crate) fn sign_in(settings: &Settings) -> Result<Arc<Client>> {
    sign_in_with(settings, &[])
}

/// Like [`sign_in`], with options that override the usual ones.
pub(crate) fn sign_in_with(settings: &Settings, options: &[(&str, &str)]) -> Result<Arc<Client>> {
    let library = Library::get().map_err(|error| StoreError::Invalid(error.to_string()))?;
    let mut cluster = Cluster::new(library, &settings.user).map_err(|error| {
        StoreError::Unavailable(format!("cannot create a Ceph client: {error}"))
    })?;
    let monitors = settings.monitors.join(",");
    let mut own = vec![("key", settings.key.as_str())];
    if monitors.is_empty() {
        read_configuration(&mut cluster, HOST_CONFIGURATION)?;
    } else {
        own.push(("mon_host", monitors.as_str()));
    }
    for (option, value) in OPTIONS.iter().chain(&own).chain(options) {
        cluster.set(option, value).map_err(|error| {
            StoreError::Invalid(format!("librados refuses the option {option} ({error}): install librbd1 of Ceph 16 or later"))
        })?;
    }
    let signed_in = cluster.connect(&settings.pool, &settings.namespace);
    let opened = signed_in.map_err(|error| explain(settings, error))?;
    opened.map_err(|error| match error {
        Errno::NOT_FOUND => StoreError::Invalid(format!(
            "the Ceph pool {} does not exist: check its name with `ceph osd pool ls`",
            settings.pool
        )),
        other => explain(settings, other),
    })
}

pub(crate) fn unreachable(settings: &Settings) -> StoreError {
    StoreError::Unavailable(format!(
        "no Ceph monitor answers ({}): check the addresses, the network and `ceph status`; a wrong key looks the same \
         if a monitor has only port 3300 and the address lacks that port",
        monitor_list(settings)
    ))
}

pub(crate) fn monitor_list(settings: &Settings) -> String {
    match settings.monitors.as_slice() {
        [] => format!("those in {HOST_CONFIGURATION}"),
        monitors => monitors.join(", "),
    }
}

/// Has librados read the file. It then finds the monitors in `mon_host`, in `[mon.NAME]` sections or in DNS.
fn read_configuration(cluster: &mut Cluster, path: &str) -> Result<()> {
    // librados reports a file that it may not open as empty or malformed.
    let readable = std::fs::File::open(path).and_then(|mut file| file.read(&mut [0]));
    readable.map_err(|error| match error.kind() {
        ErrorKind::NotFound => no_monitors("it does not exist"),
        _ => StoreError::Invalid(format!(
            "cannot read {path}: {error}; make it readable for the storage broker, or add ?mon=HOST to the volume's URL"
        )),
    })?;
    cluster.read_configuration(path).map_err(|_| {
        StoreError::Invalid(format!(
            "Ceph cannot parse {path}: check that its last line is terminated, and find other errors with \
             `ceph-conf -c {path} --list-all-sections`, or add ?mon=HOST to the volume's URL"
        ))
    })
}

fn no_monitors(cause: &str) -> StoreError {
    StoreError::Invalid(format!(
        "no Ceph monitors are configured: add ?mon=HOST to the volume's URL, or set mon_host in {HOST_CONFIGURATION} ({cause})"
    ))
}

fn explain(settings: &Settings, error: Errno) -> StoreError {
    let user = &settings.user;
    match error.0 {
        libc::EPERM | libc::EACCES => StoreError::Rejected(format!(
            "Ceph rejected {user}: the key is wrong, or the client does not exist or has no mon capability. \
             Compare with `ceph auth get {user}`"
        )),
        libc::ETIMEDOUT => unreachable(settings),
        libc::ENOENT if settings.monitors.is_empty() => no_monitors("neither it nor DNS names any"),
        // librados has the same code for an unknown key type and for an unknown host name.
        libc::EINVAL
            if settings.has_aes256k_key() && settings.monitors.iter().all(|it| resolves(it)) =>
        {
            StoreError::Invalid(format!(
                "the key of {user} has the type aes256k, which this node's Ceph library does not support: upgrade \
                 librados2 and librbd1 to Ceph 19.2.6, or to 20.2.4 or later, and reboot the node"
            ))
        }
        libc::ENOENT | libc::EINVAL => StoreError::Unavailable(format!(
            "cannot connect to Ceph ({error}): check that the monitors' names resolve ({}) and that the key is complete",
            monitor_list(settings)
        )),
        _ => StoreError::Unavailable(format!("cannot connect to Ceph as {user}: {error}")),
    }
}

fn resolves(monitor: &str) -> bool {
    let without_port = (monitor.trim_matches(['[', ']']), 0_u16);
    monitor.to_socket_addrs().is_ok() || without_port.to_socket_addrs().is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::RbdConfig;

    #[test]
    fn a_refused_key_type_names_the_library() {
        for (header, length, words) in [
            ("AgAAAAAAAAAAACAA", 60, "aes256k"),
            ("AgD/AAAAAAAAACAA", 60, "librados2"),
            ("AgAAAAAAAAAAACAA", 40, "the key is complete"),
            ("AQAAAAAAAAAAACAA", 60, "the key is complete"),
        ] {
            let settings = Settings::new(RbdConfig {
                pool: "vms".into(),
                namespace: String::new(),
                monitors: vec!["127.0.0.1:3300".into(), "127.0.0.1".into(), "[::1]".into()],
                user: "a".into(),
                key: format!("{header:A<length$}"),
                host_id: "a".into(),
            });
            let error = explain(&settings.unwrap(), Errno(libc::EINVAL));
            assert!(error.to_string().contains(words), "{error}");
        }
    }

    #[test]
    fn each_fault_of_ceph_conf_has_its_own_message() {
        let Ok(library) = Library::get() else {
            host_util::skip!(
                "each_fault_of_ceph_conf_has_its_own_message",
                "there is no librbd; apt-get install librbd1"
            );
            return;
        };
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        std::fs::write(path("sections"), "[mon.a]\nmon addr = 127.0.0.1:6789\n").unwrap();
        std::fs::write(path("broken"), "[global\nmon_host = 127.0.0.1\n").unwrap();
        let read = |name: &str| {
            let mut cluster = Cluster::new(library, "client.a").unwrap();
            read_configuration(&mut cluster, path(name).to_str().unwrap())
        };
        read("sections").unwrap();
        for (name, words) in [
            ("broken", "cannot parse"),
            ("absent", "no Ceph monitors"),
            (".", "cannot read"),
        ] {
            let error = read(name).unwrap_err().to_string();
            assert!(error.contains(words), "{error}");
        }
    }
}
