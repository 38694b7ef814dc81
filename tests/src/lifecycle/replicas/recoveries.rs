//! Actions in which a site loses all its nodes, and returns from a cluster backup or by scanning its volumes.
//!
//! The site must get its role, its disks and its points back, and must never run a VM that the other site has.

use anyhow::{Context, bail, ensure};
use rand::RngExt;
use serde_json::Value;

use super::model::Hardware;
use super::site::{SavedState, Site};
use super::{Run, VM};
use crate::lifecycle::advice::{Administrator, Choice, UNKNOWN_TOKEN};
use crate::lifecycle::client::{items, text};
use crate::lifecycle::model::Mismatch;
use crate::lifecycle::repair::TRANSIENT;

/// Holds a merge when it has shortened its source, and the log does not know that yet.
const DURING_MERGE: &str = "agent.after_merge";
/// Half of the restores choose among this many of the newest backups.
const RECENT_STATES: usize = 2;

/// The time of a loss.
#[derive(Clone, Copy, PartialEq)]
pub enum Moment {
    Idle,
    /// The replica's files are half-written.
    Pass,
    /// The replica is merging an expired point.
    Merge,
    /// Any time in a cycle. The definitions on the volumes may be outdated, so points may be lost, but none may be wrong.
    Any,
}

/// The loss of a site's nodes.
struct Loss {
    site: usize,
    moment: Moment,
    backup: SavedState,
    /// Whether the other site is cut off from then on.
    is_alone: bool,
}

impl Run {
    pub fn save_state(&mut self) -> anyhow::Result<()> {
        // A restore does not bring an export back.
        self.close_export()?;
        self.sites.iter_mut().try_for_each(Site::save_state)
    }

    /// A site, and a moment at which it has work.
    fn any_loss(&mut self) -> (usize, Moment) {
        let site = self.random.random_range(0..self.sites.len());
        let mut moments = vec![Moment::Idle, Moment::Pass, Moment::Any];
        moments.extend((site != self.primary).then_some(Moment::Merge));
        (site, self.pick(&moments))
    }

    /// A backup of any age, except those whose record an administrator would have to correct or delete first.
    fn any_backup(&mut self, site: usize) -> anyhow::Result<SavedState> {
        let (files, mut backups) = (
            self.sites[site].disk_files()?,
            self.sites[site].backups.clone(),
        );
        let is_replica = site != self.primary;
        backups.retain(|it| {
            let is_dropped = is_replica && (it.is_of_replica || it.shares_volume_with(&files));
            it.disk_files.is_empty() || it.disk_files == files || is_dropped
        });
        if self.one_in(2) {
            backups.drain(..backups.len().saturating_sub(RECENT_STATES));
        }
        Ok(self.pick(&backups))
    }

    pub fn restore(&mut self) -> anyhow::Result<()> {
        let (site, moment) = self.any_loss();
        self.restore_at(site, moment)
    }

    pub fn restore_at(&mut self, site: usize, moment: Moment) -> anyhow::Result<()> {
        // The replica has the primary's present disks from now on.
        self.catch_up()?;
        if self.one_in(2) {
            self.save_state()?;
        }
        let backup = self.any_backup(site)?;
        self.recover_and_resume(site, moment, backup)
    }

    pub fn scan(&mut self) -> anyhow::Result<()> {
        let (site, moment) = self.any_loss();
        self.scan_at(site, moment)
    }

    /// Restores the backup that is older than the VM. It still has the pairing.
    pub fn scan_at(&mut self, site: usize, moment: Moment) -> anyhow::Result<()> {
        let backup = self.sites[site].backups[0].clone();
        self.recover_and_resume(site, moment, backup)
    }

    /// Restores a backup in which the first site ran the VM without a replica, after the other site has taken over.
    pub fn restore_original(&mut self) -> anyhow::Result<()> {
        self.catch_up()?;
        let first = &self.sites[self.first];
        let files = first.disk_files()?;
        let backup = first.backups[1].clone();
        // With other disks, the VM could not start anyway.
        if !backup.shares_volume_with(&files) || (backup.disk_files != files && self.one_in(2)) {
            self.delete_replica()?;
        }
        if self.primary == self.first {
            self.switch()?;
        }
        let backup = self.sites[self.first].backups[1].clone();
        self.recover_and_resume(self.first, Moment::Idle, backup)
    }

    /// Recovers the replica's site without any help from the primary's, and fails over.
    pub fn recover_alone(&mut self) -> anyhow::Result<()> {
        let site = self.replica();
        let loss = Loss {
            site,
            moment: self.pick(&[Moment::Idle, Moment::Pass, Moment::Merge]),
            backup: self.any_backup(site)?,
            is_alone: true,
        };
        self.recover(&loss)?;
        let (client, plan) = (
            self.sites[site].client(),
            format!("replica failover {VM} --dry-run"),
        );
        client.eventually(|| {
            client.query(&plan).or_else(|error| {
                self.sites[site].accept_doubted_disks(&error.to_string())?;
                Err(error)
            })
        })?;
        self.take_over()?;
        self.sites[site].cluster.delete_unused_files()
    }

