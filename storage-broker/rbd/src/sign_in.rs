//! Configures a librados client and connects it to the pool.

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
    let library = Library::get().map_err(|error| StoreError::Invalid(error.to_string()))?;
    let mut cluster = Cluster::new(library, &settings.user).map_err(|error| {
        StoreError::Unavailable(format!("cannot create a Ceph client: {error}"))
    })?;
    let monitors = match settings.monitors.as_slice() {
        [] => host_monitors(&mut cluster)?,
        monitors => monitors.join(","),
    };
    let own = [("mon_host", monitors.as_str()), ("key", &settings.key)];
    for (option, value) in OPTIONS.iter().chain(&own) {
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
        [] => format!("mon_host in {HOST_CONFIGURATION}"),
        monitors => monitors.join(", "),
    }
}

fn host_monitors(cluster: &mut Cluster) -> Result<String> {
    let read = std::fs::File::open(HOST_CONFIGURATION)
        .map_err(|error| error.to_string())
        .and_then(|_| {
            let read = cluster.read_configuration(HOST_CONFIGURATION);
            read.and_then(|()| cluster.get("mon_host"))
                .map_err(|error| error.to_string())
        });
    let cause = match read {
        Ok(monitors) if !monitors.is_empty() => return Ok(monitors),
        Ok(_) => "it has no mon_host".into(),
        Err(cause) => cause,
    };
    Err(StoreError::Invalid(format!(
        "no Ceph monitors are configured: add ?mon=HOST to the volume's URL, or set mon_host in {HOST_CONFIGURATION} ({cause})"
    )))
}

fn explain(settings: &Settings, error: Errno) -> StoreError {
    let user = &settings.user;
    match error.0 {
        libc::EPERM | libc::EACCES => StoreError::Rejected(format!(
            "Ceph rejected {user}: the key is wrong, or the client does not exist or has no mon capability. \
             Compare with `ceph auth get {user}`"
        )),
        libc::ETIMEDOUT => unreachable(settings),
        libc::ENOENT | libc::EINVAL => StoreError::Unavailable(format!(
            "cannot connect to Ceph ({error}): check that the monitors' names resolve ({}) and that the key is complete",
            monitor_list(settings)
        )),
        _ => StoreError::Unavailable(format!("cannot connect to Ceph as {user}: {error}")),
    }
}
