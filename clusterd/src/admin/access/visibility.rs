//! Removes other VMs from cluster-wide replies to a token that is limited to tags.

use std::collections::BTreeSet;

use cluster_model::ClusterState;
use proto::admin::{BalancePlan, ClusterStatusReply, DrainStatus, NodeView};

use crate::admin::principal::Principal;

/// The names of the VMs that a caller may not see.
pub(in crate::admin) struct Hidden<'s>(BTreeSet<&'s str>);

impl<'s> Hidden<'s> {
    pub(in crate::admin) fn from(principal: &Principal, state: &'s ClusterState) -> Hidden<'s> {
        let vms = principal
            .narrowed_to()
            .into_iter()
            .flat_map(|_| state.vms.values());
        Hidden(
            vms.filter(|vm| !principal.sees(vm))
                .map(|vm| vm.name.as_str())
                .collect(),
        )
    }

    fn appears_in(&self, text: &str) -> bool {
        let mut words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '-');
        words.any(|word| self.0.contains(word))
    }

    fn redact(&self, text: &mut String) {
        if self.appears_in(text) {
            *text = "the reason concerns VMs that this token cannot access".into();
        }
    }

    pub(in crate::admin) fn filter_status(&self, status: &mut ClusterStatusReply) {
        status.alerts.retain(|alert| !self.appears_in(&alert.text));
        self.redact(&mut status.tolerates_why_not);
    }

    pub(in crate::admin) fn filter_node(&self, mut node: NodeView) -> NodeView {
        node.serves.retain(|vm| !self.appears_in(vm));
        self.redact(&mut node.note);
        node
    }

    pub(in crate::admin) fn filter_drain(&self, status: &mut DrainStatus) {
        for vms in [
            &mut status.waiting,
            &mut status.stranded,
            &mut status.returning,
        ] {
            vms.retain(|vm| !self.appears_in(vm));
        }
        status
            .moving
            .retain(|migration| !self.appears_in(&migration.vm));
        status.stuck.retain(|stuck| !self.appears_in(&stuck.vm));
        status
            .stuck
            .iter_mut()
            .for_each(|stuck| self.redact(&mut stuck.why));
        status.waits.retain(|wait| !self.appears_in(&wait.subject));
        for wait in &mut status.waits {
            self.redact(&mut wait.why);
        }
        self.redact(&mut status.power_off);
    }

    pub(in crate::admin) fn filter_balance(&self, plan: &mut BalancePlan) {
        for moves in [&mut plan.moves, &mut plan.left_alone] {
            moves.retain(|planned| !self.appears_in(&planned.vm));
            moves
                .iter_mut()
                .for_each(|planned| self.redact(&mut planned.why));
        }
        self.redact(&mut plan.verdict);
    }
}
