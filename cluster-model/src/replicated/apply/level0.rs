//! Replays log entries that were written before format levels existed (level 0).
//!
//! Each node starts from its own snapshot, so replay must give exactly the state that the old release computed.
//! Most rules are unchanged; this module lists the exceptions. The cluster moves to level 1 when the first upgraded
//! node registers, and accepts no other command until then.

mod spec;

use std::sync::Arc;

use super::{Applied, Entry, name_taken};
use crate::feature_levels::FIRST;
use crate::ids::{LogIndex, NodeId, VmId};
use crate::replicated::command::{Command, Envelope, ReleaseReason};
use crate::replicated::event::{Event, counted};
use crate::replicated::reply::{Outcome, Reply};
use crate::replicated::settings::Settings;
use crate::replicated::state::{Absence, ClusterState, REQUESTS_MAX};
use crate::safeguards::Safeguards;

/// Phrases in stored rejections: the current wording, and the wording at level 0.
const REWORDED: [(&str, &str); 4] = [
    (
        "does (clusterctl volume list), or move its disks along: --with-storage",
        "does: clusterctl volume list",
    ),
    ("vm delete, image delete", "vm delete"),
    (
        "its host is off, then: clusterctl node confirm-off (for this machine alone: clusterctl vm start)",
        "it is off, then: clusterctl vm start",
    ),
    ("1 to 64, or 0: as the link allows", "1 to 64"),
];

/// The default limit on concurrent migrations into and out of a node.
const MIGRATIONS_MAX: u32 = 2;

impl ClusterState {
    /// Applies the entry if it belongs to level 0. Returns `None` if the current rules apply.
    pub(super) fn apply_level0(&mut self, index: LogIndex, envelope: &Envelope) -> Option<Reply> {
        let command = &envelope.command;
        let creates =
            self.cluster.is_none() && matches!(command, Command::InitCluster { level: 0, .. });
        if !creates && !self.is_level0() {
            return None;
        }
        if command.ends_level0() {
            self.level = FIRST;
            self.answer_order.clear();
            return None;
        }
        // No client waits for these replies, so only the request IDs are kept, to skip duplicates.
        if self.answer_order.contains(&envelope.request) {
            let outcome = Outcome::Nothing;
            return Some(Reply::Done { index, outcome });
        }
        self.answer_order.push_back(envelope.request.clone());
        if self.answer_order.len() > REQUESTS_MAX {
            self.answer_order.pop_front();
        }
        let mut entry = Entry {
            index,
            actor: &envelope.actor,
            access_token: None,
            at_ms: envelope.at_ms,
            safeguards: Safeguards::ALL,
            sequence: 0,
        };
        let (tokens_before, draft) = (self.token_last, self.draft_record(index, envelope));
        let reply = match self.dispatch_level0(&mut entry, command) {
            Ok(outcome) => Reply::Done { index, outcome },
            Err(rejection) => Reply::Rejected(rejection),
        };
        self.warn_of_token_exhaustion(&mut entry, tokens_before);
        if let Some(draft) = draft {
            self.store_record(draft, command, &reply);
        }
        if let Some(record) = self.trust.audit.back_mut() {
            reword(&mut Arc::make_mut(record).refused);
        }
        Some(reply)
    }

    /// Handles the rules that depend on the state before the command.
    fn dispatch_level0(&mut self, entry: &mut Entry<'_>, command: &Command) -> Applied {
        match command {
            Command::AddVolume { name, .. } if self.volume_named(name).is_some() => {
                Err(name_taken("volume", name))
            }
            Command::SetSettings { settings } => self.set_settings_level0(entry, settings),
            // The API server deleted the disk files itself, and the entry does not record whether it kept them.
            Command::DeleteVm { vm, .. } => {
                let name = self.vm_label(*vm);
                let outcome = self.dispatch(entry, command)?;
                self.leftovers.clear();
                self.edit_events(entry, "vm.deleted", |event| event.detail.clone_from(&name));
                Ok(outcome)
            }
            Command::Release {
                vm,
                reason: ReleaseReason::Stopped,
                ..
            } => {
                let known = self.vm(*vm)?;
                let undrained = known.stop_forced && known.ownership.activated;
                let outcome = self.dispatch(entry, command)?;
                self.vm_mut(*vm)?.ownership.settle |= undrained;
                Ok(outcome)
            }
            Command::Uncordon { node, .. }
            | Command::RemoveNode { node }
            | Command::StartVm { node, .. } => self.keep_homes(entry, command, *node),
            _ => {
                let outcome = self.dispatch(entry, command)?;
                self.amend_level0(entry, command);
                Ok(outcome)
            }
        }
    }

