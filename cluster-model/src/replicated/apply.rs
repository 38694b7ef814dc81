//! Applies log commands to the replicated state. No other module writes that state.
//!
//! The rules are deterministic and total: they read no clock and never fail or panic. A rejected command changes only
//! the stored replies, so that a repeated request gets the same reply.

mod accounts;
mod addresses;
mod alerts;
mod audit;
mod backing;
mod certification;
mod cluster;
mod cluster_shutdown;
mod cutover;
mod definitions;
pub(crate) mod disk_resize;
mod disk_sizes;
mod dispatch;
mod drains;
mod exports;
mod failback;
mod failovers;
mod fencing;
mod files;
mod history;
mod host_shutdown;
mod hot_add;
mod hotplug;
mod identity;
mod images;
mod level0;
mod live_devices;
mod losses;
mod luns;
mod mail;
mod migrations;
mod networks;
mod node_names;
mod operations;
pub(crate) mod ownership;
mod port_security;
mod power_actions;
mod preconditions;
mod preparation;
mod quotas;
mod recover;
pub(crate) mod remotes;
mod replacement;
mod replicas;
mod rule_members;
mod safe_defaults;
mod scheduling;
mod settings;
mod sign_in;
mod snapshots;
mod specs;
mod stale_records;
mod storage_migration;
mod team_shares;
mod teams;
#[cfg(test)]
mod tests;
mod token_creators;
mod trash;
mod trust;
mod vms;
mod volume_addresses;
mod volume_changes;
mod volume_servers;
mod volumes;

use std::sync::Arc;

use crate::feature_levels::STORED_FACTS;
use crate::ids::{LogIndex, Name, NodeId, RequestId, Token, VmId};
use crate::replicated::command::{Command, Envelope};
use crate::replicated::event::{Event, Object, Severity, Why};
use crate::replicated::rejection::Rejection;
use crate::replicated::reply::{Outcome, Reply};
use crate::replicated::state::{ClusterState, Node, REQUESTS_MAX, StoredReply, Vm};
use crate::safeguards::{Safeguard, Safeguards};
pub(crate) use crate::text::clip;
use crate::text::{all_worded, encoding, store_at, text};

/// The longest reason that a user may give.
const REASON_BYTES_MAX: usize = 1_024;

/// The context of the log entry being applied.
pub(crate) struct Entry<'e> {
    pub(crate) index: LogIndex,
    pub(crate) actor: &'e str,
    /// The ID of the access token that a user's request came with.
    access_token: Option<&'e str>,
    pub(crate) at_ms: u64,
    pub(crate) safeguards: Safeguards,
    sequence: u32,
}

impl Entry<'_> {
    /// Returns the actor, truncated for storage.
    fn recorded_actor(&self) -> String {
        clip(self.actor.to_owned(), ACTOR_BYTES_MAX)
    }
}

const ACTOR_BYTES_MAX: usize = 256;
/// The cluster warns when only a sixteenth of the fencing tokens is left.
const TOKENS_WARN_AT: u32 = Token::LIMIT - Token::LIMIT / 16;
/// Bounds an event's detail, which may quote a monitor or guest.
pub(crate) const DETAIL_BYTES_MAX: usize = 2_048;

fn content(envelope: &Envelope) -> u64 {
    envelope.asked.as_ref().map_or(0, |asked| asked.content)
}

pub(crate) type Applied = Result<Outcome, Rejection>;

impl ClusterState {
    /// Applies the entry at `index` and answers it.
    pub fn apply(&mut self, index: LogIndex, envelope: &Envelope) -> Reply {
        self.apply_under(index, envelope, Safeguards::ALL)
    }

    /// Like [`ClusterState::apply`], but lets mutation tests disable safeguards.
    pub fn apply_under(
        &mut self,
        index: LogIndex,
        envelope: &Envelope,
        safeguards: Safeguards,
    ) -> Reply {
        let _storing = store_at(self.level);
        let sanitized = if self.level >= STORED_FACTS {
            encoding::sanitized(envelope)
        } else {
            None
        };
        let reply = self.apply_entry(index, sanitized.as_ref().unwrap_or(envelope), safeguards);
        self.vms.reindex();
        self.worded_reply(reply)
    }

    fn worded_reply(&self, reply: Reply) -> Reply {
        match reply {
            Reply::Rejected(_) if self.level >= STORED_FACTS => all_worded(reply),
            Reply::Rejected(_) | Reply::Done { .. } => reply,
        }
    }

    /// Applies a command to a copy of the state, to find out what it would do.
    pub(crate) fn suppose(&mut self, command: &Command) -> Result<Outcome, Rejection> {
        self.applied = LogIndex(self.applied.0 + 1);
        let mut entry = Entry {
            index: self.applied,
            actor: "simulation",
            access_token: None,
            at_ms: self.events.back().map_or(0, |event| event.at_ms),
            safeguards: Safeguards::ALL,
            sequence: 0,
        };
        let outcome = self.dispatch(&mut entry, command);
        self.vms.reindex();
        outcome
    }

