//! The cluster together with its model, and the requests through which actions change both.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::ensure;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::client::CommandError;
use super::cluster::{Cluster, NFS_VOLUME};
use super::model::{Model, Pending, Target, Vm};
use super::refusals::{self, Refusal, Remedy};
use super::servers::{POOL_VOLUME, SHARE_VOLUME, Servers};
use super::sites::Sites;
use super::stored_file::StoredFile;
use super::{guest, network};
use crate::invariants::recoverable::Watch;

/// A directory that all nodes reach.
pub const SHARED_VOLUME: &str = "shared";
/// A directory that only the first node reaches.
pub const LOCAL_VOLUME: &str = "local";
/// A shared LUN, if the build supports that: on the mock array, or else a file without a fence.
pub const LUN_VOLUME: &str = "san";
/// An empty directory, which can be removed at any time.
pub const SPARE_VOLUME: &str = "spare";
/// The volumes for ordinary disks.
pub const VOLUMES: [&str; 6] = [
    NFS_VOLUME,
    SHARED_VOLUME,
    LOCAL_VOLUME,
    LUN_VOLUME,
    SHARE_VOLUME,
    POOL_VOLUME,
];
pub const NODES: [&str; 3] = ["n1", "n2", "n3"];
/// The image of the guest, and that of a CD. Neither is ever deleted.
pub const GUEST_IMAGE: &str = "guest";
pub const CD_IMAGE: &str = "cd";

/// The options of all clusters in a run.
pub struct Setup {
    pub programs: PathBuf,
    pub patience: Duration,
    pub is_extended: bool,
    /// Whether VMs are recreated from their files, whose names then no longer identify them.
    pub has_recoveries: bool,
    pub nodes: u8,
    /// The volume for the actions of `--recovery`, instead of a random one.
    pub volume: Option<&'static str>,
    /// Whether VMs can have NICs.
    pub has_bridge: bool,
    pub servers: Servers,
}

impl Setup {
    /// Starts a cluster with its volumes and images.
    pub fn start_cluster(&self, folder: &Path, nodes: u8) -> anyhow::Result<Cluster> {
        let start = if self.is_extended {
            Cluster::start_controlled
        } else {
            Cluster::start
        };
        let mut cluster = start(&self.programs, folder, nodes)?;
        cluster.add_directory(SHARED_VOLUME, None)?;
        cluster.add_directory(LOCAL_VOLUME, Some(NODES[0]))?;
        if self.servers.has_array {
            cluster.add_fenced_lun(&self.programs)?;
        } else if cluster.client.supports("volume add", "lun:")? {
            cluster.add_lun(LUN_VOLUME)?;
        }
        self.servers.add_volumes(&mut cluster)?;
        let client = &cluster.client;
        fs::write(folder.join("guest.raw"), guest::area(0))?;
        let mut cd = vec![0; 64 << 10];
        // The start of an ISO 9660 volume descriptor, which the import looks for.
        cd[32 << 10..][..7].copy_from_slice(b"\x01CD001\x01");
        fs::write(folder.join("cd.iso"), cd)?;
        for (file, name) in [("guest.raw", GUEST_IMAGE), ("cd.iso", CD_IMAGE)] {
            client.run(&format!(
                "image import {file} --name {name} --volume {NFS_VOLUME}"
            ))?;
        }
        if self.has_bridge {
            client.run(&format!(
                "network add {} --bridge {}",
                network::NETWORK,
                network::BRIDGE
            ))?;
        }
        cluster.client.patience = self.patience;
        Ok(cluster)
    }
}

