//! Actions on whole VMs: create, clone, rename, delete, start, stop and move.

use rand::RngExt;

use crate::lifecycle::client::{items, text};
use crate::lifecycle::cluster::NFS_VOLUME;
use crate::lifecycle::faults::Recovery;
use crate::lifecycle::model::{Contents, Pending, Vm};
use crate::lifecycle::world::{GUEST_IMAGE, LOCAL_VOLUME, NODES, World};

pub const VMS_MAX: usize = 3;
/// Names are reused, so that a new VM meets the backups of an earlier one.
const NAMES: [&str; 5] = ["db", "db-1", "web", "mail", "cache"];

impl World {
    pub fn vm_names(&self) -> Vec<String> {
        self.model.vms.keys().cloned().collect()
    }

    /// A random VM, which is created if there is none.
    pub fn any_vm(&mut self) -> anyhow::Result<String> {
        if self.model.vms.is_empty() {
            self.create()?;
        }
        Ok(self.pick(&self.vm_names()))
    }

    /// A name for a new VM. If there are too many VMs, one other than `keep` is deleted.
    pub fn make_room(&mut self, keep: &str) -> anyhow::Result<String> {
        while self.model.vms.len() >= VMS_MAX {
            let mut others = self.vm_names();
            others.retain(|name| name != keep);
            let other = self.pick(&others);
            self.delete_vm(&other)?;
        }
        Ok(self.unused_name())
    }

    fn unused_name(&mut self) -> String {
        let mut names = NAMES.to_vec();
        names.retain(|name| !self.model.vms.contains_key(*name));
        self.pick(&names).to_owned()
    }

    /// Whether the cluster has a VM of this name.
    pub fn vm_exists(&self, name: &str) -> anyhow::Result<bool> {
        let views = self.cluster.client.list("vm list")?;
        Ok(views.iter().any(|view| view["name"] == name))
    }

    pub fn create(&mut self) -> anyhow::Result<()> {
        let name = self.make_room("")?;
        let volume = self.pick_volume(&self.volumes());
        // Most sizes end in the middle of a snapshot block.
        let size_bytes = self.random.random_range(256..768) * 4096;
        self.create_vm(&name, volume, size_bytes)
    }

    pub fn create_vm(
        &mut self,
        name: &str,
        volume: &'static str,
        size_bytes: usize,
    ) -> anyhow::Result<()> {
        let disk = format!("{volume}:{}KiB:{GUEST_IMAGE}", size_bytes >> 10);
        let line =
            format!("vm create {name} --firmware bios --memory 32MiB --disk {disk} --no-start");
        let is_linked = self.features.backed_disks && self.one_in(2);
        let option = if is_linked { " --linked" } else { "" };
        self.cluster.client.run(&format!("{line}{option}"))?;
        let vm = Vm::new(Contents::new(size_bytes), vec![volume]);
        self.model.vms.insert(name.into(), vm);
        self.defer(name, Pending::NewDisk);
        Ok(())
    }

    /// Limits a boot disk, so that later actions meet a guest whose requests wait in QEMU.
    pub fn limit_disk(&mut self) -> anyhow::Result<()> {
        let name = self.any_vm()?;
        let iops: u64 = if self.one_in(2) { 200 } else { 2_000 };
        let client = &self.cluster.client;
        client.run(&format!("vm set {name} --disk-limit 0,iops={iops}"))?;
        let shown = client.query(&format!("vm show {name}"))?;
        let limits = &shown["spec"]["disks"][0]["limits"];
        anyhow::ensure!(limits["iops"] == iops, "{name} has the limits {limits}");
        Ok(())
    }

    pub fn clone_vm(&mut self) -> anyhow::Result<()> {
        let source = self.vm_to_copy()?;
        let name = self.make_room(&source)?;
        let mut volumes = self.vm(&source).volumes.clone();
        let option = self.choose_volume_option("--volume", &mut volumes);
        let line = format!("vm clone {source} {name} --no-start{option}");
        if self.interruptible(&source, &line, Recovery::Continues, |world| {
            world.vm_exists(&name)
        })? {
            let mut clone = Vm::new(self.moment(&source)?, volumes);
            clone.devices = self.vm(&source).devices;
            self.model.vms.insert(name.clone(), clone);
            self.compare(&name)?;
        }
        Ok(())
    }

