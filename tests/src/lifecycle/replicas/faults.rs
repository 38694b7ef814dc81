//! Faults at either site: killed processes, a cut link, and damaged blocks.

use anyhow::ensure;
use rand::RngExt;

use super::model::{DAMAGE, PAGE_BYTES};
use super::{Run, VM};
use crate::lifecycle::client::{CommandError, text};
use crate::lifecycle::cluster::NFS_VOLUME;
use crate::lifecycle::guest::AREA_BYTES;
use crate::lifecycle::model::Mismatch;
use crate::lifecycle::world::NODES;

/// About the duration of a pass.
pub const PASS_MS: u64 = 800;

impl Run {
    /// Cuts all links between the sites.
    pub fn cut(&self) {
        self.client().note("cut the link");
        let [east, west] = &self.sites;
        east.cut_from(west);
        west.cut_from(east);
    }

    pub fn heal(&self) {
        self.client().note("heal the link");
        self.sites.iter().for_each(|site| site.heal());
    }

    /// Returns at some time during a pass that has data.
    pub fn enter_pass(&mut self) -> anyhow::Result<()> {
        self.write()?;
        if self.one_in(3) {
            self.start()?;
        }
        self.tick()?;
        self.pause(PASS_MS);
        Ok(())
    }

    pub fn cut_briefly(&mut self) -> anyhow::Result<()> {
        self.enter_pass()?;
        self.cut();
        self.write()?;
        self.pause(3_000);
        self.heal();
        Ok(())
    }

    /// Kills a daemon, a broker or a whole node during a pass, and restarts it.
    pub fn kill(&mut self) -> anyhow::Result<()> {
        self.enter_pass()?;
        let victim = self.pick(&["clusterd", "storage-broker", "everything"]);
        let site = self.random.random_range(0..self.sites.len());
        let cluster = &mut self.sites[site].cluster;
        let node = self.random.random_range(0..cluster.local.nodes.len());
        let note = format!("kill {victim} on {}", NODES[node]);
        cluster.client.note(note);
        match victim {
            "everything" => cluster.kill_node(node),
            program => cluster.kill_program(node, program),
        }
        if victim != "storage-broker" {
            cluster.local.kill_clusterd(node);
            cluster.local.start_node(node)?;
        }
        cluster.wait_until_healthy()?;
        if self.present().is_running() {
            self.wait_for_guest()
        } else if site == self.primary {
            // The export may have ended with the victim.
            self.export = None;
            let (client, stop) = (self.client(), format!("vm stop {VM} --force"));
            client.eventually(|| client.attempt(&stop))
        } else {
            Ok(())
        }
    }

    pub fn damage_replica(&mut self) -> anyhow::Result<()> {
        self.damage(self.replica())
    }

    /// Changes a page past the cluster. The replica must follow, because the guest now reads that page.
    pub fn damage_primary(&mut self) -> anyhow::Result<()> {
        self.damage(self.primary)
    }

    /// Overwrites a page of a disk's file. The next point must equal the primary, and the older ones must be intact or marked.
    fn damage(&mut self, at: usize) -> anyhow::Result<()> {
        let disk = self.any_disk();
        let pages = AREA_BYTES / PAGE_BYTES..self.present().disks[disk].len() / PAGE_BYTES;
        let offset = self.random.random_range(pages) * PAGE_BYTES;
        // This allocates the page at both sites.
        self.write_random(disk, offset, PAGE_BYTES)?;
        self.start_or_stop()?;
        self.catch_up()?;

        let keeps_time = self.one_in(2);
        let site = &self.sites[at];
        let view = site.view(VM)?;
        let file = site.cluster.disk_file(&view["disks"][disk])?;
        site.client().note(format!("damage {file} at {offset}"));
        file.overwrite(&DAMAGE, offset as u64, keeps_time)?;
        if at == self.primary {
            let mut state = self.present().clone();
            state.disk_mut(disk)[offset..][..PAGE_BYTES].copy_from_slice(&DAMAGE);
            self.history.push(state);
            for point in self.sites[at].points.values_mut() {
                point.is_exposed = true;
            }
        }
        if self.can_verify {
            // On NFS, a file's times can lead to the repair before the verification does.
            let is_reported = !self.verify()? || text(&view["disks"][disk], "volume") == NFS_VOLUME;
            ensure!(is_reported, Mismatch("the verification missed it".into()));
        }
        self.catch_up()?;
        self.check_all_points()?;
        let is_repaired = !self.can_verify || self.verify()?;
        ensure!(is_repaired, "the verification fails after the repair");
        Ok(())
    }

    /// Runs `replica verify` at either site, and returns whether it found the disks equal.
    fn verify(&mut self) -> anyhow::Result<bool> {
        let site = self.random.random_range(0..self.sites.len());
        let client = self.sites[site].client();
        let Err(error) = client.run(&format!("replica verify {VM}")) else {
            return Ok(true);
        };
        let error = error.downcast::<CommandError>()?;
        let has_mismatch = self.sites[site].replica()?["mismatch_at"].is_string();
        ensure!(has_mismatch, error);
        client.note("it found a mismatch");
        Ok(false)
    }
}
