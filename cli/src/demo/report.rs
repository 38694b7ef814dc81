//! The demo's results, as JSON and as a summary table.

use proto::admin::{DrainState, MigrationView, VmView};
use serde::Serialize;

use crate::output;

#[derive(Debug, Default, Serialize)]
pub struct Report {
    pub migrations: Vec<Migration>,
    pub detour: Option<Redirect>,
    pub drain: Option<Drain>,
    pub balancing: Option<Balancing>,
    pub quorum_loss: Option<QuorumLoss>,
    pub failover: Option<Failover>,
    pub tenures: Vec<Ownership>,
    pub evidence: Evidence,
    pub ok: bool,
}

/// The basis of the `verified` fields.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Evidence {
    /// The guests check their memory and their disks.
    #[default]
    OwnChecks,
    /// The guest only showed signs of life.
    SignsOfLife,
}

/// The migration that the load balancer chose.
#[derive(Debug, Serialize)]
pub struct Balancing {
    pub vm: String,
    pub from: String,
    pub to: String,
    pub after_ms: u64,
    pub verified: bool,
}

/// One live migration.
#[derive(Debug, Serialize)]
pub struct Migration {
    pub id: String,
    pub vm: String,
    pub from: String,
    pub to: String,
    pub total_ms: f64,
    pub blackout_ms: f64,
    /// The downtime that the source predicted when it stopped copying.
    pub predicted_ms: f64,
    pub transport: String,
    /// The parts of the downtime, in order, in ms.
    #[serde(serialize_with = "as_object")]
    pub parts: Vec<(String, f64)>,
    pub cutover_index: u64,
    pub token_before: u32,
    pub token_after: u32,
    pub sent_bytes: u64,
    pub verified: bool,
}

/// Writes pairs as an object, in their order.
fn as_object<S: serde::Serializer>(
    parts: &[(String, f64)],
    serializer: S,
) -> Result<S::Ok, S::Error> {
    serializer.collect_map(parts.iter().map(|(name, ms)| (name, ms)))
}

/// A node that reached the storage server through another for a while.
#[derive(Debug, Serialize)]
pub struct Redirect {
    pub node: String,
    pub through: String,
    /// The time from cutting the link to the redirection.
    pub found_ms: u64,
    pub longest_gap_ms: f64,
    pub verified: bool,
}

#[derive(Debug, Serialize)]
pub struct Drain {
    pub node: String,
    pub state: String,
    pub moved: u32,
    pub total_ms: u64,
    pub longest_blackout_ms: f64,
}

/// A period in which the cluster had no quorum.
#[derive(Debug, Serialize)]
pub struct QuorumLoss {
    /// The nodes whose daemons were killed.
    pub nodes: Vec<String>,
    pub duration_ms: u64,
    pub machines: Vec<Survivor>,
}

/// A VM that ran during the loss of quorum.
#[derive(Debug, Serialize)]
pub struct Survivor {
    pub vm: String,
    pub node: String,
    /// The number of blocks that the guest flushed after its node's lease had expired.
    pub flushed: u64,
    /// The number of times that the guest was paused because it had no lease.
    pub pauses: u32,
    pub verified: bool,
}

#[derive(Debug, Serialize)]
pub struct Failover {
    pub node: String,
    pub detected_ms: u64,
    pub running_ms: u64,
    pub machines: Vec<Restarted>,
}

#[derive(Debug, Serialize)]
pub struct Restarted {
    pub vm: String,
    pub to: String,
    /// The highest block number that a self-checking guest had flushed.
    pub promised: Option<u64>,
    /// The highest block number that the guest found after its restart.
    pub found: Option<u64>,
    pub verified: bool,
}

/// A period in which one node wrote a VM's disks under one fencing token.
#[derive(Debug, Serialize)]
pub struct Ownership {
    pub vm: String,
    pub disks: Vec<String>,
    pub token: u32,
    pub node: String,
    pub how: String,
}

impl Migration {
    pub fn of(view: &MigrationView, verified: bool) -> Migration {
        Migration {
            id: view.id.clone(),
            vm: view.vm.clone(),
            from: view.from.clone(),
            to: view.to.clone(),
            total_ms: view.total_us as f64 / 1e3,
            blackout_ms: view.blackout_us as f64 / 1e3,
            predicted_ms: view.predicted_blackout_us as f64 / 1e3,
            transport: view.transport().to_string(),
            parts: view
                .parts
                .iter()
                .map(|part| (part.name.clone(), part.us as f64 / 1e3))
                .collect(),
            cutover_index: view.cutover_index,
            token_before: view.token_before,
            token_after: view.token_after,
            sent_bytes: view.sent_bytes,
            verified,
        }
    }
}

impl Ownership {
    pub fn of(vm: &VmView, how: &str) -> Ownership {
        Ownership {
            vm: vm.name.clone(),
            disks: vm
                .disks
                .iter()
                .map(|disk| format!("{}:{}", disk.volume, disk.path))
                .collect(),
            token: vm.token,
            node: vm.node.clone(),
            how: how.to_owned(),
        }
    }
}

