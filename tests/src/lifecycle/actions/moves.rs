//! Moves between the two clusters: complete, stalled, resolved on both sides, and ended by the loss of the peer.
//!
//! A *stalled* move is committed in the source's log, but the source cannot tell the destination, and so gets no
//! acknowledgement. The destination has learned of the commit by asking.

use anyhow::{Context, bail, ensure};
use serde_json::Value;

use super::vms::VMS_MAX;
use crate::lifecycle::advice::{self, Choice};
use crate::lifecycle::client::{CommandError, text};
use crate::lifecycle::cluster::NFS_VOLUME;
use crate::lifecycle::guest;
use crate::lifecycle::model::{Mismatch, Vm};
use crate::lifecycle::sites::{BORROWED_VOLUME, PEER, Site};
use crate::lifecycle::world::World;

/// A move from the current site.
struct Move {
    vm: String,
    /// The output of `vm show` on the source.
    view: Value,
    /// The VM's name and volumes on the destination.
    new_name: String,
    new_volumes: Vec<&'static str>,
    line: String,
}

impl World {
    /// Moves a VM. Half of the time, both clusters back up their state before the cutover.
    pub fn move_between_clusters(&mut self) -> anyhow::Result<()> {
        self.at_either(|world| {
            let plan = world.plan_move()?;
            if world.one_in(2) {
                world.cluster.client.run(&plan.line)?;
            } else {
                world.at_other(|world| world.cluster.arm("agent.before_cutover=hold"))?;
                world.begin_move(&plan)?;
                world.at_other(|world| world.wait_for_move())?;
                world.at_both(World::save_state)?;
                world.at_other(|world| world.cluster.arm(""))?;
            }
            world.wait_for_arrival(&plan)?;
            world.hand_over(&plan);
            world.wait_until_moves_end()?;
            if world.one_in(2) {
                world.at_other(|world| world.check_history(&plan.new_name))?;
            }
            Ok(())
        })
    }

    /// Stalls a move while the destination writes. Then the link returns, or the source gives the VM up.
    pub fn stall_move(&mut self) -> anyhow::Result<()> {
        self.at_either(|world| {
            let plan = world.plan_move()?;
            let id = world.stall(&plan)?;
            world.hand_over(&plan);
            world.at_other(|world| world.write_to(&plan.new_name))?;
            if world.one_in(2) {
                world
                    .cluster
                    .client
                    .run(&format!("migration resolve {id} --discard"))?;
            }
            world.cluster.arm("")?;
            world.wait_until_moves_end()?;
            world.delete_unused_files()?;
            world.at_other(|world| world.check_history(&plan.new_name))
        })
    }

    /// Takes a stalled move back although the destination has the VM, and removes either copy as the alert advises.
    pub fn duplicate(&mut self) -> anyhow::Result<()> {
        self.at_either(|world| {
            let plan = world.plan_move()?;
            let id = world.stall(&plan)?;
            let take_back = format!("migration resolve {id} --keep");
            let (common, _) = world.common_volume();
            let vm = world.vm(&plan.vm);
            if vm.running && vm.volumes[0] == common {
                world.compete_for_disk(&plan, &take_back)?;
            } else {
                world.cluster.client.run(&take_back)?;
            }
            world.cluster.arm("")?;
            let alert = world.wait_for_alert("both clusters have the VM")?;
            if world.one_in(2) {
                world.at_other(|world| world.give_up(&plan.new_name, &alert))?;
                world.keep(&plan.vm)
            } else {
                world.give_up(&plan.vm, &alert)?;
                world.hand_over(&plan);
                world.at_other(|world| world.keep(&plan.new_name))
            }
        })
    }

    /// Takes back a running VM on the common volume. Once it has written here, the destination's memory is outdated,
    /// and must never write again.
    fn compete_for_disk(&mut self, plan: &Move, take_back: &str) -> anyhow::Result<()> {
        let (vm, copy) = (&plan.vm, &plan.new_name);
        // A guest that writes without a break can keep the other out, so each is paused in turn.
        let is_idle = !self.one_in(3);
        if is_idle {
            self.at_other(|world| world.cluster.client.run(&format!("vm pause {copy}")))?;
        }
        self.cluster.client.run(take_back)?;
        self.wait_for_guest(vm)?;
        self.cluster.client.run(&format!("vm pause {vm}"))?;
        let file = self.disk_file(&plan.view["disks"][0])?;
        let writes = guest::peek_writes(&file)?;
        self.at_other(|world| {
            let client = &world.cluster.client;
            if is_idle && let Err(error) = client.run(&format!("--no-wait vm resume {copy}")) {
                // The copy may be held already.
                client.note(error.downcast::<CommandError>()?);
            }
            let now = client.eventually(|| {
                let view = client.query(&format!("vm show {copy}"))?;
                let now = guest::peek_writes(&file)?;
                // One write may have been under way at the pause.
                let is_overwritten = !(writes..=writes + 2).contains(&now);
                ensure!(is_overwritten || view["state"] == "held", "{copy} is {}", view["state"]);
                Ok(is_overwritten.then_some(now))
            })?;
            match now {
                None => Ok(()),
                Some(now) => bail!(Mismatch(format!(
                    "two guests write the disk of {copy}: it went from {writes} to {now} writes while its owner was paused"
                ))),
            }
        })?;
        self.cluster
            .client
            .run(&format!("vm resume {vm}"))
            .map(drop)
    }

