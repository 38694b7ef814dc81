//! Disasters that return a cluster to an earlier state: the restore of any cluster backup, and the loss of the quorum.

use anyhow::ensure;
use rand::RngExt;

use crate::lifecycle::cluster::NFS_VOLUME;
use crate::lifecycle::repair::Inventory;
use crate::lifecycle::world::{NODES, SHARED_VOLUME, World};

/// Half of the restores choose among this many of the newest backups, which still share VMs with the model.
const RECENT_STATES: usize = 2;

impl World {
    /// Backs up the state of either cluster, often with a VM that has never run.
    pub fn save_any_state(&mut self) -> anyhow::Result<()> {
        self.at_either(|world| {
            if world.one_in(2) {
                world.create()?;
            }
            world.save_state()
        })
    }

    /// Backs up the cluster's state, for a later [`World::restore_state`].
    pub fn save_state(&mut self) -> anyhow::Result<()> {
        let file = self.unique_name("state");
        self.cluster
            .client
            .run(&format!("cluster backup create --to {file}"))?;
        self.model.saved_states.push(file);
        Ok(())
    }

    /// Loses all nodes of either cluster, and restores one of its backups.
    pub fn restore_state(&mut self) -> anyhow::Result<()> {
        self.at_either(|world| {
            if world.model.saved_states.is_empty() {
                world.create()?;
                world.save_state()?;
            }
            let mut states = world.model.saved_states.clone();
            if world.one_in(2) {
                states.drain(..states.len().saturating_sub(RECENT_STATES));
            }
            let file = world.pick(&states);
            let inventory = world.take_inventory()?;
            world.cluster.rebuild_from(&file)?;
            world.repair_and_compare(&inventory)
        })
    }

    /// Loses two nodes while the third is off and misses some changes, and recovers from that node's log.
    pub fn lose_quorum(&mut self) -> anyhow::Result<()> {
        // The first node is the only one that reaches the local volume.
        let survivor = self.random.random_range(1..NODES.len());
        self.any_vm()?;
        self.is_disturbed = true;
        self.cluster
            .client
            .note(format!("kill node {}", NODES[survivor]));
        self.cluster.kill_node(survivor);
        self.wait_for_failover(NODES[survivor])?;
        let changes: [fn(&mut World) -> anyhow::Result<()>; 7] = [
            World::create,
            World::delete,
            World::rename,
            World::resize,
            World::add_disk,
            World::snapshot,
            World::move_storage,
        ];
        for _ in 0..2 {
            self.pick(&changes)(self)?;
        }
        let inventory = self.take_inventory()?;
        self.cluster.rebuild_around(survivor)?;
        self.repair_and_compare(&inventory)
    }

    fn repair_and_compare(&mut self, inventory: &Inventory) -> anyhow::Result<()> {
        self.repair(inventory)?;
        for name in self.vm_names() {
            // A start or an export would correct the record.
            if !self.vm(&name).running {
                self.rely_on_record(&name)?;
            }
        }
        self.delete_unused_files()?;
        self.at_both(|world| world.check_disk_files())?;
        self.vm_names()
            .iter()
            .try_for_each(|name| self.compare(name))
    }

    /// Runs a command that deletes a stopped VM's files if its record says that they hold no data.
    fn rely_on_record(&mut self, name: &str) -> anyhow::Result<()> {
        if self.one_in(2) {
            let volume = match self.vm(name).volumes[0] {
                NFS_VOLUME => SHARED_VOLUME,
                _ => NFS_VOLUME,
            };
            return self.move_storage_to(name, volume);
        }
        let client = &self.cluster.client;
        let view = client.query(&format!("vm show {name}"))?;
        client.run(&format!("vm delete {name} --keep-disks"))?;
        // Its snapshots in the trash would keep the disks from being attached.
        self.empty_trash()?;
        for volume in &self.model.vms[name].volumes {
            client.eventually(|| {
                let files = client.list(&format!("volume files {volume}"))?;
                let file = files.iter().find(|file| file["state"] == "deleting");
                ensure!(file.is_none(), "a deletion does not end: {file:?}");
                Ok(())
            })?;
        }
        self.check_files_of(&view)?;
        self.create_from_files(&view)?;
        self.accept_record(name)
    }
}
