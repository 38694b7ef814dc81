//! Causes passes, and compares the recovery points of both sites with the history.

use anyhow::{Context, bail, ensure};
use rand::seq::{IteratorRandom, SliceRandom};
use serde_json::Value;

use super::model::{State, states_of};
use super::{Run, VM};
use crate::lifecycle::client::{items, text};
use crate::lifecycle::model::Mismatch;
use crate::pair::NAMES;

/// A step of the clocks, which is longer than the interval between passes.
const TICK_S: i64 = 31;
/// The older points that each site keeps.
const KEEP: usize = 3;
/// Holds the receiver after it has written the first part of a pass.
const DURING_PASS: &str = "replica.after_write";

/// A point that has been compared.
pub struct Point {
    /// Its first entry in the output of `replica show`.
    entry: Value,
    /// The point holds one of these states, which differ only in their hardware.
    pub states: Vec<State>,
    /// Whether the primary's disks were damaged under it. At a replica, only a mark excuses damage.
    pub is_exposed: bool,
}

impl Point {
    pub fn new(entry: &Value, states: Vec<State>) -> Point {
        Point {
            entry: entry.clone(),
            states,
            is_exposed: false,
        }
    }

    /// `listed` is its present entry.
    pub fn may_be_damaged(&self, listed: &Value) -> bool {
        self.is_exposed || listed["suspect"] == true
    }

    /// Whether the retention explains why this point is not among the `listed` ones.
    fn has_expired(&self, listed: &[Value]) -> bool {
        let is_later = |it: &&Value| text(it, "at") >= text(&self.entry, "at");
        let mut later = listed.iter().filter(is_later);
        match text(&self.entry, "kind") {
            "latest" => later.any(is_received),
            "retained" => later.filter(|it| it["kind"] == "retained").count() >= KEEP,
            _ => false,
        }
    }
}

fn is_received(point: &Value) -> bool {
    matches!(text(point, "kind"), "latest" | "retained")
}

impl Run {
    /// Replicates the VM. The primary's site first makes a cluster backup, in which the VM runs and has no replica.
    pub fn create_replica(&mut self) -> anyhow::Result<()> {
        self.start()?;
        self.first = self.primary;
        self.sites[self.first].save_state()?;
        let mut targets = self.volumes.clone();
        targets.shuffle(&mut self.random);
        let mapping = self.volumes.iter().zip(targets);
        let mapping: Vec<String> = mapping.map(|(from, to)| format!("{from}={to}")).collect();
        self.client().run(&format!(
            "replica create {VM} --to-cluster {} --every 30s --map-volume {}",
            NAMES[self.replica()],
            mapping.join(",")
        ))?;
        self.catch_up()?;
        let retain = format!("replica set {VM} --keep {KEEP} --keep-every 2m");
        for site in &self.sites {
            site.client().run(&retain)?;
        }
        Ok(())
    }

    /// Makes a pass due, without waiting for it.
    pub fn tick(&mut self) -> anyhow::Result<()> {
        for cluster in self.sites.iter_mut().map(|it| &mut it.cluster) {
            cluster.shift_clocks(cluster.clock_shift_s + TICK_S)?;
        }
        Ok(())
    }

    /// Makes a pass due, waits until both sites know a point of a later time, and returns its name.
    pub fn next_point(&mut self) -> anyhow::Result<String> {
        self.tick()?;
        let (sender, receiver) = (&self.sites[self.primary], &self.sites[self.replica()]);
        let now_s = (host_util::clock::realtime_ns() / 1_000_000_000) as i64;
        let after_s = now_s + sender.cluster.clock_shift_s - TICK_S / 2;
        // Times in RFC 3339 sort as text.
        let after = proto::instant::utc(after_s as u64 * 1_000);
        let is_new = |at: &Value| at.as_str() >= Some(after.as_str());
        self.client().eventually(|| {
            let sent = sender.replica()?;
            let problem = text(&sent, "problem");
            let doubter = if problem.contains(" refused: ") {
                receiver
            } else {
                sender
            };
            doubter.accept_doubted_disks(problem)?;
            ensure!(is_new(&sent["newest_point_at"]), "no new point: {sent}");
            let received = receiver.replica()?;
            let mut points = items(&received, "points").iter();
            let point = points.rfind(|it| is_received(it) && is_new(&it["at"]));
            let point = point.with_context(|| format!("no new point: {received}"))?;
            Ok(text(point, "name").to_owned())
        })
    }