    /// Removes this cluster's copy of a duplicate, and all files that it then lists as unused.
    fn give_up(&mut self, vm: &str, alert: &str) -> anyhow::Result<()> {
        let client = &self.cluster.client;
        client.note(format!("the alert says: {alert}"));
        client.run(&format!("vm stop {vm} --force"))?;
        for command in advice::commands(alert, vm, Choice::GiveUpVm) {
            client.run(&command)?;
        }
        ensure!(!self.vm_exists(vm)?, "the advice does not remove {vm}");
        self.delete_unused_files()
    }

    /// Runs the remaining copy of a duplicate, and compares it.
    fn keep(&mut self, vm: &str) -> anyhow::Result<()> {
        self.check_disk_files()?;
        self.wait_until_moves_end()?;
        self.wait_for_comparisons()?;
        // A running copy is held only at its next access to a disk that the other has claimed.
        self.cluster.client.run(&format!("vm stop {vm} --force"))?;
        self.insist(&format!("vm start {vm}"), vm)?;
        self.accept_record(vm)?;
        self.delete_unused_files()?;
        self.check_history(vm)
    }

    /// Loses the peer for good during a move to or from it, follows the manual, and starts a new peer.
    pub fn lose_peer(&mut self) -> anyhow::Result<()> {
        let (id, name, vm) = if self.one_in(3) {
            self.interrupt_arrival()?
        } else {
            self.interrupt_departure()?
        };
        self.at_other(World::take_inventory)?;
        self.cluster.client.note(format!("kill {PEER}"));
        let Site { cluster, model } = self.sites.other.take().context("there is no peer")?;
        let lost_folder = cluster.folder.clone();
        drop(cluster);
        self.cluster.arm("")?;

        self.insist(&format!("migration resolve {id} --keep"), &name)?;
        self.model.vms.insert(name.clone(), vm);
        let can_take_over = self.features.take_over && self.model.vms.len() <= VMS_MAX;
        let survivor = model.vms.into_iter().find(|(name, vm)| {
            let is_reachable = vm.volumes.iter().all(|volume| *volume == BORROWED_VOLUME);
            can_take_over && is_reachable && !self.model.vms.contains_key(name)
        });
        if let Some((name, mut vm)) = survivor {
            let scan = format!("cluster recover --scan {NFS_VOLUME} --from {PEER} --only {name}");
            self.cluster.client.run(&scan)?;
            // The scan also registers the images that an earlier recovery has abandoned.
            self.reconcile_images()?;
            vm.volumes.fill(NFS_VOLUME);
            self.model.vms.insert(name.clone(), vm);
            self.accept_record(&name)?;
            self.compare(&name)?;
        }
        self.remove_remote()?;
        self.wait_for_comparisons()?;
        self.accept_record(&name)?;
        self.start_peer()?;
        self.delete_unused_files()?;
        self.check_history(&name)?;
        // The lost peers of a long run would take gigabytes.
        Ok(std::fs::remove_dir_all(lost_folder)?)
    }

    /// Stalls a move to the peer, which then changes the VM. Returns the move's ID, and the VM that a take-back yields.
    fn interrupt_departure(&mut self) -> anyhow::Result<(String, String, Vm)> {
        let plan = self.plan_move()?;
        let mut vm = self.vm(&plan.vm).clone();
        let id = self.stall(&plan)?;
        self.hand_over(&plan);
        let changed = self.at_other(|world| {
            world.limit_snapshots(&plan.new_name)?;
            world.take_snapshot(&plan.new_name)?;
            world.write_to(&plan.new_name)?;
            let vm = world.model.vms.remove(&plan.new_name);
            vm.context("the VM has not arrived")
        })?;
        // Copied disks are as they were at the cutover.
        for disk in (0..vm.volumes.len()).filter(|disk| vm.volumes[*disk] == NFS_VOLUME) {
            vm.contents.disks[disk] = changed.contents.disks[disk].clone();
            if disk == 0 {
                vm.contents.guest_writes = changed.contents.guest_writes.clone();
            }
        }
        Ok((id, plan.vm, vm))
    }

