//! Slows down a controller whose proposals the log keeps rejecting, and reports them.
//!
//! One rejection is normal: the state has changed since the plan was made. Repeated ones mean that a planner and `apply`
//! disagree. Without a pause, each rejection would add a log entry and wake the planner again.

use std::collections::BTreeMap;

use crate::replicated::command::Command;
use crate::replicated::event::{Object, Severity, Why};
use crate::replicated::rejection::Rejection;
use crate::replicated::state::{ClusterState, MigrationCause};

/// The pause after the first rejection. It doubles up to about four minutes.
const PAUSE_MS: u64 = 250;
const DOUBLINGS_MAX: u32 = 10;
/// The rejection that is reported.
const REPORTED_AT: u32 = 3;
/// Rejections are forgotten this long after their pause has ended.
const FORGET_MS: u64 = 60_000;

/// The proposals that were rejected lately, by controller and object.
#[derive(Clone, Debug, Default)]
pub struct Backoff {
    rejected: BTreeMap<(&'static str, String), (u32, u64)>,
}

impl Backoff {
    /// Whether a controller may propose this command now. `steady_ms` is from a monotonic clock.
    pub fn allows(
        &self,
        state: &ClusterState,
        controller: &'static str,
        command: &Command,
        steady_ms: u64,
    ) -> bool {
        self.rejected.is_empty()
            || (self.rejected.get(&(controller, command.object(state))))
                .is_none_or(|(_, until_ms)| steady_ms >= *until_ms)
    }

    /// Records the log's answer. Returns a command that reports a repeated rejection, to be proposed once.
    pub fn answered(
        &mut self,
        state: &ClusterState,
        (controller, command): (&'static str, &Command),
        rejection: Option<&Rejection>,
        steady_ms: u64,
    ) -> Option<Command> {
        self.rejected
            .retain(|_, (_, until_ms)| steady_ms < *until_ms + FORGET_MS);
        let key = (controller, command.object(state));
        let Some(rejection) = rejection else {
            // A note about an object does not show that its controller makes progress.
            if !matches!(command, Command::Note { .. }) {
                self.rejected.remove(&key);
            }
            return None;
        };
        let object = key.1.clone();
        let (count, until_ms) = self.rejected.entry(key).or_default();
        *until_ms = steady_ms + (PAUSE_MS << (*count).min(DOUBLINGS_MAX));
        *count += 1;
        if *count != REPORTED_AT {
            return None;
        }
        let reason = rejection.in_words(state);
        Some(match *command {
            Command::QueueMigration {
                vm,
                cause: MigrationCause::Drain(node),
                ..
            } => Command::DrainTrouble {
                node,
                vm,
                reason,
                stuck: true,
            },
            Command::QueueMigration {
                vm,
                cause: MigrationCause::Failback(node),
                ..
            } => Command::StayAway { node, vm, reason },
            _ => Command::Note {
                objects: vec![subject(state, command)],
                severity: Severity::Error,
                kind: "controller.rejected".into(),
                detail: format!(
                    "the log keeps rejecting what the {controller} controller proposes for {}: {reason}",
                    if object.is_empty() {
                        "the cluster"
                    } else {
                        &object
                    }
                ),
                why: Why::rule("a rejected proposal is retried with growing pauses"),
            },
        })
    }
}

fn subject(state: &ClusterState, command: &Command) -> Object {
    match command {
        Command::StartVm { vm, .. }
        | Command::QueueMigration { vm, .. }
        | Command::GiveUp { vm, .. } => Object::Vm(*vm),
        Command::StartMigration { migration, .. } => state
            .migrations
            .get(migration)
            .map_or(Object::Cluster, |known| Object::Vm(known.vm)),
        Command::EndDrain { node } | Command::EndFailback { node } => Object::Node(*node),
        _ => Object::Cluster,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::NodeId;
    use crate::testing::World;

    #[test]
    fn repeated_rejection_backs_off() {
        let mut world = World::new(2, 1_024);
        let vm = world.running("a", 64, NodeId(1));
        let command = World::queue_command(vm, NodeId(2), MigrationCause::Balance);
        let (state, rejection) = (&world.state, Rejection::Saving { vm });
        let (mut backoff, mut proposals, mut reports) = (Backoff::default(), 0, Vec::new());
        for now_ms in (0..3_600_000).step_by(10) {
            if backoff.allows(state, "balance", &command, now_ms) {
                proposals += 1;
                reports.extend(backoff.answered(
                    state,
                    ("balance", &command),
                    Some(&rejection),
                    now_ms,
                ));
            }
        }
        assert!(proposals < 30, "{proposals} in an hour");
        assert!(
            matches!(&reports[..], [Command::Note { objects, .. }] if objects[..] == [Object::Vm(vm)])
        );
        assert!(backoff.allows(state, "failover", &command, 3_600_000));
        backoff.answered(state, ("balance", &command), None, 3_600_000);
        assert!(backoff.allows(state, "balance", &command, 3_600_000));
    }
}