    /// Removes the effects that later levels added to an accepted command.
    fn amend_level0(&mut self, entry: &Entry<'_>, command: &Command) {
        match command {
            Command::InitCluster { .. } => {
                self.voters.clear();
                self.settings.migrations_in_max = MIGRATIONS_MAX;
                self.settings.migrations_out_max = MIGRATIONS_MAX;
            }
            Command::RegisterNode { node, .. } => self.set_absence(*node, None),
            Command::Absent {
                node, duration_ms, ..
            } => self.set_absence(*node, Some(*duration_ms)),
            Command::NodeLost { .. } => {
                let reasons = self.vms.values_mut().filter_map(|vm| vm.held.as_mut());
                reasons.for_each(reword);
                self.edit_events(entry, "vm.held", |event| reword(&mut event.detail));
            }
            Command::DrainTrouble { .. } => {
                for drain in self.drains.values_mut() {
                    drain.counted.clear();
                }
            }
            Command::EndDrain { node } => {
                let moved = self.drains.get(node).map_or(0, |it| it.machines.len());
                let detail = format!(
                    "{} is drained and safe to power off; {} left it",
                    self.node_label(*node),
                    counted(moved, "machine")
                );
                self.edit_events(entry, "drain.done", |it| it.detail.clone_from(&detail));
            }
            Command::CreateAccessToken { .. } => {
                for token in self.trust.access_tokens.values_mut() {
                    token.made_at_ms = 0;
                }
            }
            _ => {}
        }
    }

    fn set_settings_level0(&mut self, entry: &mut Entry<'_>, settings: &Settings) -> Applied {
        spec::check_migration_limits(settings)?;
        let outcome = self.set_settings(entry, settings)?;
        self.lost_ms_since = LogIndex(0);
        self.edit_events(entry, "settings.changed", |event| {
            event.detail = "settings changed".into();
            event.why = None;
        });
        Ok(outcome)
    }

    /// Carries out a command that must not clear `node` as the home of any VM.
    fn keep_homes(&mut self, entry: &mut Entry<'_>, command: &Command, node: NodeId) -> Applied {
        let at_home = self.vms.records().filter(|vm| vm.home == Some(node));
        let at_home: Vec<VmId> = at_home.map(|vm| vm.id).collect();
        let outcome = self.dispatch(entry, command)?;
        for vm in at_home {
            self.vm_mut(vm)?.home = Some(node);
        }
        Ok(outcome)
    }

    fn set_absence(&mut self, node: NodeId, duration_ms: Option<u32>) {
        if let Some(node) = self.nodes.get_mut(&node) {
            let since = LogIndex(0);
            node.absence = duration_ms.map(|duration_ms| Absence { since, duration_ms });
        }
    }

    /// Edits the events of one kind that this entry recorded.
    fn edit_events(&mut self, entry: &Entry<'_>, kind: &str, edit: impl Fn(&mut Event)) {
        let newest = self.events.iter_mut().rev();
        let own = newest.take_while(|event| event.index == entry.index);
        for event in own.filter(|event| event.kind == kind) {
            edit(Arc::make_mut(event));
        }
    }
}

fn reword(text: &mut String) {
    for (current, old) in REWORDED {
        *text = text.replace(current, old);
    }
}