    /// Keeps a move from the peer from committing. Returns the move's ID here, and the VM.
    fn interrupt_arrival(&mut self) -> anyhow::Result<(String, String, Vm)> {
        let (plan, vm) = self.at_other(|world| {
            let plan = world.plan_move()?;
            world.cluster.arm("remote.before_commit=error")?;
            world.begin_move(&plan)?;
            let vm = world.model.vms.remove(&plan.vm);
            Ok((plan, vm))
        })?;
        let mut vm = vm.context("the VM is not in the model")?;
        vm.volumes = plan.new_volumes;
        self.wait_for_alert("is unfinished")?;
        Ok((self.wait_for_move()?, plan.new_name, vm))
    }

    /// Chooses a VM, often one that runs, has a history and is on the common volume, and makes room for it.
    fn plan_move(&mut self) -> anyhow::Result<Move> {
        self.pair()?;
        let vm = self.any_vm()?;
        self.apply_pending(&vm)?;
        self.make_independent(&vm)?;
        let (here, there) = self.common_volume();
        if self.one_in(2) {
            self.move_storage_to(&vm, here)?;
        }
        if !self.one_in(3) {
            self.add_history(&vm)?;
        }
        if self.one_in(2) {
            self.start_vm(&vm)?;
        }
        self.wait_for_merges(&vm)?;
        let view = self.cluster.client.query(&format!("vm show {vm}"))?;
        let new_name = self.at_other(|world| {
            world.delete_twin(&view)?;
            let unused = world.make_room("")?;
            Ok(if world.model.vms.contains_key(&vm) {
                unused
            } else {
                vm.clone()
            })
        })?;
        let remote = self.remote_name();
        let line = format!(
            "migrate {vm} --to-cluster {remote} --with-storage --without-backups --new-name {new_name}"
        );
        let volumes = self.vm(&vm).volumes.iter();
        Ok(Move {
            new_volumes: volumes
                .map(|it| if *it == here { there } else { *it })
                .collect(),
            vm,
            view,
            new_name,
            line,
        })
    }

    /// Starts a move, and returns its ID.
    fn begin_move(&self, plan: &Move) -> anyhow::Result<String> {
        let started = self
            .cluster
            .client
            .run(&format!("--no-wait {}", plan.line))?;
        Ok(text(&started, "id").to_owned())
    }

    /// Stalls a move and returns its ID. Half of the time, both clusters then back up their state.
    fn stall(&mut self, plan: &Move) -> anyhow::Result<String> {
        self.cluster.arm("remote.before_tell=error")?;
        let id = self.begin_move(plan)?;
        self.wait_for_arrival(plan)?;
        if self.one_in(2) {
            self.at_both(World::save_state)?;
        }
        Ok(id)
    }

    /// Waits until the cluster has a move, and returns its ID.
    fn wait_for_move(&self) -> anyhow::Result<String> {
        self.cluster.client.eventually(|| {
            let moves = self.cluster.client.list("migration list")?;
            Ok(text(moves.first().context("no move begins")?, "id").to_owned())
        })
    }

    /// Waits until the destination has the VM, with the same identity.
    fn wait_for_arrival(&self, plan: &Move) -> anyhow::Result<()> {
        let (client, name) = (&self.other().cluster.client, &plan.new_name);
        let is_running = self.model.vms.get(&plan.vm).is_some_and(|vm| vm.running);
        let state = if is_running { "running" } else { "stopped" };
        let view = client.eventually(|| {
            let view = client.query(&format!("vm show {name}"))?;
            let is_moving = !client.list("migration list")?.is_empty();
            ensure!(
                !is_moving && view["state"] == state,
                "{name} is {}",
                view["state"]
            );
            Ok(view)
        });
        let view = view.with_context(|| {
            let moves = self.cluster.client.query("migration list --all");
            format!(
                "the VM does not arrive; the source has {}",
                moves.unwrap_or_default()
            )
        })?;
        for field in ["uuid", "nics"] {
            let (before, after) = (&plan.view["spec"][field], &view["spec"][field]);
            ensure!(before == after, "the move changed {before} to {after}");
        }
        Ok(())
    }

    /// Moves the VM in the models.
    fn hand_over(&mut self, plan: &Move) {
        if let (Some(mut vm), Some(other)) =
            (self.model.vms.remove(&plan.vm), &mut self.sites.other)
        {
            vm.volumes = plan.new_volumes.clone();
            other.model.vms.insert(plan.new_name.clone(), vm);
        }
    }

    fn wait_until_moves_end(&self) -> anyhow::Result<()> {
        for client in [&self.cluster.client, &self.other().cluster.client] {
            client.eventually(|| {
                let moves = client.list("migration list")?;
                ensure!(
                    moves.is_empty(),
                    "a move does not end: {}",
                    Value::from(moves)
                );
                Ok(())
            })?;
        }
        Ok(())
    }
}
