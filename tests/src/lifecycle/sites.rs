//! The two clusters of an extended run, and their pairing.
//!
//! ```text
//!  east, the home: three nodes          west, the peer: one node
//!  vol-a ─────────── lent ────────────► nas
//!  shared, local                        vol-a, shared, local
//! ```
//! Actions know only [`World::cluster`] and [`World::model`]. [`World::at_other`] exchanges these with the other
//! site's, so that the same action runs on either.

use std::collections::BTreeSet;
use std::{fs, mem};

use anyhow::{Context, ensure};

use super::client::{items, text};
use super::cluster::{Cluster, NFS_VOLUME};
use super::model::Model;
use super::network::NETWORK;
use super::world::World;

/// The name under which each cluster is paired.
const HOME: &str = "east";
pub const PEER: &str = "west";
/// The peer's name for the home's NFS volume.
pub const BORROWED_VOLUME: &str = "nas";

/// A cluster with its model.
pub struct Site {
    pub cluster: Cluster,
    pub model: Model,
}

/// The state that involves both clusters.
#[derive(Default)]
pub struct Sites {
    /// The site on which actions do not run at the moment.
    pub other: Option<Site>,
    pub is_at_peer: bool,
    /// Whether the clusters are known to be paired and to share the volume.
    pub is_paired: bool,
    /// Files on the common volume that neither cluster has listed since a recovery. Neither may delete them.
    pub abandoned: BTreeSet<String>,
}

impl World {
    /// Starts a new peer. The home must be the current site.
    pub fn start_peer(&mut self) -> anyhow::Result<()> {
        let name = self.unique_name(PEER);
        let folder = self.cluster.folder.join(name);
        fs::create_dir(&folder)?;
        let mut cluster = self.setup.start_cluster(&folder, 1)?;
        cluster.client.label = format!("{PEER}: ");
        cluster.client.log = self.cluster.client.log.clone();
        let model = Model::default();
        self.sites.other = Some(Site { cluster, model });
        self.sites.is_paired = false;
        Ok(())
    }

    /// The other site.
    pub fn other(&self) -> &Site {
        self.sites
            .other
            .as_ref()
            .expect("an extended run has two sites")
    }

    /// Runs `action` on the other site.
    pub fn at_other<T>(
        &mut self,
        action: impl FnOnce(&mut World) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        self.switch_sites();
        let site = if self.sites.is_at_peer { PEER } else { HOME };
        let result = action(self);
        self.switch_sites();
        result.with_context(|| format!("on {site}"))
    }

    /// Runs `action` on this site, and then on the other.
    pub fn at_both(
        &mut self,
        action: impl Fn(&mut World) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        action(self)?;
        self.at_other(action)
    }

    /// Runs `action` on a random site.
    pub fn at_either(
        &mut self,
        action: impl FnOnce(&mut World) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        if self.one_in(3) {
            self.at_other(action)
        } else {
            action(self)
        }
    }

    fn switch_sites(&mut self) {
        let other = self
            .sites
            .other
            .as_mut()
            .expect("an extended run has two sites");
        mem::swap(&mut self.cluster, &mut other.cluster);
        mem::swap(&mut self.model, &mut other.model);
        self.sites.is_at_peer ^= true;
    }

