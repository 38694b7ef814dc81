//! Determines a row's outcome after its last action.
//!
//! Every outcome requires one monitor, on the owner that the Raft log names, and a guest with all its flushed data.

use std::time::Duration;

use anyhow::{bail, ensure};
use host_util::testing::wait_until;
use proto::admin::{MigrationState, VmState, VmView};

use super::{Guest, RowRun, VM};
use crate::counter::counted;
use crate::cutover::Outcome;

impl RowRun<'_> {
    /// Waits for the cutover or abort, and returns the time since the last action that could delay it.
    pub(super) async fn decided(&self) -> anyhow::Result<Duration> {
        wait_until("the log's decision", async || {
            let view = self.view().await?;
            Ok(
                (view.state() != MigrationState::Active && view.state() != MigrationState::Queued)
                    .then_some(()),
            )
        })
        .await?;
        Ok(self.delay_since.elapsed())
    }

    /// Waits until one monitor runs the VM and the guest makes progress, then classifies the outcome.
    pub(super) async fn outcome(&mut self, allowed: &[Outcome]) -> anyhow::Result<Outcome> {
        // An isolated node keeps its paused copy until it learns of the decision.
        self.heal();
        let decided = self.view().await?;
        let cut_over = decided.state() == MigrationState::CutOver;
        let restarts = allowed.contains(&Outcome::Restarts);
        let guest = self.guest;
        // If a restart is required, wait for the boot: the old copy may still run for a moment.
        let vm = wait_until(&format!("one of {allowed:?}"), async || {
            let vm = self.cluster.vm(VM).await?;
            let again = guest.boots(self.cluster).await? > self.boots;
            let speaks = guest == Guest::Counting || vm.guest.is_some();
            let there = vm.state() == VmState::Running && speaks;
            let settled = again || allowed != [Outcome::Restarts];
            Ok((there && settled).then_some(vm))
        })
        .await?;
        guest.progress(self.cluster).await?;
        match guest {
            Guest::SelfChecking => self.cluster.no_loss(VM)?,
            Guest::Counting => {
                let now = counted(self.cluster, VM).await?.number;
                ensure!(
                    now > self.number,
                    "its disk went back: {now} after {}",
                    self.number
                );
            }
        }
        let vm = self.one_monitor_left(vm).await?;
        let again = guest.boots(self.cluster).await? - self.boots;
        let outcome = match (again, cut_over) {
            (0, true) if vm.node == self.destination => Outcome::Moves,
            (0, false) if vm.node == self.source && vm.token > self.before.token => {
                Outcome::ContinuesRekeyed
            }
            (0, false) if vm.node == self.source => Outcome::Continues,
            (1, _) if restarts && vm.token > self.before.token => Outcome::Restarts,
            _ => bail!(
                "booted {again} times since, {} on {} under t{} (it was t{} on {}); the migration: {} {}",
                vm.state(),
                vm.node,
                vm.token,
                self.before.token,
                self.source,
                decided.state(),
                decided.reason
            ),
        };
        ensure!(
            allowed.contains(&outcome),
            "{outcome:?}, which is none of {allowed:?}; the migration: {} {}",
            decided.state(),
            decided.reason
        );
        Ok(outcome)
    }

    /// Waits until the cluster has exactly one monitor, on the VM's owner.
    async fn one_monitor_left(&self, vm: VmView) -> anyhow::Result<VmView> {
        wait_until(&format!("one monitor, on {}", vm.node), async || {
            let mut found = Vec::new();
            for member in &self.cluster.local.nodes {
                let processes = clusterctl::local::processes_of(&member.folder.join("vms"));
                found.extend(processes.iter().map(|_| member.name.clone()));
            }
            let vm = self.cluster.vm(VM).await?;
            Ok((vm.state() == VmState::Running && found == [vm.node.clone()]).then_some(vm))
        })
        .await
    }
}