    /// Clones a disk on NFS that is large enough for an allocation map. It would slow other actions, so it does not stay.
    pub fn copy_large_disk(&mut self) -> anyhow::Result<()> {
        let vm = self.make_room("")?;
        self.create_vm(&vm, NFS_VOLUME, 65 << 20)?;
        self.write_to(&vm)?;
        if self.one_in(2) {
            self.start_vm(&vm)?;
        }
        self.cluster
            .client
            .run(&format!("vm clone {vm} copy --no-start"))?;
        let mut copy = Vm::new(self.moment(&vm)?, vec![NFS_VOLUME]);
        copy.devices = self.vm(&vm).devices;
        self.model.vms.insert("copy".into(), copy);
        self.delete_vm("copy")?;
        self.delete_vm(&vm)
    }

    /// Half of the time, returns the option with a volume, and changes `volumes` accordingly.
    pub fn choose_volume_option(&mut self, option: &str, volumes: &mut [&'static str]) -> String {
        if self.one_in(2) {
            return String::new();
        }
        let volume = self.pick_volume(&self.own_volumes());
        volumes.fill(volume);
        format!(" {option} {volume}")
    }

    pub fn delete(&mut self) -> anyhow::Result<()> {
        let name = self.any_vm()?;
        self.delete_vm(&name)
    }

    /// Deletes a VM after comparing its disks and all its snapshots.
    pub fn delete_vm(&mut self, name: &str) -> anyhow::Result<()> {
        self.compare(name)?;
        for index in 0..self.vm(name).snapshots.len() {
            self.revert_and_compare(name, index)?;
        }
        self.discard_vm(name)
    }

    /// Deletes a stopped VM.
    pub fn discard_vm(&mut self, name: &str) -> anyhow::Result<()> {
        self.cluster.client.run(&format!("vm delete {name}"))?;
        self.model.vms.remove(name);
        Ok(())
    }

    /// Deletes a VM into the trash and restores it. A cluster backup from between the two lists live disks as deleted.
    pub fn undelete(&mut self) -> anyhow::Result<()> {
        self.at_either(|world| {
            let name = world.any_vm()?;
            world.compare(&name)?;
            let mut vm = world.vm(&name).clone();
            world.set_trash_retention("3d")?;
            world.discard_vm(&name)?;
            if world.one_in(2) {
                world.save_state()?;
            }
            let restore = format!("volume trash restore --vm {name}");
            world.cluster.client.run(&restore)?;
            if !world.features.trashed_snapshots {
                vm.snapshots.clear();
            }
            world.model.vms.insert(name.clone(), vm);
            world.shorten_trash()?;
            world.write_to(&name)?;
            world.check_history(&name)
        })
    }

    /// Empties the trash, and keeps later files for only a second, so that a wrong deletion shows at once.
    pub fn shorten_trash(&self) -> anyhow::Result<()> {
        self.empty_trash()?;
        self.set_trash_retention("1")
    }

    pub fn empty_trash(&self) -> anyhow::Result<()> {
        if self.features.trash {
            let client = &self.cluster.client;
            let files = client.list("volume trash list")?;
            let volumes = files.iter().filter_map(|file| file["volume"].as_str());
            for volume in std::collections::BTreeSet::from_iter(volumes) {
                client.run(&format!("volume trash empty {volume}"))?;
            }
        }
        Ok(())
    }

    pub fn set_trash_retention(&self, time: &str) -> anyhow::Result<()> {
        if self.features.trash {
            let line = format!("cluster set trash_retention_s={time}");
            self.cluster.client.run(&line)?;
        }
        Ok(())
    }

    pub fn rename(&mut self) -> anyhow::Result<()> {
        let (old, new) = (self.any_vm()?, self.unused_name());
        self.cluster.client.run(&format!("vm rename {old} {new}"))?;
        let vm = self.model.vms.remove(&old);
        self.model.vms.extend(vm.map(|vm| (new, vm)));
        Ok(())
    }

    pub fn start_any(&mut self) -> anyhow::Result<()> {
        let name = self.any_vm()?;
        self.start_vm(&name)
    }

    pub fn start_vm(&mut self, name: &str) -> anyhow::Result<()> {
        if !self.vm(name).running {
            let start = format!("vm start {name}");
            self.claim_disks(name, || self.cluster.client.run(&start))?;
            self.vm(name).started();
            self.settle()?;
        }
        Ok(())
    }

    pub fn stop_any(&mut self) -> anyhow::Result<()> {
        let name = self.any_vm()?;
        self.start_vm(&name)?;
        self.compare(&name)
    }

    /// Powers a VM off, because its guest ignores the power button.
    pub fn stop(&mut self, name: &str) -> anyhow::Result<()> {
        if self.vm(name).running {
            self.cluster
                .client
                .run(&format!("vm stop {name} --force"))?;
            self.vm(name).running = false;
        }
        Ok(())
    }

    pub fn migrate(&mut self) -> anyhow::Result<()> {
        let name = self.any_vm()?;
        self.start_vm(&name)?;
        let show = format!("vm show {name}");
        let view = self.cluster.client.query(&show)?;
        let mut nodes = NODES.to_vec();
        nodes.retain(|node| *node != text(&view, "node"));
        let node = self.pick(&nodes);
        let mut line = format!("migrate {name} --to {node}");
        let mut volumes = self.vm(&name).volumes.clone();
        if volumes.contains(&LOCAL_VOLUME) || self.one_in(4) {
            let mut shared = self.own_volumes();
            shared.retain(|volume| *volume != LOCAL_VOLUME);
            volumes.fill(self.pick_volume(&shared));
            line += &format!(" --to-volume {}", volumes[0]);
            self.wait_for_merges(&name)?;
        }
        // After a fault, a failover may put the VM on any node.
        let is_done = |world: &World| {
            let is_there = world.cluster.client.query(&show)?["node"] == node;
            let only_moves_memory = volumes == world.model.vms[&name].volumes;
            Ok((is_there && only_moves_memory)
                || (!only_moves_memory && world.is_on(&name, &volumes)?))
        };
        if self.interruptible(&name, &line, Recovery::Repeat, is_done)? {
            let view = self.cluster.client.query(&show)?;
            anyhow::ensure!(
                self.is_disturbed || view["node"] == node,
                "{name} did not move: {view}"
            );
            self.vm(&name).volumes = volumes;
        }
        Ok(())
    }

    pub fn move_storage(&mut self) -> anyhow::Result<()> {
        let name = self.any_vm()?;
        if self.one_in(2) {
            self.start_vm(&name)?;
        }
        let mut volumes = self.vm(&name).volumes.clone();
        let mut choices = self.volumes();
        choices.retain(|choice| volumes.iter().any(|volume| volume != choice));
        volumes.fill(self.pick_volume(&choices));
        self.wait_for_merges(&name)?;
        let line = match volumes[0] {
            // Only the first node reaches this volume, so a running VM may have to migrate as well.
            LOCAL_VOLUME if self.vm(&name).running => format!(
                "migrate {name} --to {} --to-volume {LOCAL_VOLUME}",
                NODES[0]
            ),
            volume => format!("vm move-storage {name} --to-volume {volume}"),
        };
        if self.interruptible(&name, &line, Recovery::Repeat, |world| {
            world.is_on(&name, &volumes)
        })? {
            self.vm(&name).volumes = volumes;
        }
        Ok(())
    }

    /// Moves all of a VM's disks to a volume that its node reaches.
    pub fn move_storage_to(&mut self, name: &str, volume: &'static str) -> anyhow::Result<()> {
        self.wait_for_merges(name)?;
        let is_there = self.vm(name).volumes.iter().all(|it| *it == volume);
        if !is_there
            && self.request(
                name,
                &format!("vm move-storage {name} --to-volume {volume}"),
            )?
        {
            self.vm(name).volumes.fill(volume);
        }
        Ok(())
    }

    fn is_on(&self, name: &str, volumes: &[&str]) -> anyhow::Result<bool> {
        let view = self.cluster.client.query(&format!("vm show {name}"))?;
        let found = items(&view, "disks")
            .iter()
            .map(|disk| text(disk, "volume"));
        Ok(found.eq(volumes.iter().copied()))
    }
}