    /// Waits for a point that has every write and change, and forgets the earlier history.
    pub fn catch_up(&mut self) -> anyhow::Result<()> {
        self.note_guest_writes(self.primary)?;
        let mut found = Vec::new();
        // A pass that was under way may have taken its snapshot before the last write.
        for _ in 0..2 {
            let (name, replica) = (self.next_point()?, self.replica());
            found = self.sites[replica].read_point(&name)?.unwrap_or_default();
            if let Some(moment) = self.present().moment_of(&found, false) {
                self.check_points()?;
                if let Some(point) = self.sites[replica].points.get_mut(&name) {
                    point.states = vec![moment];
                }
                self.history.drain(..self.history.len() - 1);
                return Ok(());
            }
        }
        let compared = self
            .present()
            .compare(&self.present().padded(&found), false);
        compared
            .map(drop)
            .context("the newest point differs from the primary")
    }

    /// Overwrites the disks, and holds the next pass when the replica's files are no longer those of any point.
    ///
    /// The replica must have caught up, so that no other pass is held instead.
    pub fn hold_pass(&mut self) -> anyhow::Result<()> {
        self.overwrite()?;
        self.start_or_stop()?;
        let replica = self.replica();
        let holds = self.sites[replica].cluster.hold(DURING_PASS)?;
        self.tick()?;
        let cluster = &self.sites[replica].cluster;
        cluster.wait_until_held(DURING_PASS, holds)
    }

    /// Ends the holds at both sites.
    pub fn release(&self) -> anyhow::Result<()> {
        self.sites.iter().try_for_each(|it| it.cluster.arm(""))
    }

    /// Compares the new points of both sites, and sometimes an older one.
    pub fn check_points(&mut self) -> anyhow::Result<()> {
        let rereads = self.one_in(4);
        for site in 0..self.sites.len() {
            let known = self.sites[site].points.keys();
            let older = known.choose(&mut self.random).filter(|_| rereads).cloned();
            self.check_site(site, &|name| older.as_deref() == Some(name))?;
        }
        Ok(())
    }

    pub fn check_all_points(&mut self) -> anyhow::Result<()> {
        (0..self.sites.len()).try_for_each(|site| self.check_site(site, &|_| true))
    }

    /// Checks that a site has lost no point, that its new ones show states of the history, and that the chosen older
    /// ones are unchanged.
    fn check_site(&mut self, at: usize, rereads: &dyn Fn(&str) -> bool) -> anyhow::Result<()> {
        let (site, label) = (&mut self.sites[at], NAMES[at]);
        let listed = site.listed_points()?;
        let is_listed = |name: &str| listed.iter().any(|it| it["name"] == name);
        for (name, point) in &site.points {
            if !is_listed(name) && !point.has_expired(&listed) {
                let left = Value::from(listed.clone());
                bail!(Mismatch(format!("{label} has lost {name}, and has {left}")));
            }
        }
        site.points.retain(|name, _| is_listed(name));
        // A restore makes no promise about the contents of an unverified point.
        for entry in listed.iter().filter(|it| it["kind"] != "unverified") {
            let name = text(entry, "name");
            if site.points.contains_key(name) && !rereads(name) {
                continue;
            }
            let Some(found) = site.read_point(name)? else {
                continue;
            };
            self.comparisons += 1;
            if let Some(point) = site.points.get(name) {
                let (state, may_be_damaged) = (&point.states[0], point.may_be_damaged(entry));
                let mut states = point.states.iter();
                if states.all(|it| it.moment_of(&found, may_be_damaged).is_none()) {
                    let compared = state.compare(&state.padded(&found), may_be_damaged);
                    compared.with_context(|| format!("{name} at {label} has changed"))?;
                }
                continue;
            }
            let states = states_of(&found, &self.history, entry["suspect"] == true);
            if states.is_empty() {
                let why = format!("{name} at {label} shows no state that the primary has had");
                bail!(Mismatch(why));
            }
            site.points.insert(name.into(), Point::new(entry, states));
        }
        Ok(())
    }
}
