//! Starts the operations of a migration.

use crate::feature_levels::SAFE_DEFAULTS;
use crate::ids::{MigrationId, Token};
use crate::node::agent::{FlowObservation, MonitorPhase, MonitorView, Side};
use crate::node::flow::{Flow, FlowContext, OpStart, Step, WaitReason};
use crate::replicated::settings::{Settings, Transport};
use crate::replicated::state::{ClusterState, Migration, MigrationOptions, Vm};

/// The polling interval for a destination that is not ready.
const DESTINATION_POLL_NS: u64 = 10_000_000;
/// The rate at which the encryption of one connection saturates a CPU.
const CHANNEL_MBIT_S: u32 = 10_000;
/// A connection has a thread in the monitor and one in QEMU, and the guests keep half of the CPUs.
const CPUS_PER_CHANNEL: u32 = 4;

impl Flow {
    /// Polls the destination until it is ready, the migration ends or the wait times out.
    pub(super) fn poll_destination(&mut self, id: MigrationId, seen: &FlowContext) -> OpStart {
        let running = |monitor: &&MonitorView| monitor.phase == MonitorPhase::Running;
        let Some(migration) = self.state.migrations.get(&id) else {
            self.ops.clear();
            return OpStart::Done;
        };
        if self.proofs.monitor.is_none() {
            // If the monitor has exited or is no longer running, leave the VM to the agent's next decision.
            let Some(monitor) = seen.monitors.iter().find(running) else {
                self.ops.clear();
                return OpStart::Done;
            };
            self.proofs.monitor = Some(monitor.clone());
        }
        self.proofs.waits_since_ns.get_or_insert(seen.now_ns);
        OpStart::Step(Step::AskReady {
            to: migration.to,
            migration: id,
            nonce: self.proofs.monitor.as_ref().map_or(0, |found| found.nonce),
        })
    }

    pub(super) fn send(&mut self, id: MigrationId) -> OpStart {
        let (Some(migration), Some(monitor), Some(ready)) = (
            self.state.migrations.get(&id),
            self.proofs.monitor.as_ref(),
            self.proofs.ready.take(),
        ) else {
            return OpStart::host("the destination is not known");
        };
        let Some(record) = self.vm_record() else {
            return OpStart::host("the VM is not in the cluster state");
        };
        OpStart::Step(Step::Send {
            nonce: monitor.nonce,
            migration: id,
            ready,
            options: options_for_link(&self.state, record, migration),
        })
    }

    pub(super) fn record_claim(&mut self, token: Token) -> OpStart {
        let vm = self.work.vm;
        self.learnt.push(FlowObservation::Claimed(vm, token));
        OpStart::Done
    }
}

pub(super) fn delay_poll() -> OpStart {
    OpStart::Step(Step::Wait {
        ns: DESTINATION_POLL_NS,
        why: WaitReason::Destination,
    })
}

pub(super) fn cancel_send(migration: MigrationId, seen: &FlowContext) -> OpStart {
    let is_source = |monitor: &&MonitorView| {
        let part = monitor.migration.as_ref();
        part.is_some_and(|part| part.id == migration && part.side == Side::Source)
    };
    match seen.monitors.iter().find(is_source) {
        Some(monitor) => OpStart::Step(Step::CancelSend {
            nonce: monitor.nonce,
            migration,
        }),
        None => OpStart::Done,
    }
}

/// Returns the effective options. Unless the request, the setting or the transport fixes the number of connections, it
/// grows to what the links and CPUs of both nodes can use. Of a move between clusters, only the source is known.
fn options_for_link(state: &ClusterState, vm: &Vm, migration: &Migration) -> MigrationOptions {
    let mut options = migration.options.in_force(vm, state);
    let automatic = if state.level >= SAFE_DEFAULTS {
        0
    } else {
        Settings::default().migration_channels
    };
    let is_fixed = migration.options.channels != 0
        || state.settings.migration_channels != automatic
        || options.transport == Some(Transport::Tcp);
    if !is_fixed {
        let usable = [migration.from, migration.to].into_iter().filter_map(|id| {
            let facts = &state.nodes.get(&id)?.facts;
            let for_link = facts.link_mbit_s.div_ceil(CHANNEL_MBIT_S);
            Some(
                for_link
                    .min(facts.cpus / CPUS_PER_CHANNEL)
                    .min(MigrationOptions::CHANNELS_MAX),
            )
        });
        options.channels = options.channels.max(usable.min().unwrap_or(0));
    }
    options
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::NodeId;
    use crate::testing::World;

    #[test]
    fn finalizing_keeps_the_number_of_channels_automatic_or_fixed() {
        for (before, after) in [(2, 0), (3, 3)] {
            let mut world = World::new(1, 1_024);
            world.state.level = SAFE_DEFAULTS - 1;
            world.settings(|it| it.migration_channels = before);
            let settings = Settings {
                migration_channels: 0,
                ..Settings::default()
            };
            world.refused(crate::Command::SetSettings { settings });
            world.done(crate::Command::RaiseLevel { to: SAFE_DEFAULTS });
            assert_eq!(world.state.settings.migration_channels, after);
        }
    }

    #[test]
    fn default_channels_follow_links_and_cpus() {
        let mut world = World::new(2, 1_024);
        let vm = world.running("a", 64, NodeId(1));
        let (id, _) = world.migrate(vm, NodeId(2));
        let mut migration = Migration::clone(&world.state.migrations[&id]);
        let (usual, fast) = (Transport::Compression, (400_000, 128));
        for (slower, transport, setting, requested, expected) in [
            ((0, 64), usual, 0, 0, 2),
            ((25_000, 64), usual, 0, 0, 3),
            ((25_000, 64), Transport::Multichannel, 0, 0, 4),
            ((100_000, 64), usual, 0, 0, 10),
            ((100_000, 16), usual, 0, 0, 4),
            (fast, usual, 0, 0, 16),
            (fast, usual, 2, 0, 2),
            (fast, Transport::Multichannel, 3, 0, 3),
            (fast, usual, 0, 2, 2),
            (fast, Transport::Tcp, 0, 0, 1),
        ] {
            world.state.settings.migration_channels = setting;
            migration.options.transport = Some(transport);
            migration.options.channels = requested;
            for hosts in [[slower, fast], [fast, slower]] {
                for (node, host) in [NodeId(1), NodeId(2)].into_iter().zip(hosts) {
                    let facts = &mut world.state.nodes.get_mut(&node).unwrap().facts;
                    (facts.link_mbit_s, facts.cpus) = host;
                }
                let options = options_for_link(&world.state, world.vm(vm), &migration);
                assert_eq!(options.channels, expected, "{hosts:?}");
            }
        }
    }
}
