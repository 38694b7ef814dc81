//! Connects VMs to their pass-through LUNs: creates their virtual Fibre Channel ports, finds the LUNs behind them, and
//! deletes the ports that the log no longer assigns to this node.

mod devices;
mod ports;
mod sysfs;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use cluster_model::replicated::state::{PassedLun, VirtualPort, Wwid, Wwn};
use cluster_model::{ClusterState, Name, NodeId};
use host_util::lock::MutexExt;

use self::ports::Ports;
use self::sysfs::Sysfs;
use crate::base::log::Log;
use crate::base::option_types::Fabrics;

/// The time for a new port to log in and scan. It is below the 30 s that a migration's source waits, so that the
/// migration fails with the reason.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(20);
/// The host's own LUNs are already there, but udev may have one open briefly.
const HOST_TIMEOUT: Duration = Duration::from_secs(2);
/// Each poll reads the attributes of every SCSI disk.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The interval between attempts to delete a port.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

#[derive(Debug, thiserror::Error)]
pub(crate) enum SanError {
    #[error("this node has no fabric {0}; add `fabric = [\"{0}=WWPN\"]` to its configuration")]
    NoFabric(Name),
    #[error("this host has no Fibre Channel port {0}; see: cat /sys/class/fc_host/*/port_name")]
    NoAdapter(Wwn),
    #[error(
        "cannot create the virtual port {wwpn}: {source}; check that NPIV is enabled on the adapter"
    )]
    Create { wwpn: Wwn, source: std::io::Error },
    #[error("cannot delete the virtual port {wwpn}: {source}")]
    Delete { wwpn: Wwn, source: std::io::Error },
    #[error(
        "the virtual port {wwpn} has not logged in (state: {state}); check the link, and that NPIV is enabled on the switch"
    )]
    NoLogin { wwpn: Wwn, state: String },
    #[error(
        "the virtual port {wwpn} does not see LUN {wwid}; zone both of the adapter's WWPNs, and map the LUN to both"
    )]
    NotZoned { wwpn: Wwn, wwid: Wwid },
    #[error("this host does not see LUN {0}; map it to the host, and rescan the SCSI bus")]
    NotMapped(Wwid),
    #[error("this host uses LUN {wwid} ({}); unmount it, and exclude it from LVM and RAID", device.display())]
    InUse { wwid: Wwid, device: PathBuf },
    #[error("LUN {0} does not have 512-byte logical blocks, which pass-through requires")]
    BlockSize(Wwid),
    #[error("the search for the LUNs was interrupted")]
    Interrupted(#[from] tokio::task::JoinError),
}

/// This host's access to storage networks. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct San {
    sysfs: Sysfs,
    ports: Arc<Ports>,
    /// Held from the decision to delete a port until it is gone, so that no VM begins to use it meanwhile.
    changing: Arc<Mutex<()>>,
}

impl San {
    pub(crate) fn new(fabrics: Fabrics, data_dir: &Path) -> San {
        let sysfs = Sysfs::below(Path::new("/"));
        San {
            ports: Arc::new(Ports::new(sysfs.clone(), fabrics, data_dir)),
            changing: Arc::default(),
            sysfs,
        }
    }

    /// Creates the ports, and waits until each sees every LUN. Returns the devices of each LUN: one for each port, or
    /// the host's own if there are no ports.
    pub(crate) async fn connect(
        self,
        luns: Vec<PassedLun>,
        ports: Vec<VirtualPort>,
    ) -> Result<Vec<Vec<PathBuf>>, SanError> {
        let connect = move || {
            for port in &ports {
                let _changing = self.changing.locked();
                self.ports.create(port)?;
            }
            let timeout = if ports.is_empty() {
                HOST_TIMEOUT
            } else {
                LOGIN_TIMEOUT
            };
            let deadline = Instant::now() + timeout;
            loop {
                match devices::find(&self.sysfs, &luns, &ports) {
                    Err(_) if Instant::now() < deadline => std::thread::sleep(POLL_INTERVAL),
                    found => return found,
                }
            }
        };
        host_util::spawn_blocking(connect).await?
    }

    /// Deletes unneeded ports until the task is dropped, including those of an earlier daemon.
    pub(crate) async fn delete_unneeded_ports(self, me: NodeId, log: Log) {
        let mut states = log.raft.state();
        loop {
            let state = states.borrow_and_update().clone();
            if !self.unneeded(&state, me).is_empty() {
                let (san, latest) = (self.clone(), log.clone());
                let delete = move || {
                    let _changing = san.changing.locked();
                    san.ports.delete_all(&san.unneeded(&latest.state(), me))
                };
                // A replica that lags, as after a restart, may not know a VM that is running here.
                let is_done = log.raft.read_index().await.is_ok()
                    && host_util::spawn_blocking(delete).await.unwrap_or(false);
                if !is_done {
                    tokio::time::sleep(RETRY_PAUSE).await;
                    continue;
                }
            }
            // A port can appear after the entry that made it unnecessary.
            tokio::select! {
                changed = states.changed(), if self.ports.may_have_records() => if changed.is_err() { return },
                () = self.ports.created() => {}
            }
        }
    }

    fn unneeded(&self, state: &ClusterState, me: NodeId) -> Vec<Wwn> {
        let mut ports = self.ports.recorded();
        if !ports.is_empty() {
            let needed = state.virtual_ports_on(me);
            ports.retain(|wwpn| needed.iter().all(|port| port.wwpn != *wwpn));
        }
        ports
    }
}

/// Lists the LUN behind each of this host's paths, and whether the path belongs to a multipath map.
pub(crate) fn visible_luns() -> Vec<(Wwid, bool)> {
    let paths = Sysfs::below(Path::new("/")).disks().into_iter();
    paths.map(|path| (path.wwid, path.map.is_some())).collect()
}
