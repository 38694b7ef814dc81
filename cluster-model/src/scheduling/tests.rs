//! Tests of the planners together, with every plan carried out through `apply`.

mod admission;
mod hosted_storage;
mod isolation;
mod oracle;
mod rules;
mod starts;
mod uplinks;

use std::collections::BTreeSet;

use crate::ids::{MigrationId, NodeId, VmId};
use crate::migration::queue::{self, Next};
use crate::replicated::command::{Command, ReleaseReason, SchedulingCommand};
use crate::replicated::state::{Desired, GeneralRule, Labels, RuleEffect, VmSpec};
use crate::scheduling::controller::{Optimizer, Scheduler};
use crate::scheduling::fleet::Observed;
use crate::testing::{World, name, spec};

const N1: NodeId = NodeId(1);
const N2: NodeId = NodeId(2);
const N3: NodeId = NodeId(3);

fn rule(effect: RuleEffect, vms: &[VmId]) -> GeneralRule {
    GeneralRule {
        effect,
        soft: false,
        vms: vms.iter().copied().collect(),
        tags: BTreeSet::new(),
        nodes: BTreeSet::new(),
        labels: Labels::new(),
    }
}

fn only_on(vms: &[VmId], nodes: &[NodeId]) -> GeneralRule {
    GeneralRule {
        nodes: nodes.iter().copied().collect(),
        ..rule(RuleEffect::Nodes, vms)
    }
}

fn sized(memory_mib: u64, change: impl FnOnce(&mut VmSpec)) -> VmSpec {
    let mut spec = spec(memory_mib);
    change(&mut spec);
    spec
}

impl World {
    fn set_rule(&mut self, label: &str, rule: GeneralRule) {
        self.done(Command::SetRule {
            name: name(label),
            rule: Some(rule.into()),
        });
    }

    fn label(&mut self, node: NodeId, key: &str, value: &str) {
        let set = Labels::from([(key.into(), value.into())]);
        self.done(Command::Scheduling(SchedulingCommand::SetLabels {
            node,
            set,
            remove: BTreeSet::new(),
        }));
    }

    fn drain(&mut self, nodes: &[NodeId]) {
        self.done(Command::Scheduling(SchedulingCommand::StartDrains {
            nodes: nodes.iter().copied().collect(),
            reason: String::new(),
            with_storage: false,
            deadline: None,
        }));
    }

    fn node_of(&self, vm: VmId) -> Option<NodeId> {
        self.vm(vm).ownership.owner
    }

    fn observed(&self) -> Observed {
        Observed {
            at_ms: self.now_ms,
            ..Observed::default()
        }
    }

    /// Applies one pass of the scheduler, every command of which the log must accept.
    fn schedule(&mut self, observed: &Observed) -> Vec<Command> {
        let due = Scheduler::default().look(&self.state, observed);
        let commands: Vec<Command> = due.into_iter().map(|(_, command)| command).collect();
        for command in &commands {
            self.done(command.clone());
        }
        commands
    }

    /// Plays the nodes: starts and stops VMs, and completes migrations.
    fn act(&mut self) {
        for step in queue::next(&self.state, &Observed::default()) {
            match step {
                Next::Start { migration, .. } => {
                    self.done(self.start_command(migration));
                }
                Next::Abort { reason, .. } => panic!("a planned migration is impossible: {reason}"),
            }
        }
        let active = self
            .state
            .migrations
            .values()
            .filter(|known| known.is_active());
        for migration in active.map(|known| known.id).collect::<Vec<MigrationId>>() {
            self.cutover(migration);
        }
        for vm in self.state.vms.records().map(|it| it.id).collect::<Vec<_>>() {
            match (self.node_of(vm), self.vm(vm).desired) {
                (Some(node), Desired::Stopped) => {
                    self.done(Command::Release {
                        vm,
                        node,
                        expects: self.token(vm),
                        reason: ReleaseReason::Stopped,
                    });
                }
                (Some(_), _) if !self.vm(vm).ownership.activated => self.activate(vm),
                _ => {}
            }
        }
    }

    /// Runs the scheduler and the nodes until nothing happens, with a new leader for each pass.
    fn settle_with(&mut self, mut also: impl FnMut(&mut World)) {
        for _ in 0..100 {
            let before = self.state.applied;
            self.schedule(&self.observed());
            also(self);
            self.act();
            if self.state.applied == before {
                return;
            }
        }
        panic!(
            "the scheduler never rests: {:#?}",
            self.log.iter().rev().take(6).collect::<Vec<_>>()
        );
    }

    fn settle(&mut self) {
        self.settle_with(|_| ());
    }

    /// [`World::settle`] with rule repair.
    fn settle_and_repair(&mut self) {
        self.settle_with(|world| {
            for (_, command) in Optimizer::default().look(&world.state, &world.observed(), 0) {
                world.done(command);
            }
        });
    }

    /// Free memory of 500 MiB on n1 and 300 on n2, and VMs of 250 and 450 MiB on n3, the smaller one older.
    fn tight() -> (World, VmId, VmId) {
        let mut world = World::new(3, 1_000);
        for (label, memory_mib, node) in [
            ("a1", 250, N1),
            ("a2", 250, N1),
            ("b1", 250, N2),
            ("b2", 250, N2),
            ("b3", 200, N2),
        ] {
            world.running(label, memory_mib, node);
        }
        let (small, big) = (
            world.running("small", 250, N3),
            world.running("big", 450, N3),
        );
        (world, small, big)
    }
}