    /// This cluster's name for the other.
    pub fn remote_name(&self) -> &'static str {
        if self.sites.is_at_peer { HOME } else { PEER }
    }

    /// The names of the common volume: in this cluster, and in the other.
    pub fn common_volume(&self) -> (&'static str, &'static str) {
        if self.sites.is_at_peer {
            (BORROWED_VOLUME, NFS_VOLUME)
        } else {
            (NFS_VOLUME, BORROWED_VOLUME)
        }
    }

    /// This cluster's volumes for ordinary disks.
    pub fn volumes(&self) -> Vec<&'static str> {
        let borrows = self.cluster.volumes.contains_key(BORROWED_VOLUME);
        self.own_volumes()
            .into_iter()
            .chain(borrows.then_some(BORROWED_VOLUME))
            .collect()
    }

    /// The files on a volume that this cluster need not list.
    pub fn foreign_files(&self, volume: &str) -> anyhow::Result<BTreeSet<String>> {
        let (here, there) = self.common_volume();
        let Some(other) = self.sites.other.as_ref().filter(|_| volume == here) else {
            return Ok(BTreeSet::new());
        };
        let mut files = self.sites.abandoned.clone();
        if other.cluster.volumes.contains_key(there) {
            let listed = other
                .cluster
                .client
                .list(&format!("volume files {there}"))?;
            files.extend(listed.iter().map(|file| text(file, "path").to_owned()));
        }
        Ok(files)
    }

    /// Pairs the clusters and shares the volume, as far as either lacks that.
    pub fn pair(&mut self) -> anyhow::Result<()> {
        if self.sites.is_paired {
            return Ok(());
        }
        if self.sites.is_at_peer {
            return self.at_other(World::pair);
        }
        if !self.knows_other()? || !self.at_other(|world| world.knows_other())? {
            self.at_both(|world| world.remove_remote())?;
            let invitation = self.cluster.client.run(&format!("remote add {PEER}"))?;
            let accept = format!("remote add {HOME} {}", text(&invitation, "token"));
            self.cluster.client.note("pair the clusters");
            self.other().cluster.client.query(&accept)?;
        }
        self.at_both(|world| world.wait_for_remote())?;
        self.share_volume()?;
        self.at_both(|world| {
            let (remote, volumes) = (world.remote_name(), world.volumes().join(","));
            let mut line = format!("remote set {remote} --volume {volumes}");
            if world.setup.has_bridge {
                line += &format!(" --network {NETWORK}");
            }
            world.cluster.client.run(&line).map(drop)
        })?;
        self.sites.is_paired = true;
        Ok(())
    }

    fn knows_other(&self) -> anyhow::Result<bool> {
        let status = self.other().cluster.client.query("status")?;
        let remotes = self.cluster.client.list("remote list")?;
        Ok(remotes
            .iter()
            .any(|it| it["cluster_id"] == status["cluster_id"]))
    }

    fn wait_for_remote(&self) -> anyhow::Result<()> {
        self.cluster.client.eventually(|| {
            let remotes = self.cluster.client.query("remote list")?;
            ensure!(
                remotes[0]["state"] == "online",
                "the remote is not online: {remotes}"
            );
            Ok(())
        })
    }

    /// Removes the remote by force, if there is one.
    pub fn remove_remote(&self) -> anyhow::Result<()> {
        let client = &self.cluster.client;
        if !client.list("remote list")?.is_empty() {
            client.run(&format!("remote remove {} --force", self.remote_name()))?;
        }
        Ok(())
    }

    fn share_volume(&mut self) -> anyhow::Result<()> {
        let client = &self.cluster.client;
        let volumes = client.list("volume list")?;
        let volume = volumes.iter().find(|it| it["name"] == NFS_VOLUME);
        let volume = volume.context("the NFS volume is gone")?;
        if !items(volume, "shared_with").contains(&PEER.into()) {
            client.run(&format!("volume share {NFS_VOLUME} --with {PEER}"))?;
        }
        let add = format!(
            "volume add {BORROWED_VOLUME} {} --shared-by {HOME}",
            text(volume, "url")
        );
        let folder = self.cluster.volumes[NFS_VOLUME].clone();
        self.at_other(|world| {
            let client = &world.cluster.client;
            if !client
                .list("volume list")?
                .iter()
                .any(|it| it["name"] == BORROWED_VOLUME)
            {
                client.run(&add)?;
            }
            world.cluster.volumes.insert(BORROWED_VOLUME, folder);
            Ok(())
        })
    }

    /// Ends the pairing: by force, which leaves the volume shared, or after the peer has returned the volume.
    pub fn unpair(&mut self) -> anyhow::Result<()> {
        self.pair()?;
        self.sites.is_paired = false;
        if self.one_in(2) {
            self.at_other(World::return_volume)?;
            let unshare = format!("volume unshare {NFS_VOLUME} --with {PEER}");
            self.cluster.client.run(&unshare)?;
            self.at_both(|world| {
                let remove = format!("remote remove {}", world.remote_name());
                world.cluster.client.run(&remove).map(drop)
            })?;
        } else {
            self.at_both(|world| world.remove_remote())?;
        }
        self.at_both(World::delete_unused_files)?;
        // A backup of this state knows nothing of later moves.
        self.at_both(World::save_state)
    }

    fn return_volume(&mut self) -> anyhow::Result<()> {
        for name in self.vm_names() {
            if self.vm(&name).volumes.contains(&BORROWED_VOLUME) {
                self.apply_pending(&name)?;
                self.move_storage_to(&name, NFS_VOLUME)?;
            }
        }
        self.delete_unused_files()?;
        self.cluster
            .client
            .run(&format!("volume remove {BORROWED_VOLUME}"))?;
        self.cluster.volumes.remove(BORROWED_VOLUME);
        Ok(())
    }

    /// Runs an action on the peer. All but those that need several nodes or the home's volumes qualify.
    pub fn use_peer(&mut self) -> anyhow::Result<()> {
        let actions: [fn(&mut World) -> anyhow::Result<()>; 14] = [
            World::write,
            World::write_around_copy,
            World::snapshot,
            World::revert,
            World::delete_snapshot,
            World::back_up,
            World::create,
            World::clone_vm,
            World::delete,
            World::rename,
            World::resize,
            World::add_disk,
            World::start_any,
            World::move_storage,
        ];
        let action = self.pick(&actions);
        self.at_other(action)
    }
}