    fn apply_entry(
        &mut self,
        index: LogIndex,
        envelope: &Envelope,
        safeguards: Safeguards,
    ) -> Reply {
        self.applied = index;
        if let Some(reply) = self.apply_level0(index, envelope) {
            return reply;
        }
        if safeguards.hold(Safeguard::RequestsOnce)
            && let Some(answer) =
                self.answer_to(&envelope.request, &envelope.actor, content(envelope))
        {
            return answer;
        }
        let mut entry = Entry {
            index,
            actor: &envelope.actor,
            access_token: envelope.asked.as_ref().map(|it| it.token.as_str()),
            at_ms: envelope.at_ms,
            safeguards,
            sequence: 0,
        };
        let tokens_before = self.token_last;
        let draft = self.draft_record(index, envelope);
        let checked = self.check_update(envelope);
        let reply = match checked.and_then(|()| self.dispatch(&mut entry, &envelope.command)) {
            Ok(outcome) => {
                self.forget_overridden_stops(&envelope.command);
                Reply::Done { index, outcome }
            }
            Err(rejection) => Reply::Rejected(rejection),
        };
        self.warn_of_token_exhaustion(&mut entry, tokens_before);
        if let Some(draft) = draft {
            self.store_record(draft, &envelope.command, &reply);
        }
        self.remember(envelope, reply.clone());
        reply
    }

    /// Warns once, when the counter crosses the threshold.
    fn warn_of_token_exhaustion(&mut self, entry: &mut Entry<'_>, before: Token) {
        if before.0 < TOKENS_WARN_AT && self.token_last.0 >= TOKENS_WARN_AT {
            let left = Token::LIMIT - self.token_last.0;
            self.note(
                entry,
                Severity::Warn,
                vec![Object::Cluster],
                "cluster.tokens-low",
                text!(TokensLow, left),
                None,
            );
        }
    }

    /// Returns the stored reply to a repeated request, or a rejection if a different request reuses its ID.
    pub fn answer_to(&self, request: &RequestId, actor: &str, content: u64) -> Option<Reply> {
        let known = self.answers.get(request)?;
        let same = known.actor == clip(actor.to_owned(), ACTOR_BYTES_MAX);
        Some(if same && known.content == content {
            self.worded_reply(known.reply.clone())
        } else {
            Reply::Rejected(Rejection::RequestTaken {
                request: request.clone(),
            })
        })
    }

    fn remember(&mut self, envelope: &Envelope, reply: Reply) {
        let answered = StoredReply {
            reply,
            actor: clip(envelope.actor.clone(), ACTOR_BYTES_MAX),
            content: content(envelope),
        };
        self.answers.insert(envelope.request.clone(), answered);
        let dropped = if envelope.asked.is_some() && self.asked_order.len() >= REQUESTS_MAX {
            let replies = self.asked_order.iter().map(|id| self.answers.get(id));
            let actors = replies.map(|reply| reply.map_or("", |it| it.actor.as_str()));
            self.record_to_drop(actors, REQUESTS_MAX)
        } else {
            0
        };
        let order = match envelope.asked {
            Some(_) => &mut self.asked_order,
            None => &mut self.answer_order,
        };
        order.push_back(envelope.request.clone());
        while order.len() > REQUESTS_MAX {
            if let Some(oldest) = order.remove(dropped) {
                self.answers.remove(&oldest);
            }
        }
    }

    pub(crate) fn note(
        &mut self,
        entry: &mut Entry<'_>,
        severity: Severity,
        objects: Vec<Object>,
        kind: &str,
        detail: String,
        why: Option<Why>,
    ) {
        self.events.push_back(Arc::new(Event {
            index: entry.index,
            sequence: entry.sequence,
            at_ms: entry.at_ms,
            actor: entry.actor.to_owned(),
            severity,
            objects,
            kind: kind.to_owned(),
            detail: clip(detail, DETAIL_BYTES_MAX),
            why: why.filter(|_| entry.safeguards.hold(Safeguard::EventsSayWhy)),
            least_role: None,
        }));
        entry.sequence += 1;
        self.trim_events();
    }

    /// Takes the next fencing token from the cluster-wide counter.
    pub(crate) fn take_token(&mut self) -> Result<Token, Rejection> {
        let token = self.token_last.next().ok_or(Rejection::TokensUsedUp)?;
        self.token_last = token;
        Ok(token)
    }

    /// Checks that `count` tokens remain. An entry that needs several calls this first, so that it is atomic.
    pub(crate) fn tokens_left(&self, count: usize) -> Result<(), Rejection> {
        if self.token_last.0 as usize + count < Token::LIMIT as usize {
            Ok(())
        } else {
            Err(Rejection::TokensUsedUp)
        }
    }

    pub(crate) fn node_mut(&mut self, node: NodeId) -> Result<&mut Node, Rejection> {
        self.nodes.get_mut(&node).ok_or_else(|| Rejection::Unknown {
            kind: "node".into(),
            what: node.to_string(),
        })
    }

    pub(crate) fn vm_mut(&mut self, vm: VmId) -> Result<&mut Vm, Rejection> {
        self.vms.get_mut(&vm).ok_or_else(|| Rejection::Unknown {
            kind: "vm".into(),
            what: vm.to_string(),
        })
    }
}

pub(crate) fn name_taken(kind: &str, name: &Name) -> Rejection {
    Rejection::NameTaken {
        kind: kind.to_owned(),
        name: name.clone(),
    }
}