impl Report {
    /// Sets `ok` if every step was verified and the drain completed.
    pub fn conclude(&mut self) {
        let migrated = !self.migrations.is_empty()
            && self.migrations.iter().all(|migration| migration.verified);
        let drained = self
            .drain
            .as_ref()
            .is_some_and(|drain| drain.state == DrainState::Drained.word());
        let restarted = self.failover.as_ref().is_some_and(|failover| {
            !failover.machines.is_empty()
                && failover.machines.iter().all(|machine| machine.verified)
        });
        let went_on = self.detour.as_ref().is_none_or(|detour| detour.verified);
        let balanced = self
            .balancing
            .as_ref()
            .is_none_or(|balancing| balancing.verified);
        let survived = (self.quorum_loss.iter())
            .flat_map(|loss| &loss.machines)
            .all(|machine| machine.verified);
        self.ok = migrated && went_on && drained && balanced && survived && restarted;
    }

    pub(crate) fn summary_text(&self) -> String {
        let mut lines = vec![String::new(), "Summary".to_owned()];
        let rows = self
            .migrations
            .iter()
            .map(|m| {
                let parts: Vec<String> = m
                    .parts
                    .iter()
                    .map(|(name, ms)| format!("{name} {ms:.1}"))
                    .collect();
                vec![
                    m.vm.clone(),
                    format!("{} → {}", m.from, m.to),
                    format!("{:.0} ms", m.total_ms),
                    m.transport.clone(),
                    format!("{:.1} ms ({:.1})", m.blackout_ms, m.predicted_ms),
                    parts.join(" + "),
                    format!("#{}", m.cutover_index),
                    format!("t{} → t{}", m.token_before, m.token_after),
                    if m.verified {
                        "✔".into()
                    } else {
                        "✘".into()
                    },
                ]
            })
            .collect();
        lines.push(output::table_string(
            &[
                "MIGRATION",
                "MOVE",
                "TOTAL",
                "TRANSPORT",
                "DOWNTIME (PREDICTED)",
                "= PARTS (ms)",
                "CUTOVER",
                "TOKEN",
                "GUEST",
            ],
            rows,
        ));
        lines.push(String::new());
        let rows = self
            .tenures
            .iter()
            .map(|t| {
                vec![
                    t.vm.clone(),
                    format!("t{}", t.token),
                    t.node.clone(),
                    t.disks.join(" "),
                    t.how.clone(),
                ]
            })
            .collect();
        lines.push(output::table_string(
            &["VM", "TOKEN", "NODE", "DISKS", "REASON"],
            rows,
        ));
        lines.push(String::new());
        if let Some(detour) = &self.detour {
            lines.push(format!(
                "redirect  {} reached its storage through {}: detected after {}, longest guest pause {:.0} ms",
                detour.node,
                detour.through,
                output::millis(detour.found_ms),
                detour.longest_gap_ms
            ));
        }
        if let Some(drain) = &self.drain {
            lines.push(format!(
                "drain     {} {}: {} in {}, longest downtime {:.1} ms",
                drain.node,
                drain.state,
                output::counted(drain.moved as u64, "VM"),
                output::millis(drain.total_ms),
                drain.longest_blackout_ms
            ));
        }
        if let Some(moved) = &self.balancing {
            lines.push(format!(
                "balance   {} moved from {} to {} after {}",
                moved.vm,
                moved.from,
                moved.to,
                output::millis(moved.after_ms)
            ));
        }
        if let Some(loss) = &self.quorum_loss {
            let unaffected = loss.machines.iter().filter(|machine| machine.verified);
            lines.push(format!(
                "quorum    lost for {}: {} of {} ran without a pause",
                output::millis(loss.duration_ms),
                unaffected.count(),
                output::counted(loss.machines.len() as u64, "VM")
            ));
        }
        if let Some(failover) = &self.failover {
            lines.push(format!(
                "failover  {} lost: detected after {}, {} running elsewhere after {}",
                failover.node,
                output::millis(failover.detected_ms),
                output::counted(failover.machines.len() as u64, "VM"),
                output::millis(failover.running_ms)
            ));
        }
        lines.push(self.verdict().to_owned());
        lines.join("\n")
    }

    /// The main figures and the verdict.
    pub(crate) fn brief_text(&self) -> String {
        let downtimes = self.migrations.iter().map(|it| it.blackout_ms);
        let mut figures = format!(
            "{}, with at most {:.0} ms of downtime",
            output::counted(self.migrations.len() as u64, "timed migration"),
            downtimes.fold(0.0, f64::max)
        );
        if let Some(failover) = &self.failover {
            figures += &format!("; a failover in {}", output::millis(failover.running_ms));
        }
        format!(
            "\n{figures}. For every measurement, add --verbose.\n{}",
            self.verdict()
        )
    }

    fn verdict(&self) -> &'static str {
        match (self.ok, self.evidence) {
            (true, Evidence::OwnChecks) => {
                "✔ every guest's own checks passed: no byte of memory or disk was lost"
            }
            (true, Evidence::SignsOfLife) => {
                "✔ the guest was alive after every step; to verify memory and disks too, run the demo without --guest"
            }
            (false, _) => "✘ a check failed or a step did not finish; see above",
        }
    }
}
