//! Faults: killed processes and nodes, interrupted commands, a full volume, and the loss of the whole cluster.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};
use rand::RngExt;
use serde_json::Value;

use super::client::{CommandError, text};
use super::world::{LOCAL_VOLUME, NODES, Victim, World, file_names};

/// The volume that can be filled.
pub const SMALL_VOLUME: &str = "small";

const PROCESSES: [Victim; 4] = [
    Victim::Process("clusterd"),
    Victim::Process("storage-broker"),
    Victim::Process("vmm"),
    Victim::NfsServer,
];

/// The documented behavior of a command that a fault interrupts.
#[derive(Clone, Copy, PartialEq)]
pub enum Recovery {
    /// The command may fail, and can be repeated.
    Repeat,
    /// The operation continues on the server, and succeeds.
    Continues,
    /// The operation stays open until the command is repeated or the operation is cancelled.
    WaitsForClient,
}

/// A tmpfs that only this process and its children see.
pub struct SmallFileSystem(PathBuf);

impl SmallFileSystem {
    /// Mounts it in a new mount namespace, which needs CAP_SYS_ADMIN.
    pub fn mount(path: &Path) -> anyhow::Result<SmallFileSystem> {
        fs::create_dir_all(path)?;
        unshare(CloneFlags::CLONE_NEWNS).context("cannot create a mount namespace")?;
        let none = None::<&str>;
        mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none)?;
        let (tmpfs, options) = (Some("tmpfs"), Some("size=24m,mode=0755"));
        mount(tmpfs, path, tmpfs, MsFlags::empty(), options).context("cannot mount a tmpfs")?;
        Ok(SmallFileSystem(path.into()))
    }
}

impl Drop for SmallFileSystem {
    fn drop(&mut self) {
        // If this fails, the mount still ends with the process.
        let _ = umount2(&self.0, MntFlags::MNT_DETACH);
    }
}

impl World {
    /// Like [`World::request`], but an armed fault strikes during the command. If the command then fails and
    /// `is_done` sees no result, it is repeated.
    pub fn interruptible(
        &mut self,
        vm: &str,
        line: &str,
        recovery: Recovery,
        is_done: impl Fn(&World) -> anyhow::Result<bool>,
    ) -> anyhow::Result<bool> {
        // Older builds document that an interrupted client leaves snapshots and files behind.
        let is_covered = self.features.operations || recovery == Recovery::Repeat;
        let Some(victim) = self.armed.take().filter(|_| is_covered) else {
            return self.request(vm, line);
        };
        let delay = Duration::from_millis(self.random.random_range(20..400));
        let cancels = self.one_in(2);
        let node = self.choose_node(vm)?;
        let earlier = self.operations()?;
        let mut invocation = self.cluster.client.spawn(line)?;
        std::thread::sleep(delay);
        self.cluster.client.note(format!("after {delay:?}:"));
        if victim == Victim::Client {
            invocation.child.kill()?;
        }
        self.kill_and_recover(victim, node)?;
        match invocation.finish() {
            Ok(_) => return Ok(true),
            Err(error) if error.is::<CommandError>() => self.cluster.client.note(error),
            Err(error) => return Err(error),
        }
        if recovery != Recovery::WaitsForClient {
            self.wait_until_idle()?;
        } else if cancels || is_done(self)? {
            self.cancel_operations()?;
        }
        if recovery == Recovery::Continues {
            let is_new = |it: &&Value| earlier.iter().all(|old| old["id"] != it["id"]);
            for operation in self.operations()?.iter().filter(is_new) {
                ensure!(
                    operation["state"] == "succeeded",
                    "the fault ended an operation: {operation}"
                );
            }
        }
        // An interrupted start may not have reached the cluster.
        if !line.starts_with("vm start ") {
            self.settle_guest(vm)?;
        }
        Ok(is_done(self)? || self.request(vm, line)?)
    }

    /// Waits until a VM that ran before a fault runs again.
    fn settle_guest(&mut self, vm: &str) -> anyhow::Result<()> {
        if self.model.vms.get(vm).is_some_and(|vm| vm.running) {
            self.wait_for_guest(vm)?;
        }
        Ok(())
    }

