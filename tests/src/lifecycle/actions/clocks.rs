//! Actions that depend on the time: clock steps and backup schedules.

use std::collections::BTreeSet;
use std::fs;
use std::time::SystemTime;

use anyhow::{Context, bail, ensure};

use crate::lifecycle::client::text;
use crate::lifecycle::model::{Mismatch, Target, Vm};
use crate::lifecycle::world::{SHARED_VOLUME, World};

const HOUR_S: i64 = 3_600;
/// Less than the day by which certificates are backdated.
const SHIFTS_H: [i64; 6] = [-20, -5, -1, 1, 5, 20];
const TARGET: Target = Target::Volume(SHARED_VOLUME);

/// An hourly schedule for one VM.
struct Schedule {
    name: String,
    vm: String,
    /// The shift of the clocks at its definition.
    base_shift_s: i64,
    /// The names of the backups that it has reported.
    backups: BTreeSet<String>,
}

impl World {
    /// Steps the clocks twice, runs an action after each step, and corrects them.
    pub fn step_clock(&mut self) -> anyhow::Result<()> {
        let actions: [fn(&mut World) -> anyhow::Result<()>; 7] = [
            World::back_up,
            World::back_up,
            World::restore,
            World::snapshot,
            World::migrate,
            World::move_storage,
            World::move_between_clusters,
        ];
        // A pairing token expires after an hour.
        self.pair()?;
        for _ in 0..2 {
            let shift_h = self.pick(&SHIFTS_H);
            self.cluster.shift_clocks(shift_h * HOUR_S)?;
            self.pick(&actions)(self)?;
            self.check_step()?;
        }
        self.cluster.shift_clocks(0)
    }

    /// Drives an hourly schedule with the clocks, forwards and back. Each run must leave its backup.
    pub fn schedule(&mut self) -> anyhow::Result<()> {
        let vm = self.any_vm()?;
        self.write_to(&vm)?;
        // Just after a full hour, only the steps below make a backup due.
        let base_shift_s = 60 - SystemTime::UNIX_EPOCH.elapsed()?.as_secs() as i64 % HOUR_S;
        self.cluster.shift_clocks(base_shift_s)?;
        let name = self.unique_name("hourly");
        self.cluster.client.run(&format!(
            "backup schedule set {name} --vm {vm} --to-volume {SHARED_VOLUME} --every 1h --keep-last 2"
        ))?;
        let mut schedule = Schedule {
            name,
            vm,
            base_shift_s,
            backups: BTreeSet::new(),
        };
        for hour in [5, 6, 2] {
            self.run_schedule_at(&mut schedule, hour)?;
            self.check_retention(&schedule)?;
        }
        if self.one_in(2) {
            self.replace_scheduled_vm(&mut schedule)?;
        } else {
            self.obstruct_pruning(&mut schedule)?;
        }
        self.check_retention(&schedule)?;
        self.cluster
            .client
            .run(&format!("backup schedule remove {}", schedule.name))?;
        self.cluster.shift_clocks(0)
    }

    fn run_schedule_at(&mut self, schedule: &mut Schedule, hour: i64) -> anyhow::Result<()> {
        self.write_to(&schedule.vm)?;
        self.cluster
            .shift_clocks(schedule.base_shift_s + hour * HOUR_S)?;
        self.await_scheduled_backup(schedule)
    }

    fn await_scheduled_backup(&mut self, schedule: &mut Schedule) -> anyhow::Result<()> {
        let actor = format!("schedule/{}", schedule.name);
        let operation = self.cluster.client.eventually(|| {
            let mut operations = self.operations()?;
            operations.retain(|it| {
                it["actor"] == actor && !schedule.backups.contains(text(it, "backup"))
            });
            let ended = operations
                .iter()
                .find(|it| !matches!(text(it, "state"), "queued" | "running"));
            ended
                .cloned()
                .with_context(|| format!("{actor} makes no backup: {operations:?}"))
        })?;
        ensure!(
            operation["state"] == "succeeded",
            "a scheduled backup failed: {operation}"
        );
        let (name, summary) = (text(&operation, "backup"), text(&operation, "summary"));
        self.cluster.client.note(summary);
        if !self
            .backup_folder(TARGET, &schedule.vm)
            .join(format!("{name}.json"))
            .exists()
        {
            bail!(Mismatch(format!(
                "a scheduled backup succeeded and is gone: {summary}"
            )));
        }
        schedule.backups.insert(name.into());
        self.record_backup(&schedule.vm, TARGET, name.into())
            .map(drop)
    }

    /// Checks that the schedule has pruned only its own backups, and that the others of them are intact.
    fn check_retention(&mut self, schedule: &Schedule) -> anyhow::Result<()> {
        let left = self.listed_backups(&schedule.vm, TARGET)?;
        for index in (0..self.model.backups.len()).rev() {
            let backup = &self.model.backups[index];
            if backup.vm != schedule.vm || backup.target != TARGET {
                continue;
            }
            match (
                schedule.backups.contains(&backup.name),
                left.contains(&backup.name),
            ) {
                (true, true) => self.compare_backup(index)?,
                (true, false) => drop(self.model.backups.remove(index)),
                (false, true) => {}
                (false, false) => bail!(Mismatch(format!("the schedule deleted {}", backup.name))),
            }
        }
        Ok(())
    }

    /// Replaces the VM by its newest backup. The schedule must back up the new VM.
    fn replace_scheduled_vm(&mut self, schedule: &mut Schedule) -> anyhow::Result<()> {
        let backup = self
            .model
            .backups
            .last()
            .context("there is no backup")?
            .clone();
        self.delete_vm(&schedule.vm)?;
        self.wait_for_alert(&format!("cannot back up {}", schedule.vm))?;
        let restore = format!(
            "vm restore {} --from-volume {SHARED_VOLUME} --no-start",
            backup.name
        );
        self.cluster.client.run(&restore)?;
        let mut vm = Vm::new(backup.contents, backup.volumes);
        vm.devices = backup.devices;
        self.model.vms.insert(backup.vm, vm);
        self.await_scheduled_backup(schedule)?;
        self.clear_alerts()
    }

    /// Adds a damaged manifest. That must raise an alert, whose advice must end it.
    fn obstruct_pruning(&mut self, schedule: &mut Schedule) -> anyhow::Result<()> {
        let manifest = format!("{}-20200101000000000.json", schedule.vm);
        self.cluster
            .client
            .note(format!("write the damaged manifest {manifest}"));
        fs::write(self.backup_folder(TARGET, &schedule.vm).join(manifest), "{")?;
        self.run_schedule_at(schedule, 3)?;
        self.wait_for_alert("cannot remove the expired backups")?;
        self.clear_alerts()
    }
}
