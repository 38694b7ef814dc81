//! Applies log commands to the replicated state. No other module writes that state.
//!
//! The rules are deterministic and total: they read no clock and never fail or panic. A rejected command changes only
//! the stored replies, so that a repeated request gets the same reply.

mod alerts;
mod audit;
mod certification;
mod cluster;
mod definitions;
pub(crate) mod disk_resize;
mod disk_sizes;
mod drains;
mod exports;
mod failback;
mod failovers;
mod fencing;
mod files;
mod history;
mod hotplug;
mod identity;
mod images;
mod level0;
mod migrations;
mod networks;
mod operations;
mod power_actions;
mod recover;
pub(crate) mod remotes;
mod scheduling;
mod settings;
mod snapshots;
mod specs;
mod storage_migration;
#[cfg(test)]
mod tests;
mod trust;
mod vms;
mod volumes;

use std::sync::Arc;

use crate::FIRST_NODE;
use crate::ids::{LogIndex, Name, NodeId, RequestId, Token, VmId, VolumeId};
use crate::replicated::command::{Command, Envelope};
use crate::replicated::event::{Event, Object, Severity, Why};
use crate::replicated::level::STORED_FACTS;
use crate::replicated::rejection::Rejection;
use crate::replicated::reply::{Outcome, Reply};
use crate::replicated::state::{Answered, ClusterState, Node, REQUESTS_MAX, Vm};
pub(crate) use crate::replicated::text::clip;
use crate::replicated::text::{all_worded, encoding, store_at, text};
use crate::safeguards::{Safeguard, Safeguards};

/// The longest text that a person may give as a reason, bytes.
const REASON_BYTES_MAX: usize = 1_024;

/// What one entry's rules know besides the state: who asks, when, at which index.
pub(crate) struct Entry<'e> {
    pub(crate) index: LogIndex,
    pub(crate) actor: &'e str,
    pub(crate) at_ms: u64,
    pub(crate) safeguards: Safeguards,
    sequence: u32,
}

impl Entry<'_> {
    /// Who asks, as a record keeps it.
    fn maker(&self) -> String {
        clip(self.actor.to_owned(), ACTOR_BYTES_MAX)
    }
}

