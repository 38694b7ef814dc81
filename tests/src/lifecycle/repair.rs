//! The manual's procedure after a recovery, which must bring back every VM with all its data.
//!
//! The recovered state may be of any age. The model keeps the disks as they were at the loss, and accepts from the
//! cluster the facts that a recovery may lose: whether a VM runs, its CD and NICs, and which images exist.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{bail, ensure};
use serde_json::Value;

use super::advice::{self, Administrator, Choice};
use super::checks::devices;
use super::client::{items, text};
use super::cluster::Cluster;
use super::model::{Mismatch, Pending};
use super::stored_file::{DEFINITIONS, StoredFile};
use super::world::{CD_IMAGE, GUEST_IMAGE, LOCAL_VOLUME, NODES, World, file_names};

/// Alerts with these phrases end by themselves soon after a recovery.
pub const TRANSIENT: [&str; 2] = ["no node has compared", "has not answered yet"];
/// An unfinished move with one of these obstacles needs `migration resolve`.
const UNDECIDABLE: [&str; 2] = ["restored from a backup", "was removed"];

/// The output of `vm show` for each VM, just before a loss.
pub type Inventory = BTreeMap<String, Value>;

/// The disks of a VM, as `VOLUME:FILE`.
fn files(view: &Value) -> Vec<String> {
    let file = |disk: &Value| format!("{}:{}", text(disk, "volume"), text(disk, "path"));
    items(view, "disks").iter().map(file).collect()
}

fn uuid(view: &Value) -> &str {
    text(&view["spec"], "uuid")
}

/// Whether two records describe the same VM, or use one of its files.
fn is_related(one: &Value, other: &Value) -> bool {
    uuid(one) == uuid(other) || files(one).iter().any(|file| files(other).contains(file))
}

impl World {
    /// Lists the VMs, once all their disks hold data and the volumes have their definitions.
    pub fn take_inventory(&mut self) -> anyhow::Result<Inventory> {
        // A volume holds one definition for each UUID, even if two clusters use it.
        for view in self.other().cluster.client.list("vm list")? {
            self.delete_twin(&view)?;
        }
        let mut inventory = Inventory::new();
        for name in self.vm_names() {
            if !self.vm(&name).pending.is_empty() {
                self.write_to(&name)?;
            }
            let view = self.wait_for_definitions(&name)?;
            inventory.insert(name, view);
        }
        Ok(inventory)
    }

    /// Deletes the VM that has the UUID of a VM in the other cluster, as a restored backup and its original do.
    pub fn delete_twin(&mut self, of: &Value) -> anyhow::Result<()> {
        for view in self.cluster.client.list("vm list")? {
            let name = text(&view, "name");
            if uuid(&view) == uuid(of) && self.model.vms.contains_key(name) {
                self.delete_vm(name)?;
            }
        }
        Ok(())
    }

    /// Waits until a VM's volumes have its current definition, and returns the output of `vm show`.
    pub fn wait_for_definitions(&mut self, name: &str) -> anyhow::Result<Value> {
        self.wait_for_merges(name)?;
        if self.features.file_records {
            // A definition with these notes also has every earlier change, such as those of the snapshots' files.
            let notes = self.unique_name("notes");
            self.cluster
                .client
                .run(&format!("vm set {name} --notes {notes}"))?;
        }
        let client = &self.cluster.client;
        let view = client.query(&format!("vm show {name}"))?;
        client.eventually(|| self.check_definitions(&view))?;
        Ok(view)
    }

    fn check_definitions(&self, view: &Value) -> anyhow::Result<()> {
        let disks = |view: &Value| -> Vec<[Value; 2]> {
            let disks = items(&view["spec"], "disks").iter();
            disks
                .map(|it| [it["path"].clone(), it["existing"].clone()])
                .collect()
        };
        for disk in items(view, "disks") {
            let name = format!("{DEFINITIONS}{}.json", uuid(view));
            let path = StoredFile {
                name,
                ..self.disk_file(disk)?
            };
            let stored = path.read()?;
            let stored: Value = serde_json::from_slice(&stored)?;
            ensure!(
                stored["name"] == view["name"]
                    && stored["superseded"].is_null()
                    && text(&stored["spec"], "notes") == text(&view["spec"], "notes")
                    && disks(&stored) == disks(view),
                "{path} does not define {} with {:?}: {stored}",
                view["name"],
                files(view)
            );
        }
        Ok(())
    }