    fn recover_and_resume(
        &mut self,
        site: usize,
        moment: Moment,
        backup: SavedState,
    ) -> anyhow::Result<()> {
        self.recover(&Loss {
            site,
            moment,
            backup,
            is_alone: false,
        })?;
        self.write()?;
        self.catch_up()?;
        // No point may need any of them.
        self.sites[site].cluster.delete_unused_files()?;
        self.delete_extra_points()
    }

    /// Loses a site's nodes, rebuilds it, and compares what has returned.
    fn recover(&mut self, loss: &Loss) -> anyhow::Result<()> {
        let is_primary = loss.site == self.primary;
        self.reach(loss.site, loss.moment)?;
        let view = self.sites[loss.site].view(VM)?;
        self.sites[loss.site].cluster.kill_all_nodes();
        if loss.is_alone {
            self.cut();
        }
        self.release()?;
        if is_primary {
            // The VM starts again if it ran at the time of the backup.
            self.export = None;
            self.history.push(self.present().started());
        }
        let site = &mut self.sites[loss.site];
        site.rebuild_from(&loss.backup.file)?;
        site.cluster.wait_until_healthy()?;
        let volume = text(&view["disks"][0], "volume");
        site.wait_for_role(is_primary, volume, loss.is_alone)?;
        if loss.moment == Moment::Any {
            let listed = site.listed_points()?;
            let is_listed = |name: &str| listed.iter().any(|it| it["name"] == name);
            site.points.retain(|name, _| is_listed(name));
        }
        if is_primary {
            // A restore loses the later changes of the settings.
            let (found, mut state) = (Hardware::of(&site.view(VM)?), self.present().clone());
            (state.hardware.memory_mib, state.hardware.notes) = (found.memory_mib, found.notes);
            self.history.push(state);
            self.export()?;
        }
        self.check_all_points()
    }

    /// Brings the sites to the moment of a loss.
    fn reach(&mut self, site: usize, moment: Moment) -> anyhow::Result<()> {
        self.catch_up()?;
        // Only a point that is not retained expires at once, and only one that has a predecessor is merged.
        while moment == Moment::Merge
            && !matches!(&self.sites[site].listed_points()?[..], [_, .., it] if it["kind"] == "latest")
        {
            self.catch_up()?;
        }
        self.sites[site].wait_for_merges()?;
        self.sites[site].check_leaks()?;
        self.sites[site].wait_for_definitions(false)?;
        match moment {
            Moment::Idle => Ok(()),
            Moment::Pass => self.hold_pass(),
            Moment::Any => self.enter_pass(),
            Moment::Merge => {
                self.overwrite()?;
                let holds = self.sites[site].cluster.hold(DURING_MERGE)?;
                self.next_point()?;
                let cluster = &self.sites[site].cluster;
                cluster.wait_until_held(DURING_MERGE, holds)?;
                self.check_points()?;
                self.sites[site].wait_for_definitions(true)
            }
        }
    }
}

impl Site {
    /// Waits until a restored site knows its role. Scans `volume` if the backup lacks the VM, or its record was dropped.
    fn wait_for_role(&self, is_primary: bool, volume: &str, is_alone: bool) -> anyhow::Result<()> {
        let role = if is_primary { "primary" } else { "replica" };
        if !self.wait_for_record(role, is_alone)? {
            let scan = format!("cluster recover --scan {volume} --only {VM}");
            self.client().run(&scan)?;
            self.replica().context(Mismatch(format!(
                "the scan made an ordinary VM of the {role}"
            )))?;
            let is_there = self.wait_for_record(role, is_alone)?;
            ensure!(is_there, "the scanned VM has gone again");
        }
        Ok(())
    }

    /// Waits until the VM has this role, and returns false if there is no such VM.
    fn wait_for_record(&self, role: &str, is_alone: bool) -> anyhow::Result<bool> {
        let (client, mut administrator) = (self.client(), Administrator::default());
        let [comparison, answer] = TRANSIENT;
        // A second copy of the guest ends the wait at once.
        let outcome = client.eventually(|| {
            let status = client.query("status")?;
            let view = self.find_vm()?;
            if role == "replica" && view.as_ref().is_some_and(|it| it["state"] == "running") {
                return Ok(None);
            }
            let alerts = Value::from(items(&status, "alerts").to_vec()).to_string();
            let waits = alerts.contains(comparison) || (alerts.contains(answer) && !is_alone);
            ensure!(!waits, "the recovery waits: {alerts}");
            let Some(view) = view else {
                return Ok(Some(false));
            };
            let held = text(&view, "held");
            if held.contains(UNKNOWN_TOKEN) {
                administrator.follow(client, held, VM, Choice::KeepVm)?;
            }
            let replica = self.replica().with_context(|| view.to_string())?;
            let is_known = replica["role"] == role && (is_alone || replica["confirmed"] == true);
            ensure!(is_known, "it is not the {role}: {replica} {held}");
            // A stopped VM raises no alert while it waits for the comparison, which precedes the reading of its role.
            let plan = client.query(&format!("replica delete {VM} --dry-run"))?;
            ensure!(!plan.to_string().contains("has not been read"), "{plan}");
            Ok(Some(true))
        })?;
        match outcome {
            Some(is_there) => Ok(is_there),
            None => bail!(Mismatch(format!(
                "{VM} runs, although the other site has it"
            ))),
        }
    }
}
