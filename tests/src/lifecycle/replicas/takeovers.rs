//! Actions that make a VM of a point: a test, a switch, a failover, and the replica's deletion.

use anyhow::{Context, ensure};
use serde_json::Value;

use super::model::{State, states_of};
use super::points::Point;
use super::{Run, VM};
use crate::lifecycle::client::{items, text};
use crate::lifecycle::export::Export;
use crate::lifecycle::model::Mismatch;

/// A point of the replica.
struct Chosen {
    name: String,
    /// The option that selects it, which is empty for the newest.
    option: String,
    states: Vec<State>,
    may_be_damaged: bool,
}

impl Run {
    /// Lets the replica catch up. In half of the cases, its files are then half-written.
    fn prepare_replica(&mut self) -> anyhow::Result<()> {
        self.catch_up()?;
        if self.one_in(2) {
            self.hold_pass()?;
        }
        Ok(())
    }

    /// The replica's newest point, or any.
    fn choose_point(&mut self, is_newest: bool) -> anyhow::Result<Chosen> {
        let mut listed = self.sites[self.replica()].listed_points()?;
        listed.retain(|it| it["kind"] != "unverified");
        let mut entry = listed.last().context("the replica has no point")?.clone();
        let mut option = String::new();
        if !is_newest {
            entry = self.pick(&listed);
            option = format!(" --point {}", text(&entry, "name"));
        }
        let name = text(&entry, "name");
        // A pass that was under way at a tick is followed by another one at once.
        if !self.sites[self.replica()].points.contains_key(name) {
            self.check_points()?;
        }
        let point = self.sites[self.replica()].points.get(name);
        let point = point.with_context(|| format!("{name} has not been compared"))?;
        Ok(Chosen {
            name: name.into(),
            option,
            states: point.states.clone(),
            may_be_damaged: point.may_be_damaged(&entry),
        })
    }

    /// Runs `replica test` or `replica failover` on any point. Then stops, exports and compares the VM that runs.
    /// Returns its history, because a pass may have taken its snapshot while the guest ran.
    fn boot_point(&mut self, verb: &str, vm: &str) -> anyhow::Result<(Export, Vec<State>)> {
        self.check_points()?;
        let is_newest = self.one_in(2);
        let point = self.choose_point(is_newest)?;
        let (site, name) = (&self.sites[self.replica()], &point.name);
        let line = format!("replica {verb} {VM}{}", point.option);
        let plan = site.client().run(&line)?;
        let used = &plan["vms"][0]["point"];
        ensure!(
            used["name"] == *name,
            "it has used {used} instead of {name}"
        );
        let started: Vec<State> = point.states.iter().map(State::started).collect();
        site.wait_for_guest(vm, &started)?;
        site.client().run(&format!("vm stop {vm} --force"))?;
        if vm == VM {
            // After a recovery, the export would wait for the other site.
            self.release()?;
            self.heal();
        }
        let opened = site.open(vm, &started, point.may_be_damaged);
        self.comparisons += 1;
        let (export, moment) = opened.with_context(|| format!("the {verb} of {name}"))?;
        let running = State {
            guest_writes_min: started[0].guest_writes_min,
            ..moment.clone()
        };
        Ok((export, vec![running, moment]))
    }

    pub fn test(&mut self) -> anyhow::Result<()> {
        self.prepare_replica()?;
        self.boot_point("test", &format!("{VM}-test"))?.0.close()?;
        self.release()?;
        let client = self.sites[self.replica()].client();
        client.run("replica test --end").map(drop)
    }

    /// Switches with writes that no point has yet.
    pub fn switch(&mut self) -> anyhow::Result<()> {
        self.catch_up()?;
        self.write()?;
        self.start_or_stop()?;
        self.client().run(&format!("replica switch {VM}"))?;
        let former = self.primary;
        self.primary = self.replica();
        self.note_guest_writes(former)?;
        if self.present().is_running() {
            self.wait_for_guest()?;
        }
        self.export().map(drop)
    }

    pub fn fail_over(&mut self) -> anyhow::Result<()> {
        self.prepare_replica()?;
        self.cut();
        self.take_over()
    }

    /// Fails over while the link is cut, and heals it. The former primary must stop, and keep its own writes.
    pub fn take_over(&mut self) -> anyhow::Result<()> {
        self.write()?;
        self.start_or_stop()?;
        let (former, own) = (self.primary, self.present().clone());
        let (export, history) = self.boot_point("failover", VM)?;
        (self.primary, self.export, self.history) = (self.replica(), Some(export), history);
        // A failover withdraws the consent, which the next one needs.
        let consent = format!("replica set {VM} --allow-stop");
        self.client().run(&consent)?;

        let site = &mut self.sites[former];
        let is_kept = |it: &&Value| {
            it["kind"] == "unreplicated" && !site.points.contains_key(text(it, "name"))
        };
        let kept = site.client().eventually(|| {
            let view = site.replica()?;
            let kept = items(&view, "points").iter().find(is_kept);
            kept.cloned()
                .with_context(|| format!("its own disks are not kept: {view}"))
        })?;
        let (name, view) = (text(&kept, "name"), site.view(VM)?);
        ensure!(view["state"] == "stopped", "both sites run {VM}: {view}");
        let found = site.read_point(name)?.unwrap_or_default();
        let states = states_of(&found, &[own], false);
        let why = format!("{name} lacks the former primary's writes");
        ensure!(!states.is_empty(), Mismatch(why));
        site.points.insert(name.into(), Point::new(&kept, states));
        self.catch_up()?;
        self.delete_extra_points()
    }

    /// Compares all points, and deletes those that no retention removes.
    pub fn delete_extra_points(&mut self) -> anyhow::Result<()> {
        self.check_all_points()?;
        for site in &mut self.sites {
            site.delete_points(|kind| matches!(kind, "unreplicated" | "unverified"))?;
        }
        Ok(())
    }

    /// Ends the replication during a pass, which must leave a VM with the newest point's disks. Then replicates again.
    pub fn delete_replica(&mut self) -> anyhow::Result<()> {
        self.catch_up()?;
        self.hold_pass()?;
        let (newest, delete) = (self.choose_point(true)?, format!("replica delete {VM}"));
        let site = &self.sites[self.replica()];
        site.client().run(&delete)?;
        self.release()?;
        let view = site.find_vm()?;
        let view = view.ok_or_else(|| Mismatch("the replica's copy was deleted".into()))?;
        for name in site.points.keys() {
            let is_kept = items(&view, "snapshots")
                .iter()
                .any(|it| it["name"] == *name);
            ensure!(is_kept, Mismatch(format!("{name} is no snapshot: {view}")));
        }
        let (export, _) = site.open(VM, &newest.states, newest.may_be_damaged)?;
        export.close()?;
        site.client().run(&format!("vm delete {VM} --purge"))?;
        site.check_leaks()?;
        self.comparisons += 1;

        self.delete_own_points()?;
        self.client().run(&delete)?;
        for site in &mut self.sites {
            site.points.clear();
            // The later ones have a VM or a replica that no longer exists.
            site.backups.truncate(1);
        }
        self.create_replica()
    }
}
