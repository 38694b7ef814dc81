//! An administrator changes placement rules, fault domains and the balancer's settings during a run.

use std::collections::BTreeSet;

use cluster_model::{BalanceLevel, Command, GeneralRule, RuleEffect, SchedulingCommand, Settings};
use rand::RngExt;

use crate::world::{World, name, node_id};

const EFFECTS: [RuleEffect; 4] = [
    RuleEffect::Affinity,
    RuleEffect::AntiAffinity,
    RuleEffect::DomainAntiAffinity,
    RuleEffect::Nodes,
];

impl World {
    /// Makes one random change. Rules may contradict each other, as those stored by older releases can.
    pub(crate) fn change_rules(&mut self) {
        let rule_name = name(&format!("rule-{}", self.rng.random_range(0..2)));
        let node = node_id(self.rng.random_range(0..self.hosts.len()));
        let command = match self.rng.random_range(0..8) {
            0 => Command::SetRule {
                name: rule_name,
                rule: None,
            },
            1 => Command::Scheduling(SchedulingCommand::SetLabels {
                node,
                set: [(
                    "fault-domain".into(),
                    format!("rack-{}", self.rng.random_range(0..3)),
                )]
                .into(),
                remove: BTreeSet::new(),
            }),
            2 => Command::SetSettings {
                settings: Settings {
                    balance_auto: true,
                    balance_level: BalanceLevel::High,
                    balance_hold_s: 2,
                    balance_interval_s: 4,
                    balance_cooldown_s: 3,
                    ..self.truth.state.settings.clone()
                },
            },
            _ => Command::SetRule {
                name: rule_name,
                rule: Some(self.any_rule().into()),
            },
        };
        self.ask_for(command);
    }

    fn any_rule(&mut self) -> GeneralRule {
        let (state, rng) = (&self.truth.state, &mut self.rng);
        let effect = EFFECTS[rng.random_range(0..EFFECTS.len())];
        let nodes = state.nodes.keys().copied();
        GeneralRule {
            effect,
            soft: rng.random_ratio(1, 4),
            nodes: nodes
                .filter(|_| effect == RuleEffect::Nodes && rng.random_ratio(2, 3))
                .collect(),
            vms: state
                .vms
                .records()
                .map(|vm| vm.id)
                .filter(|_| rng.random_ratio(2, 3))
                .collect(),
            tags: BTreeSet::new(),
            labels: Default::default(),
        }
    }

    /// Removes the rules and stops the balancer, so that every VM can run and every migration ends.
    pub(crate) fn clear_rules(&mut self) {
        let state = self.truth.state.clone();
        for name in state.rules.keys().cloned() {
            self.ask_for(Command::SetRule { name, rule: None });
        }
        if state.settings.balance_auto {
            self.ask_for(Command::SetSettings {
                settings: Settings {
                    balance_auto: false,
                    ..state.settings
                },
            });
        }
    }
}