/// The longest name of an asker that a record keeps, bytes.
const ACTOR_BYTES_MAX: usize = 256;
/// From this token on the cluster warns that the counter nears its end: a sixteenth of it is left.
const TOKENS_WARN_AT: u32 = Token::LIMIT - Token::LIMIT / 16;
/// The longest detail of an event, bytes: it may quote what a monitor or a guest said.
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

    /// [`ClusterState::apply`] under these safeguards: all, but in a mutant.
    pub fn apply_under(
        &mut self,
        index: LogIndex,
        envelope: &Envelope,
        safeguards: Safeguards,
    ) -> Reply {
        let _storing = store_at(self.level);
        let sanitized = match self.level >= STORED_FACTS {
            true => encoding::sanitized(envelope),
            false => None,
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
            at_ms: self.events.back().map_or(0, |event| event.at_ms),
            safeguards: Safeguards::ALL,
            sequence: 0,
        };
        let outcome = self.carry_out(&mut entry, command);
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
            at_ms: envelope.at_ms,
            safeguards,
            sequence: 0,
        };
        let tokens_before = self.token_last;
        let object = match &envelope.asked {
            Some(_) => envelope.command.object(self),
            None => String::new(),
        };
        let reply = match self.carry_out(&mut entry, &envelope.command) {
            Ok(outcome) => Reply::Done { index, outcome },
            Err(rejection) => Reply::Rejected(rejection),
        };
        self.warn_of_the_last_tokens(&mut entry, tokens_before);
        self.record_asked(index, envelope, object, &reply);
        self.remember(envelope, reply.clone());
        reply
    }

    /// Says once that the counter nears its end.
    fn warn_of_the_last_tokens(&mut self, entry: &mut Entry<'_>, before: Token) {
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

    /// The answer to a request that was made before: the same to the same, a refusal to whatever else comes under its id.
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
        let answered = Answered {
            reply,
            actor: clip(envelope.actor.clone(), ACTOR_BYTES_MAX),
            content: content(envelope),
        };
        self.answers.insert(envelope.request.clone(), answered);
        let order = match envelope.asked {
            Some(_) => &mut self.asked_order,
            None => &mut self.answer_order,
        };
        order.push_back(envelope.request.clone());
        while order.len() > REQUESTS_MAX {
            if let Some(oldest) = order.pop_front() {
                self.answers.remove(&oldest);
            }
        }
    }

    fn carry_out(&mut self, entry: &mut Entry<'_>, command: &Command) -> Applied {
        if self.cluster.is_none() && !matches!(command, Command::InitCluster { .. }) {
            return Err(Rejection::NotInitialised);
        }
        if self.level >= crate::replicated::level::LOSSLESS_RECOVERY {
            self.check_sizes_for(command)?;
        }
        self.check_not_locked(command)?;
        match command {
            Command::InitCluster {
                id,
                name,
                broker_uid,
                node_name,
                address,
                level,
            } => {
                let _storing = store_at(*level);
                self.init_cluster(entry, id, name, *broker_uid, node_name, address)?;
                // Of the entry, not of whoever applies it: replicas of several versions agree.
                self.level = *level;
                Ok(Outcome::Node(FIRST_NODE))
            }
            Command::JoinNode {
                token,
                secret_hash,
                name,
                address,
                key,
            } => self.join_node(entry, (token, secret_hash), name, address, *key),
            Command::Voters { voters } => self.voters_changed(entry, voters),
            Command::RemoveNode { node } => self.remove_node(entry, *node),
            Command::RegisterNode {
                node,
                incarnation,
                replaces,
                address,
                facts,
            } => self.register_node(entry, *node, (*incarnation, *replaces), address, facts),
            Command::Absent {
                node,
                incarnation,
                duration_ms,
            } => self.absent(entry, *node, *incarnation, *duration_ms),
            Command::Returned {
                node,
                incarnation,
                absence,
            } => self.returned(*node, *incarnation, *absence),
            Command::NodeLost {
                node,
                incarnation,
                why,
            } => self.node_lost(entry, *node, *incarnation, why),
            Command::StartDrain {
                node,
                reason,
                with_storage,
            } => self.start_drain(entry, *node, reason, *with_storage),
            Command::DrainTrouble {
                node,
                vm,
                reason,
                stuck,
            } => self.drain_trouble(entry, *node, *vm, reason, *stuck),
            Command::EndDrain { node } => self.end_drain(entry, *node),
            Command::Uncordon { node, failback } => self.uncordon(entry, *node, *failback),
            Command::StayAway { node, vm, reason } => self.stay_away(entry, *node, *vm, reason),
            Command::EndFailback { node } => self.end_failback(entry, *node),
            Command::AddVolume {
                name,
                url,
                uuid,
                fence,
                settle_ms,
                size_bytes,
                nodes,
                tls_ca,
            } => {
                let volume = crate::replicated::state::Volume {
                    id: crate::ids::VolumeId(entry.index.0),
                    name: name.clone(),
                    url: url.clone(),
                    uuid: uuid.clone(),
                    fence: *fence,
                    settle_ms: *settle_ms,
                    nodes: nodes.clone(),
                    size_bytes: *size_bytes,
                    tls_ca: tls_ca.clone(),
                    redirected: Default::default(),
                };
                self.add_volume(entry, volume)
            }
            Command::CertifyVolume {
                volume,
                fence,
                settle_ms,
            } => self.certify_volume(entry, *volume, *fence, *settle_ms),
            Command::RemoveVolume { volume } => self.remove_volume(entry, *volume),
            Command::CreateVm {
                name,
                spec,
                disks,
                desired,
            } => self.create_vm(entry, name, (spec, disks), *desired),
            Command::ChangeVm { vm, change } => self.change_vm(entry, *vm, change),
            Command::DefineVm {
                vm,
                expects,
                name,
                spec,
                disks,
            } => self.define_vm(entry, (*vm, *expects), name, (spec, disks)),
            Command::Wish { vm, wish } => self.wish(entry, *vm, *wish),
            Command::SetNetwork { name, network } => {
                self.set_network(entry, name, network.as_ref())
            }
            Command::DeleteVm { vm, keep_disks } => self.delete_vm(entry, *vm, *keep_disks),
            Command::LeaveFile {
                volume,
                path,
                size_bytes,
                token,
                keep,
            } => self.leave_file(entry, *volume, path, (*size_bytes, *token), *keep),
            Command::FileGone {
                volume,
                path,
                token,
            } => self.file_gone(entry, *volume, path, *token),
            Command::SetDesired {
                vm,
                desired,
                forced,
                on,
            } => self.set_desired(entry, *vm, *desired, *forced, *on),
            Command::StopVm { vm, timeout_s } => self.stop_vm(entry, *vm, *timeout_s),
            Command::VolumeMeasured { volume, larger } => {
                self.volume_measured(entry, *volume, larger)
            }
            Command::EndExport { vm, export } => match self.vm(*vm)?.export == Some(*export) {
                true => self.end_export(entry, *vm),
                false => Ok(Outcome::Nothing),
            },
            Command::ExportDisks { vm, ends: true, .. } => self.end_export(entry, *vm),
            Command::ExportDisks { vm, on, .. } => self.export_disks(entry, *vm, *on),
            Command::StartVm {
                vm,
                node,
                expects,
                why,
            } => self.start_vm(entry, *vm, *node, *expects, why),
            Command::DisksMade { vm, token } => self.disks_made(*vm, *token),
            Command::Activated { vm, node, token } => self.activated(entry, *vm, *node, *token),
            Command::Rebooted {
                vm,
                node,
                token,
                reboots,
            } => self.rebooted(entry, *vm, *node, *token, *reboots),
            Command::Release {
                vm,
                node,
                expects,
                reason,
            } => self.release(entry, *vm, *node, *expects, reason),
            Command::Rekey {
                vm,
                node,
                expects,
                above,
                settle,
                reason,
            } => self.rekey(entry, *vm, *node, (*expects, *above), *settle, reason),
            Command::QueueMigration {
                vm,
                to,
                options,
                cause,
                why,
            } => self.queue_migration(entry, *vm, *to, options, cause, why),
            Command::StartMigration {
                migration,
                expects,
                ticket,
            } => self.start_migration(entry, *migration, *expects, ticket),
            Command::RenewMigrationToken { migration, burnt } => {
                self.renew_migration_token(entry, *migration, *burnt)
            }
            Command::Cutover {
                migration,
                expects,
                claimed,
                post_copy,
            } => self.cutover(entry, *migration, (*expects, *claimed), *post_copy),
            Command::EndPostCopy { migration, lost } => {
                self.end_post_copy(entry, *migration, lost.as_deref())
            }
            Command::LeaveCopies { migration } => self.leave_copies(entry, *migration),
            Command::AbortMigration { migration, reason } => {
                self.abort_migration(entry, *migration, reason)
            }
            Command::LimitMigration {
                migration,
                bandwidth_max_bytes_s,
            } => self.limit_migration(entry, *migration, *bandwidth_max_bytes_s),
            Command::ReportMigration { migration, summary } => {
                self.report_migration(*migration, summary)
            }
            Command::SetSettings { settings } => self.set_settings(entry, settings),
            Command::LongerLeasesEnded { since } => self.longer_leases_ended(*since),
            Command::SetRule { name, rule } => self.set_rule(entry, name, rule.as_ref()),
            Command::FoundTrust {
                authority,
                first_node_key,
            } => self.found_trust(entry, authority, *first_node_key),
            Command::CreateJoinToken {
                id,
                node,
                role,
                secret_hash,
                expires_at_ms,
            } => {
                let token = crate::access::JoinToken {
                    node: node.clone(),
                    role: *role,
                    secret_hash: *secret_hash,
                    expires_at_ms: *expires_at_ms,
                    made_by: entry.maker(),
                    used_by: None,
                };
                self.create_join_token(entry, id, token)
            }
            Command::RevokeJoinToken { id } => self.revoke_join_token(entry, id),
            Command::CreateAccessToken {
                id,
                user,
                role,
                tags,
                secret_hash,
                expires_at_ms,
            } => {
                let token = crate::access::AccessToken {
                    user: user.clone(),
                    role: *role,
                    tags: tags.clone(),
                    secret_hash: *secret_hash,
                    expires_at_ms: *expires_at_ms,
                    made_by: entry.maker(),
                    made_at_ms: entry.at_ms,
                };
                self.create_access_token(entry, id, token)
            }
            Command::RevokeAccessToken { id } => self.revoke_access_token(entry, id),
            Command::RotateAuthority {
                expects,
                roots,
                issuing,
            } => self.rotate_authority(entry, *expects, roots, issuing),
            Command::RetireRoot { fingerprint } => self.retire_root(entry, fingerprint),
            Command::TrustCluster { name, cluster } => self.trust_cluster(entry, name, cluster),
            Command::DistrustCluster { name } => self.distrust_cluster(entry, name),
            Command::RaiseLevel { to } => self.raise_level(entry, *to),
            Command::Recover {
                gone,
                heir,
                leaves_out,
                says,
            } => self.recover(entry, gone, heir.as_ref(), *leaves_out, says),
            Command::HostOff {
                node,
                incarnation,
                says,
            } => self.host_off(entry, *node, *incarnation, says),
            Command::Snapshot { vm, change } => self.change_snapshots(entry, *vm, change),
            Command::GrowDisk {
                vm,
                disk,
                size_bytes,
            } => self.grow_disk(entry, *vm, *disk, *size_bytes),
            Command::DisksGrown {
                vm,
                token,
                sizes,
                told,
            } => self.disks_grown(*vm, *token, sizes, *told),
            Command::Hotplug { vm, token, step } => self.hotplug(entry, (*vm, *token), step),
            Command::SwitchDisks { migration, expects } => {
                self.switch_disks(entry, *migration, *expects)
            }
            Command::Image { name, change } => self.change_image(entry, name, change),
            Command::Operation(command) => self.apply_operation(entry, command),
            Command::Scheduling(command) => self.apply_scheduling(entry, command),
            Command::Remote(command) => self.apply_remote(entry, command),
            Command::GiveUp { vm, expects, why } => self.give_up(entry, *vm, *expects, why),
            Command::Redirect {
                volume,
                node,
                through,
                ticket,
                why,
            } => self.redirect(entry, (*volume, *node), *through, ticket, why),
            Command::SetAlert { kind, says } => self.set_alert(entry, kind, says.as_deref()),
            Command::Note {
                objects,
                severity,
                kind,
                detail,
                why,
            } => {
                self.note(
                    entry,
                    *severity,
                    objects.clone(),
                    kind,
                    detail.clone(),
                    Some(why.clone()),
                );
                Ok(Outcome::Nothing)
            }
        }
    }

    /// Records an event of this entry.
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
        }));
        entry.sequence += 1;
        self.trim_events();
    }

    /// Takes the next token from the one counter.
    pub(crate) fn take_token(&mut self) -> Result<Token, Rejection> {
        let token = self.token_last.next().ok_or(Rejection::TokensUsedUp)?;
        self.token_last = token;
        Ok(token)
    }

    /// Whether `count` more tokens can be granted: asked before an entry changes anything, so that an
    /// entry that needs several is all or nothing.
    pub(crate) fn tokens_left(&self, count: usize) -> Result<(), Rejection> {
        if self.token_last.0 as usize + count < Token::LIMIT as usize {
            Ok(())
        } else {
            Err(Rejection::TokensUsedUp)
        }
    }

    pub(crate) fn node(&self, node: NodeId) -> Result<&Node, Rejection> {
        self.nodes.get(&node).ok_or_else(|| Rejection::Unknown {
            kind: "node".into(),
            what: node.to_string(),
        })
    }

    pub(crate) fn node_mut(&mut self, node: NodeId) -> Result<&mut Node, Rejection> {
        self.nodes.get_mut(&node).ok_or_else(|| Rejection::Unknown {
            kind: "node".into(),
            what: node.to_string(),
        })
    }

    pub(crate) fn vm(&self, vm: VmId) -> Result<&Vm, Rejection> {
        self.vms.get(&vm).ok_or_else(|| Rejection::Unknown {
            kind: "vm".into(),
            what: vm.to_string(),
        })
    }

    pub(crate) fn vm_mut(&mut self, vm: VmId) -> Result<&mut Vm, Rejection> {
        self.vms.get_mut(&vm).ok_or_else(|| Rejection::Unknown {
            kind: "vm".into(),
            what: vm.to_string(),
        })
    }

    /// What people call a node, or its number once it is gone.
    pub fn node_label(&self, node: NodeId) -> String {
        if node == NodeId::REMOTE {
            return text!(AnotherCluster).to_owned();
        }
        self.nodes
            .get(&node)
            .map_or_else(|| node.to_string(), |node| node.name.to_string())
    }

    /// What people call a volume, or its number once it is gone.
    pub fn volume_label(&self, volume: VolumeId) -> String {
        self.volumes
            .get(&volume)
            .map_or_else(|| volume.to_string(), |volume| volume.name.to_string())
    }

    /// What people call a machine, or its number once it is gone.
    pub fn vm_label(&self, vm: VmId) -> String {
        self.vms
            .get(&vm)
            .map_or_else(|| vm.to_string(), |vm| vm.name.to_string())
    }
}

pub(crate) fn name_taken(kind: &str, name: &Name) -> Rejection {
    Rejection::NameTaken {
        kind: kind.to_owned(),
        name: name.clone(),
    }
}