    /// Brings a recovered cluster's VMs back to `inventory`, without touching their disks.
    pub fn repair(&mut self, inventory: &Inventory) -> anyhow::Result<()> {
        (self.is_disturbed, self.sites.is_paired) = (true, false);
        self.cluster.add_directory(LOCAL_VOLUME, Some(NODES[0]))?;
        self.cluster.wait_until_healthy()?;
        self.shorten_trash()?;
        self.pair()?;
        self.wait_for_comparisons()?;
        self.resolve_moves(inventory)?;
        self.wait_for_comparisons()?;

        let (mut renamed, mut removed) = (Vec::new(), Vec::new());
        for view in self.cluster.client.list("vm list")? {
            let view = self.correct_disks(view, inventory)?;
            let name = text(&view, "name");
            match inventory.iter().find(|(_, it)| files(it) == files(&view)) {
                Some((wanted, _)) if wanted == name => {}
                Some((wanted, _)) => {
                    // Its name may still belong to another record.
                    self.cluster
                        .client
                        .run(&format!("vm rename {name} new-{wanted}"))?;
                    renamed.push(wanted);
                }
                None => {
                    self.remove_record(name)?;
                    removed.push(view);
                }
            }
        }
        for name in renamed {
            self.cluster
                .client
                .run(&format!("vm rename new-{name} {name}"))?;
        }
        for (name, view) in inventory {
            self.check_files_of(view)?;
            if !self.vm_exists(name)? {
                self.bring_back(view, removed.iter().any(|it| is_related(it, view)))?;
            }
        }
        self.reconcile_images()?;
        self.vm_names()
            .iter()
            .try_for_each(|name| self.accept_record(name))?;
        self.settle()
    }

    /// Waits until the remote has answered, and the records are compared with the volumes.
    pub fn wait_for_comparisons(&self) -> anyhow::Result<()> {
        self.cluster.client.eventually(|| {
            let alerts = Value::from(self.alerts()?).to_string();
            ensure!(
                !TRANSIENT.iter().any(|it| alerts.contains(it)),
                "the recovery waits: {alerts}"
            );
            Ok(())
        })
    }

    /// Decides the moves whose end neither cluster remembers, and waits for the others.
    fn resolve_moves(&self, inventory: &Inventory) -> anyhow::Result<()> {
        let (client, mut administrator) = (&self.cluster.client, Administrator::default());
        client.eventually(|| {
            let (moves, alerts) = (client.list("migration list")?, self.alerts()?);
            for (id, vm) in moves.iter().map(|it| (text(it, "id"), text(it, "vm"))) {
                let mut messages = alerts.iter().map(|alert| text(alert, "text"));
                if messages.any(|message| {
                    message.ends_with(id) && UNDECIDABLE.iter().any(|it| message.contains(it))
                }) {
                    let views = client.list("vm list")?;
                    let view = views.iter().find(|view| view["name"] == vm);
                    let is_here =
                        view.is_some_and(|view| inventory.values().any(|it| is_related(it, view)));
                    let decision = if is_here { "--keep" } else { "--discard" };
                    let resolve = format!("migration resolve {id} {decision}");
                    administrator.attempt(client, &resolve, vm, Choice::KeepVm)?;
                }
            }
            ensure!(
                moves.is_empty(),
                "a move does not end: {}",
                Value::from(alerts)
            );
            Ok(())
        })
    }

    /// Follows the advice for a record that has other disks than its VM, and returns the new record.
    fn correct_disks(&self, view: Value, inventory: &Inventory) -> anyhow::Result<Value> {
        let (name, held, recorded) = (text(&view, "name"), text(&view, "held"), files(&view));
        let Some(actual) = inventory
            .values()
            .find(|it| uuid(it) == uuid(&view))
            .map(files)
        else {
            return Ok(view);
        };
        if !held.contains("lists other disks") {
            if recorded.len() < actual.len() && recorded.iter().all(|file| actual.contains(file)) {
                bail!(Mismatch(format!(
                    "{name} may start with {recorded:?} instead of {actual:?}"
                )));
            }
            return Ok(view);
        }
        let client = &self.cluster.client;
        client.note(format!("{name} is held: {held}"));
        for command in advice::commands(held, name, Choice::KeepVm) {
            if command.contains("FILE") {
                let lacking = actual
                    .iter()
                    .filter(|it| !recorded.contains(it) && held.contains(*it));
                for (volume, file) in lacking.filter_map(|it| it.split_once(':')) {
                    client.run(&command.replace("VOLUME", volume).replace("FILE", file))?;
                }
            } else if command.contains("NUMBER") {
                for (number, file) in recorded.iter().enumerate().rev() {
                    if held.contains(file) {
                        client.run(&command.replace("NUMBER", &number.to_string()))?;
                    }
                }
            } else {
                client.run(&command)?;
            }
        }
        client.query(&format!("vm show {name}"))
    }

    /// Removes the record of a VM that was deleted, has left, or has other files now.
    fn remove_record(&self, name: &str) -> anyhow::Result<()> {
        let (client, mut administrator) = (&self.cluster.client, Administrator::default());
        client.run(&format!("vm stop {name} --force"))?;
        let delete = format!("vm delete {name} --keep-disks");
        client.eventually(|| {
            if self.vm_exists(name)? {
                administrator.attempt(client, &delete, name, Choice::GiveUpVm)
            } else {
                Ok(())
            }
        })
    }