/// The commands that only some builds have.
#[derive(Clone, Copy)]
pub struct Features {
    pub operations: bool,
    pub volume_backups: bool,
    /// `backup list`, `verify` and `prune`.
    pub backup_commands: bool,
    /// Deleted snapshots are merged in the background, and listed meanwhile.
    pub merges: bool,
    /// `cluster recover --from`.
    pub take_over: bool,
    /// The disks of a stopped VM are created and grown by the command that asks for it.
    pub prepared_disks: bool,
    /// Disks read from their images until they are filled, or for as long as they are linked.
    pub backed_disks: bool,
    /// Images are made from VMs, and disks grow and are added despite snapshots.
    pub templates: bool,
    pub trash: bool,
    /// Snapshots return from the trash with their disks.
    pub trashed_snapshots: bool,
    /// Restores in place, and encrypted backups.
    pub restore_options: bool,
    /// Volumes describe their images, incomplete disks and snapshots, and copies check the free space.
    pub file_records: bool,
}

/// The target of a kill.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Victim {
    Client,
    /// One program on one node.
    Process(&'static str),
    Node,
    NfsServer,
    SmbServer,
}

/// The state of a run.
pub struct World {
    pub setup: Setup,
    /// The cluster on which actions run; see [`World::at_other`].
    pub cluster: Cluster,
    pub model: Model,
    pub sites: Sites,
    /// What the cluster could recover after the last step.
    pub watch: Option<Watch>,
    pub random: StdRng,
    pub features: Features,
    /// The names of actions and checks to leave out.
    pub skipped: BTreeSet<String>,
    /// Strikes during the next request that can be interrupted.
    pub armed: Option<Victim>,
    /// Whether a process was killed during this step.
    pub is_disturbed: bool,
    pub refusals: u64,
    pub comparisons: u64,
    names: u64,
}

impl World {
    /// Starts the clusters, with their volumes and images and no VMs.
    pub fn start(setup: Setup, folder: &Path) -> anyhow::Result<World> {
        let cluster = setup.start_cluster(folder, setup.nodes)?;
        let client = &cluster.client;
        let features = Features {
            operations: client.supports("operation", "cancel")?,
            volume_backups: client.supports("vm backup", "--to-volume")?,
            merges: client.supports("vm snapshot list", "--all")?,
            backup_commands: client.supports("backup", "prune")?,
            take_over: client.supports("cluster recover", "--from")?,
            prepared_disks: client.supports("vm", "prepare")?,
            backed_disks: client.supports("vm", "unlink")?,
            templates: client.supports("image", "download")?,
            trash: client.supports("volume", "trash")?,
            trashed_snapshots: client.supports("image delete", "--purge")?,
            restore_options: client.supports("vm restore", "--in-place")?,
            file_records: client.supports("image move", "--volume")?,
        };
        let mut world = World {
            setup,
            cluster,
            model: Model::default(),
            sites: Sites::default(),
            watch: None,
            random: StdRng::seed_from_u64(0),
            features,
            skipped: BTreeSet::new(),
            armed: None,
            is_disturbed: false,
            refusals: 0,
            comparisons: 0,
            names: 0,
        };
        if world.setup.is_extended {
            world.start_peer()?;
        }
        Ok(world)
    }

    /// Runs a command on `vm`. Returns false after a documented refusal.
    ///
    /// An extended run often follows the refusal's advice and repeats the command, which must then get further.
    pub fn request(&mut self, vm: &str, line: &str) -> anyhow::Result<bool> {
        let mut remedied = Vec::new();
        while let Some(refusal) = self.refusal_of(vm, line)? {
            ensure!(
                !remedied.contains(&refusal.message),
                "`{line}` is still refused after following its advice: {}",
                refusal.message
            );
            if !self.setup.is_extended || self.one_in(3) {
                return Ok(false);
            }
            self.apply_remedy(vm, refusal.remedy)?;
            remedied.push(refusal.message);
        }
        Ok(true)
    }

