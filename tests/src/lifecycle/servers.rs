//! The volumes that need a storage server: an SMB share, an RBD pool and a fenced LUN.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, bail, ensure};
use nix::sched::{CloneFlags, unshare};
use test_servers::array::Array;
use test_servers::ceph::Ceph;
use test_servers::host;
use test_servers::samba::Samba;

use super::client::Client;
use super::cluster::{Cluster, LUN_BYTES};
use super::pool::Pool;
use super::share::Share;
use super::world::{LUN_VOLUME, NODES};

pub const SHARE_VOLUME: &str = "share";
pub const POOL_VOLUME: &str = "pool";

/// The servers that a run can use.
#[derive(Default)]
pub struct Servers {
    /// Each cluster starts its own Samba, so that a crash or a new password affects no other.
    pub has_samba: bool,
    /// All clusters use one Ceph cluster, which is slow to start.
    pub ceph: Option<Arc<Ceph>>,
    /// Each cluster starts its own mock array.
    pub has_array: bool,
}

/// One cluster's volumes on these servers.
#[derive(Default)]
pub struct ServerVolumes {
    pub share: Option<Share>,
    pub pool: Option<Arc<Pool>>,
    array: Option<Array>,
}

/// Moves this thread to the private network and mount namespaces that the servers need.
pub fn isolate() -> anyhow::Result<()> {
    if let Some(reason) = host::missing(&[]) {
        bail!(reason);
    }
    // Root may lack CAP_SYS_ADMIN, and the next call would then panic.
    unshare(CloneFlags::CLONE_NEWNS).context("cannot create a mount namespace")?;
    host::enter_namespaces();
    Ok(())
}

impl Servers {
    /// Selects the servers that this host and the build support, and prints the reason for leaving out another.
    pub fn start(client: &Client, only: Option<&str>) -> Servers {
        let is_usable = |volume: &str, scheme: &str, missing: Option<String>| {
            if only.is_some_and(|it| it != volume) {
                return false;
            }
            let checked = check_support(client, scheme, missing);
            checked
                .inspect_err(|error| host_util::skip!(volume, "{error:#}"))
                .is_ok()
        };
        Servers {
            has_array: is_usable(LUN_VOLUME, "lun:", None),
            has_samba: is_usable(SHARE_VOLUME, "smb:", Samba::missing()),
            ceph: is_usable(POOL_VOLUME, "rbd:", Ceph::missing()).then(|| Arc::new(Ceph::start())),
        }
    }

    /// Adds a volume on each server.
    pub fn add_volumes(&self, cluster: &mut Cluster) -> anyhow::Result<()> {
        if self.has_samba {
            let share = Share::start(&cluster.folder)?;
            cluster.volumes.insert(SHARE_VOLUME, share.server.path());
            cluster.servers.share = Some(share);
            cluster.add_volume(SHARE_VOLUME)?;
        }
        if let Some(ceph) = &self.ceph {
            let pool = Pool::create(ceph, &cluster.folder)?;
            cluster.servers.pool = Some(Arc::new(pool));
            cluster.add_volume(POOL_VOLUME)?;
        }
        Ok(())
    }
}

fn check_support(client: &Client, scheme: &str, missing: Option<String>) -> anyhow::Result<()> {
    if let Some(reason) = missing {
        bail!(reason);
    }
    ensure!(
        client.supports("volume add", scheme)?,
        "this build has no `{scheme}` volumes"
    );
    Ok(())
}

impl ServerVolumes {
    /// The name of each volume, and the options that pass its current credentials.
    fn credentials(&self) -> impl Iterator<Item = (&'static str, String)> {
        let share = self.share.iter().map(|it| (SHARE_VOLUME, it.credentials()));
        share.chain(self.pool.iter().map(|it| (POOL_VOLUME, it.credentials())))
    }

    /// The arguments of `volume add` for a volume, if it is on one of these servers.
    pub fn location(&self, volume: &str) -> Option<String> {
        let ServerVolumes { share, pool, array } = self;
        match volume {
            SHARE_VOLUME => share
                .as_ref()
                .map(|it| format!("{} {}", it.server.url(), it.credentials())),
            POOL_VOLUME => pool
                .as_ref()
                .map(|it| format!("{} {}", it.url(), it.credentials())),
            LUN_VOLUME if array.is_some() => Some(format!("lun:/dev/mock/{LUN_VOLUME}")),
            _ => None,
        }
    }

    /// The volumes that have credentials.
    pub fn names(&self) -> Vec<&'static str> {
        self.credentials().map(|(name, _)| name).collect()
    }
}

impl fmt::Debug for ServerVolumes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.names()).finish()
    }
}

impl Cluster {
    /// Restarts the nodes as hosts of a mock array, and adds its LUN.
    pub(super) fn add_fenced_lun(&mut self, programs: &Path) -> anyhow::Result<()> {
        let hosts = &NODES[..self.local.nodes.len()];
        let array = Array::start(hosts, &[(LUN_VOLUME, LUN_BYTES)]);
        self.kill_all_nodes();
        for (node, &host) in hosts.iter().enumerate() {
            let wrapped = array.programs(host, programs)?;
            self.local.plan.programs.insert(host.into(), wrapped);
            self.local.start_node(node)?;
        }
        self.volumes.insert(LUN_VOLUME, array.contents(LUN_VOLUME));
        self.servers.array = Some(array);
        self.wait_until_healthy()?;
        self.add_volume(LUN_VOLUME)?;
        let volumes = self.client.list("volume list")?;
        ensure!(
            volumes.iter().any(|it| it["fence_class"] == "scsi-pr"),
            "the LUN has no fence: {volumes:?}"
        );
        Ok(())
    }

    /// Gives the cluster the credentials of all volumes. A state backup lacks the key that decrypts them.
    pub(super) fn supply_credentials(&self) -> anyhow::Result<()> {
        for (volume, credentials) in self.servers.credentials() {
            self.client
                .run(&format!("volume set {volume} {credentials}"))?;
        }
        Ok(())
    }

    /// Changes the share's password, first on the server and then in the cluster.
    pub(super) fn change_password(&mut self) -> anyhow::Result<()> {
        let share = self.servers.share.as_mut().context("there is no share")?;
        self.client.note("change the password on the SMB server");
        share.change_password()?;
        let set = format!("volume set {SHARE_VOLUME} {}", share.credentials());
        self.client.run(&set).map(drop)
    }

    /// Gives the cluster a new Ceph client, and deletes the old one so that any later use of it fails.
    pub(super) fn change_ceph_client(&self) -> anyhow::Result<()> {
        let pool = self.servers.pool.as_ref().context("there is no pool")?;
        let old = pool.client()?;
        pool.create_client()?;
        self.client
            .run(&format!("volume set {POOL_VOLUME} {}", pool.credentials()))?;
        self.client.note(format!("delete Ceph's {old}"));
        pool.delete_client(&old);
        Ok(())
    }

    /// Kills the SMB server, and starts it again.
    pub(super) fn restart_smb_server(&mut self) -> anyhow::Result<()> {
        let share = self.servers.share.as_mut().context("there is no share")?;
        share.server.crash_and_restart();
        Ok(())
    }

    /// Keeps the servers' logs and the share's files in the cluster's folder.
    pub(super) fn save_servers(&self) -> anyhow::Result<()> {
        let ServerVolumes { share, pool, .. } = &self.servers;
        pool.iter().try_for_each(|it| it.save(&self.folder))?;
        share.iter().try_for_each(|it| it.save(&self.folder))
    }
}