    fn cancel_operations(&self) -> anyhow::Result<()> {
        let client = &self.cluster.client;
        // An operation may end between the listing and its cancellation.
        client.eventually(|| {
            for operation in self.open_operations()? {
                let id = operation["id"].to_string();
                client.run(&format!("operation cancel {}", id.trim_matches('"')))?;
            }
            Ok(())
        })?;
        self.wait_until_idle()
    }

    /// The node of a running VM in most cases, or any node.
    fn choose_node(&mut self, vm: &str) -> anyhow::Result<usize> {
        let (any, prefers_owner) = (self.random.random_range(0..NODES.len()), !self.one_in(4));
        let views = self.cluster.client.list("vm list")?;
        let view = views
            .iter()
            .find(|view| prefers_owner && view["name"] == vm);
        let owner = view.and_then(|view| NODES.iter().position(|node| view["node"] == *node));
        Ok(owner.unwrap_or(any))
    }

    /// Kills the victim, restarts it as a supervisor or an operator would, and waits for a healthy cluster.
    fn kill_and_recover(&mut self, victim: Victim, node: usize) -> anyhow::Result<()> {
        self.is_disturbed = true;
        let cluster = &mut self.cluster;
        cluster.client.note(match victim {
            Victim::Client => "kill the client".into(),
            Victim::NfsServer => "kill the NFS server".into(),
            Victim::SmbServer => "kill the SMB server".into(),
            Victim::Node => format!("kill node {}", NODES[node]),
            Victim::Process(program) => format!("kill {program} on {}", NODES[node]),
        });
        match victim {
            Victim::Client => {}
            Victim::NfsServer => {
                cluster.kill_nfs_server();
                cluster.local.start_nfs()?;
            }
            Victim::SmbServer => cluster.restart_smb_server()?,
            Victim::Process("clusterd") => {
                cluster.kill_program(node, "clusterd");
                cluster.local.kill_clusterd(node);
                cluster.local.start_node(node)?;
            }
            Victim::Process(program) => cluster.kill_program(node, program),
            Victim::Node => {
                cluster.kill_node(node);
                self.wait_for_failover(NODES[node])?;
                self.cluster.local.start_node(node)?;
            }
        }
        self.cluster.wait_until_healthy()
    }

    /// Confirms that a node is off, and waits until the VMs that other nodes can run are running there.
    pub fn wait_for_failover(&self, node: &str) -> anyhow::Result<()> {
        let client = &self.cluster.client;
        client.eventually(|| client.query(&format!("node confirm-off {node}")))?;
        client.eventually(|| {
            for view in client.list("vm list")? {
                let must_run = self
                    .model
                    .vms
                    .get(text(&view, "name"))
                    .is_some_and(|vm| vm.running);
                // An interrupted move may have changed the volumes since the model was updated.
                let is_stranded = node == NODES[0]
                    && view["disks"]
                        .to_string()
                        .contains(&format!("\"{LOCAL_VOLUME}\""));
                let runs =
                    matches!(text(&view, "state"), "running" | "migrating") && view["node"] != node;
                ensure!(!must_run || is_stranded || runs, "no failover: {view}");
            }
            Ok(())
        })
    }

    /// Kills the node of a running VM.
    pub fn fail_over(&mut self) -> anyhow::Result<()> {
        self.kill_near_running_vm(Victim::Node)
    }

    /// Kills one process.
    pub fn kill_process(&mut self) -> anyhow::Result<()> {
        let victim = self.pick(&self.killable_processes());
        self.kill_near_running_vm(victim)
    }

    fn kill_near_running_vm(&mut self, victim: Victim) -> anyhow::Result<()> {
        let vm = self.any_vm()?;
        self.start_vm(&vm)?;
        self.kill_near(&vm, victim)
    }

    /// Kills the victim, in most cases on the node of `vm`, and waits for a healthy cluster.
    pub fn kill_near(&mut self, vm: &str, victim: Victim) -> anyhow::Result<()> {
        let node = self.choose_node(vm)?;
        self.kill_and_recover(victim, node)
    }

    fn killable_processes(&self) -> Vec<Victim> {
        let smb_server = self
            .cluster
            .servers
            .share
            .is_some()
            .then_some(Victim::SmbServer);
        PROCESSES.into_iter().chain(smb_server).collect()
    }