    /// Runs a command that must succeed or meet a documented refusal.
    fn refusal_of(&mut self, vm: &str, line: &str) -> anyhow::Result<Option<&'static Refusal>> {
        let Err(error) = self.cluster.client.run(line) else {
            return Ok(None);
        };
        let Some(failed) = error.downcast_ref::<CommandError>() else {
            return Err(error);
        };
        let (name, vm) = (vm, self.model.vms.get(vm));
        if vm.is_some_and(|vm| refusals::awaits_accepted_disks(vm, line, &failed.message)) {
            self.cluster.client.note(failed);
            self.apply_remedy(name, Remedy::AcceptDisks)?;
            // A refusal means that the file exists, and is filled at the next start.
            self.refusal_of(name, &format!("vm prepare {name}"))?;
            return Ok(None);
        }
        let Some(refusal) = vm.and_then(|vm| refusals::find(vm, line, &failed.message)) else {
            return Err(error.context("the manual does not document this refusal"));
        };
        let note = format!("refused, as docs/{} says", refusal.page);
        self.cluster.client.note(note);
        self.refusals += 1;
        Ok(Some(refusal))
    }

    /// The model of a VM that exists.
    pub fn vm(&mut self, name: &str) -> &mut Vm {
        let vm = self.model.vms.get_mut(name);
        vm.expect("actions choose their VMs from the model")
    }

    /// Records that a stopped VM has a new or larger disk, whose file older builds change at the next start.
    pub fn defer(&mut self, vm: &str, change: Pending) {
        if !self.features.prepared_disks {
            self.vm(vm).pending.insert(change);
        }
    }

    /// One of `choices`, which must not be empty.
    pub fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        let choice = choices.choose(&mut self.random);
        choice.expect("there is a choice").clone()
    }

    /// One of the volumes in `choices`. Those on real servers are preferred, because only some runs have them.
    pub fn pick_volume(&mut self, choices: &[&'static str]) -> &'static str {
        let mut preferred = self.cluster.servers.names();
        preferred.retain(|it| choices.contains(it));
        if !preferred.is_empty() && self.one_in(3) {
            self.pick(&preferred)
        } else {
            self.pick(choices)
        }
    }

    /// True once in `times`.
    pub fn one_in(&mut self, times: u32) -> bool {
        self.random.random_ratio(1, times)
    }

    /// A name that this run has not used.
    pub fn unique_name(&mut self, prefix: &str) -> String {
        self.names += 1;
        format!("{prefix}-{}", self.names)
    }

    /// The volumes for ordinary disks that this cluster has added itself.
    pub fn own_volumes(&self) -> Vec<&'static str> {
        let stores = self.cluster.stores();
        VOLUMES
            .into_iter()
            .filter(|it| stores.contains_key(it))
            .collect()
    }

    /// Every place where this build can store backups. There are more than a VM has change trackers.
    pub fn targets(&self) -> Vec<Target> {
        let mut targets = ["backups-1", "backups-2", "backups-3"]
            .map(Target::Directory)
            .to_vec();
        if self.features.volume_backups {
            targets.extend([NFS_VOLUME, SHARED_VOLUME].map(Target::Volume));
            let share = self.cluster.servers.share.as_ref();
            targets.extend(share.map(|_| Target::Volume(SHARE_VOLUME)));
        }
        targets
    }

    /// The directory with a VM's backups.
    pub fn backup_folder(&self, target: Target, vm: &str) -> PathBuf {
        match target {
            Target::Directory(name) => self.cluster.folder.join(name),
            Target::Volume(name) => self.cluster.volumes[name]
                .join(".baton-vm-backups")
                .join(vm),
        }
    }

    /// The file behind an item of `disks` in `vm show`.
    pub fn disk_file(&self, disk: &serde_json::Value) -> anyhow::Result<StoredFile> {
        self.cluster.disk_file(disk)
    }
}

/// The names in a directory, sorted; none if it does not exist.
pub fn file_names(folder: &Path) -> Vec<String> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let mut names: Vec<String> = entries
        .map(|entry| entry.file_name().to_string_lossy().into_owned())
        .collect();
    names.sort();
    names
}