    /// Recreates a missing VM. The scan must find it, unless an outdated record has replaced its definition.
    fn bring_back(&mut self, view: &Value, had_record: bool) -> anyhow::Result<()> {
        let (name, volume) = (text(view, "name"), text(&view["disks"][0], "volume"));
        if had_record {
            // The outdated record may have run the guest.
            self.vm(name).started();
        }
        let scan = format!("cluster recover --scan {volume} --only {name}");
        let client = &self.cluster.client;
        let found = client
            .run(&scan)
            .and_then(|_| client.query(&format!("vm show {name}")));
        match found {
            Ok(found) if files(&found) == files(view) => return Ok(()),
            Ok(_) if had_record => self.remove_record(name)?,
            Ok(found) => bail!(
                "the scan gave {name} {:?} instead of {:?}",
                files(&found),
                files(view)
            ),
            Err(error) if had_record => client.note(error),
            Err(error) => return Err(error),
        }
        self.create_from_files(view)
    }

    /// Creates a VM from the unused files that were its disks.
    pub fn create_from_files(&self, view: &Value) -> anyhow::Result<()> {
        let name = text(view, "name");
        let mut create = format!("vm create {name} --firmware bios --memory 32MiB --no-start");
        for disk in items(view, "disks") {
            let (volume, file) = (text(disk, "volume"), text(disk, "path"));
            self.cluster
                .client
                .run(&format!("volume retain {volume} {file}"))?;
            create += &format!(" --disk {volume}:existing:{file}");
        }
        self.cluster.client.run(&create).map(drop)
    }

    /// Deletes the records of deleted images, and forgets the images that have none.
    pub fn reconcile_images(&mut self) -> anyhow::Result<()> {
        let images = self.cluster.client.list("image list")?;
        let names: BTreeSet<&str> = images.iter().map(|image| text(image, "name")).collect();
        for name in &names {
            if ![GUEST_IMAGE, CD_IMAGE].contains(name) && !self.model.images.contains_key(*name) {
                self.cluster.client.run(&format!("image delete {name}"))?;
            }
        }
        self.model
            .images
            .retain(|name, _| names.contains(name.as_str()));
        Ok(())
    }

    /// Releases a VM whose record may be outdated, and takes all but the disks from that record. A snapshot that it
    /// still lists must be right.
    pub fn accept_record(&mut self, name: &str) -> anyhow::Result<()> {
        let (client, mut administrator) = (&self.cluster.client, Administrator::default());
        let view = client.eventually(|| {
            let view = client.query(&format!("vm show {name}"))?;
            let (state, held) = (text(&view, "state"), text(&view, "held"));
            administrator.follow(client, held, name, Choice::KeepVm)?;
            let retrying = text(&view, "retrying");
            ensure!(
                held.is_empty() && view["desired"] == state,
                "{name} is {state}: {held}{retrying}"
            );
            Ok(view)
        })?;
        let vm = self.vm(name);
        let listed = items(&view, "snapshots");
        vm.snapshots
            .retain(|(name, _)| listed.iter().any(|it| text(it, "name") == name));
        vm.devices = devices(&view);
        if view["state"] == "running" {
            vm.started();
        } else {
            vm.running = false;
            vm.pending.insert(Pending::Recovery);
        }
        Ok(())
    }

    /// Deletes the unused files, and notes those that neither cluster lists.
    pub fn delete_unused_files(&mut self) -> anyhow::Result<()> {
        self.cluster.delete_unused_files()?;
        self.note_abandoned_files()
    }

    /// On a shared volume, a cluster lists no file whose record it has lost.
    fn note_abandoned_files(&mut self) -> anyhow::Result<()> {
        let (volume, _) = self.common_volume();
        let Some(folder) = self
            .cluster
            .volumes
            .get(volume)
            .filter(|_| self.setup.is_extended)
        else {
            return Ok(());
        };
        let (mut names, foreign) = (file_names(folder), self.foreign_files(volume)?);
        let listed = self
            .cluster
            .client
            .list(&format!("volume files {volume}"))?;
        names.retain(|name| {
            let is_listed = listed.iter().any(|file| text(file, "path") == name);
            !name.starts_with('.') && !is_listed && !foreign.contains(name)
        });
        if !names.is_empty() {
            self.cluster
                .client
                .note(format!("no cluster lists {names:?}"));
        }
        self.sites.abandoned.extend(names);
        Ok(())
    }
}

impl Cluster {
    /// Deletes every file that the cluster lists as unused, and waits until all deletions have ended.
    pub(super) fn delete_unused_files(&self) -> anyhow::Result<()> {
        let (client, mut administrator) = (&self.client, Administrator::default());
        for volume in self.stores().into_keys() {
            client.eventually(|| {
                let mut unused = client.list(&format!("volume files {volume}"))?;
                unused.retain(|file| !matches!(text(file, "state"), "disk" | "image"));
                let is_leaving =
                    |file: &&Value| matches!(text(file, "state"), "deleting" | "trashed");
                for file in unused.iter().filter(|file| !is_leaving(file)) {
                    let line = format!("volume delete-file {volume} {}", text(file, "path"));
                    administrator.attempt(client, &line, "", Choice::KeepVm)?;
                }
                ensure!(unused.is_empty(), "{volume} keeps {}", Value::from(unused));
                Ok(())
            })?;
        }
        Ok(())
    }
}