    /// Kills the client during a command.
    pub fn kill_client(&mut self) -> anyhow::Result<()> {
        self.interrupt_with(Victim::Client)
    }

    /// Kills a process or a node during a command.
    pub fn interrupt(&mut self) -> anyhow::Result<()> {
        let process = self.pick(&self.killable_processes());
        let victim = if self.one_in(5) {
            Victim::Node
        } else {
            process
        };
        self.interrupt_with(victim)
    }

    fn interrupt_with(&mut self, victim: Victim) -> anyhow::Result<()> {
        let actions: [fn(&mut World) -> anyhow::Result<()>; 10] = [
            World::back_up,
            World::back_up,
            World::restore,
            World::clone_vm,
            World::import_image,
            World::snapshot,
            World::delete_snapshot,
            World::revert,
            World::migrate,
            World::move_storage,
        ];
        self.armed = Some(victim);
        let result = self.pick(&actions)(self);
        self.armed = None;
        result
    }

    /// Fills the volume under a running VM and attempts a backup. Deleting the snapshot must still free its space.
    pub fn fill_volume(&mut self) -> anyhow::Result<()> {
        let (vm, folder) = ("filled", self.cluster.volumes[SMALL_VOLUME].clone());
        self.create_vm(vm, SMALL_VOLUME, 4 << 20)?;
        self.overwrite(vm)?;
        self.take_snapshot(vm)?;
        let snapshot_files = || {
            file_names(&folder)
                .into_iter()
                .filter(|name| name.ends_with(".snap"))
        };
        self.overwrite(vm)?;
        let held: Vec<String> = snapshot_files().collect();
        ensure!(
            !held.is_empty(),
            "the snapshot has no file on {SMALL_VOLUME}"
        );
        self.start_vm(vm)?;

        self.cluster.client.note(format!("fill {SMALL_VOLUME}"));
        let filler = folder.join(".filler");
        let filled = io::copy(
            &mut io::repeat(1).take(1 << 30),
            &mut File::create(&filler)?,
        );
        ensure!(
            filled.is_err_and(|error| error.kind() == io::ErrorKind::StorageFull),
            "{SMALL_VOLUME} did not fill up"
        );
        if self.features.file_records {
            let client = &self.cluster.client;
            let clone = format!("vm clone {vm} {vm}-copy --no-start");
            ensure!(
                client.is_refused(&clone, "not enough space")?,
                "`{clone}` succeeded on a full volume"
            );
        }
        let backup = format!("--timeout 1 vm backup {vm} --to-dir backups-filled");
        if let Err(error) = self.cluster.client.run(&backup) {
            // The backup needs space for its snapshot, so it may time out or be refused.
            self.cluster.client.note(error.downcast::<CommandError>()?);
        }
        self.delete_all_snapshots(vm)?;
        self.cluster.client.eventually(|| {
            let left: Vec<String> = snapshot_files()
                .filter(|name| held.contains(name))
                .collect();
            ensure!(
                left.is_empty(),
                "the full volume keeps a deleted snapshot: {left:?}"
            );
            Ok(())
        })?;
        self.wait_for_guest(vm)?;
        fs::remove_file(filler)?;
        self.cancel_operations()?;
        self.delete_vm(vm)
    }

    /// Backs up the cluster state, changes a VM, loses all nodes, and restores that state. No data may be lost.
    pub fn restore_cluster(&mut self) -> anyhow::Result<()> {
        let vm = self.any_vm()?;
        let file = self.back_up_state()?;
        let was_running = self.vm(&vm).running;
        if self.one_in(2) {
            self.delete_all_snapshots(&vm)?;
            self.wait_for_merges(&vm)?;
            self.grow(&vm)?;
        } else {
            self.take_snapshot(&vm)?;
        }
        self.overwrite(&vm)?;
        let newest = self.vm(&vm).snapshots.len().checked_sub(1);
        if let Some(index) = newest
            && self.features.file_records
            && !was_running
        {
            self.request_revert(&vm, index)?;
        }
        if was_running {
            self.vm(&vm).started();
        }
        self.wait_for_stored_snapshots()?;
        self.return_to(&file)?;
        self.compare(&vm)?;
        for index in 0..self.vm(&vm).snapshots.len() {
            self.revert_and_compare(&vm, index)?;
        }
        self.delete_unused_files()
    }
}
