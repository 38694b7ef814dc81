//! Applies live migration commands. The start reserves a token; then the first cutover or abort in the log wins.

use super::{Applied, Entry, REASON_BYTES_MAX, clip};
use crate::ids::{MigrationId, NodeId, Token, VmId};
use crate::migration::summary::MigrationSummary;
use crate::replicated::event::{Object, Severity, Why};
use crate::replicated::level::TRANSPORTS;
use crate::replicated::rejection::Rejection;
use crate::replicated::reply::Outcome;
use crate::replicated::rules::placement;
use crate::replicated::state::remotes::ExportState;
use crate::replicated::state::{
    ClusterState, ENDED_MIGRATIONS_MAX, Liveness, Migration, MigrationCause, MigrationOptions,
    MigrationState, NodeRole, OwnershipCause, Remainder,
};
use crate::replicated::text::text;
use crate::safeguards::Safeguard;
use crate::storage::migration::StorageMove;
use crate::{RENEWALS_MAX, SUMMARY_BYTES_MAX};

/// Queued and active migrations at most.
const OPEN_MIGRATIONS_MAX: usize = 10_000;
/// A ticket: 32 bytes in hex.
const TICKET_HEX_LEN: usize = 64;

/// Whether a text is a ticket.
pub(super) fn is_ticket(text: &str) -> bool {
    text.len() == TICKET_HEX_LEN && text.bytes().all(|b| b.is_ascii_hexdigit())
}

impl ClusterState {
    pub(super) fn queue_migration(
        &mut self,
        entry: &mut Entry<'_>,
        vm: VmId,
        to: NodeId,
        options: &MigrationOptions,
        cause: &MigrationCause,
        why: &Why,
    ) -> Applied {
        let known = self.vm(vm)?;
        let Some(from) = known.ownership.owner else {
            return Err(Rejection::NotRunning { vm });
        };
        if let Some(migration) = self.open_migration(vm) {
            return Err(Rejection::AlreadyMigrating {
                vm,
                migration: migration.id,
            });
        }
        if self
            .migrations
            .values()
            .filter(|migration| migration.is_open())
            .count()
            >= OPEN_MIGRATIONS_MAX
        {
            return Err(Rejection::TooLarge {
                what: text!(LimitMigrations).into(),
                max: OPEN_MIGRATIONS_MAX as u64,
            });
        }
        let storage = options.storage.as_ref();
        if let Some(volume) = storage.and_then(|storage| storage.volume) {
            let known = self
                .volumes
                .get(&volume)
                .ok_or_else(|| Rejection::Unknown {
                    kind: "volume".into(),
                    what: volume.to_string(),
                })?;
            if known.is_device() {
                return Err(Rejection::BadSpec {
                    field: "to-volume".into(),
                    problem: text!(MoveToDevice, volume = known.name),
                });
            }
        }
        self.may_migrate(vm, from, to, storage)?;
        let id = MigrationId(entry.index.0);
        self.migrations.insert(
            id,
            Migration {
                id,
                vm,
                from,
                to,
                state: MigrationState::Queued,
                options: options.clone(),
                cause: cause.clone(),
                actor: entry.actor.to_owned(),
                queued_at_ms: entry.at_ms,
                started_at_ms: 0,
                ended_at_ms: 0,
                summary: None,
                disks: Vec::new(),
                remote: None,
            },
        );
        let detail = text!(
            MigrationQueued,
            vm = self.vm_label(vm),
            from = self.node_label(from),
            to = self.node_label(to)
        );
        self.note(
            entry,
            Severity::Info,
            vec![
                Object::Migration(id),
                Object::Vm(vm),
                Object::Node(from),
                Object::Node(to),
            ],
            "migration.queued",
            detail,
            Some(why.clone()),
        );
        Ok(Outcome::Migration(id))
    }

    /// Preflight, as far as the log knows: everything that would make the migration fail later.
    ///
    /// # Errors
    /// The first thing that forbids it.
    pub fn may_migrate(
        &self,
        vm: VmId,
        from: NodeId,
        to: NodeId,
        storage: Option<&StorageMove>,
    ) -> Result<(), Rejection> {
        let known = self.vm(vm)?;
        let (source, destination) = (self.node(from)?, self.node(to)?);
        let known = self.along(known, destination, storage, MigrationId(0));
        let in_place = storage.is_some_and(|storage| storage.in_place);
        if in_place && from != to {
            return super::specs::bad("storage", text!(InPlaceChangesNode));
        }
        let checks = placement::preflight(self, &known, source, destination);
        let mut checks = checks.filter(|(name, _)| placement::applies(name, storage));
        checks.try_for_each(|(_, result)| result)
    }

    pub(super) fn start_migration(
        &mut self,
        entry: &mut Entry<'_>,
        id: MigrationId,
        expects: Token,
        ticket: &str,
    ) -> Applied {
        let migration = self.local_migration(id)?;
        let (vm, from, to) = (migration.vm, migration.from, migration.to);
        match &migration.state {
            MigrationState::Queued => {}
            // The same start again, after its answer was lost.
            MigrationState::Active { reserved, .. } => return Ok(Outcome::Token(*reserved)),
            _ => return Err(wrong_state(migration, text!(CannotStart))),
        }
        if !is_ticket(ticket) {
            return Err(Rejection::BadSpec {
                field: "ticket".into(),
                problem: text!(TicketFormat).into(),
            });
        }
        self.check_owner(vm, from, expects)?;
        self.vm(vm)?.check_not_attaching()?;
        if !self.vm(vm)?.ownership.activated {
            return Err(Rejection::MigrationState {
                migration: id,
                is: text!(StateQueued).into(),
                cannot: text!(CannotStartYet).into(),
            });
        }
        if self.node(from)?.liveness != Liveness::Up {
            return Err(Rejection::NodeUnfit {
                node: from,
                reason: text!(SourceNotUp).into(),
            });
        }
        let storage = self.migration(id)?.options.storage.clone();
        self.may_migrate(vm, from, to, storage.as_ref())?;
        self.migration_slot(from, true)?;
        self.migration_slot(to, false)?;
        // Written down as it is from now on, whatever a setting becomes.
        let transport = match self.level >= TRANSPORTS {
            true => {
                let options = &self.migration(id)?.options;
                options.in_force(self.vm(vm)?, self).transport
            }
            false => None,
        };
        let disks = self.disks_along(id)?;
        let reserved = self.take_token()?;
        let (index, at_ms) = (entry.index, entry.at_ms);
        if let Some(migration) = self.migrations.get_mut(&id) {
            migration.state = MigrationState::Active {
                expects,
                reserved,
                reserved_at: index,
                renewals: 0,
                ticket: ticket.to_owned(),
            };
            migration.started_at_ms = at_ms;
            migration.options.transport = transport;
            migration.disks = disks;
            for disk in migration.disks.iter_mut().filter(|disk| !disk.made) {
                disk.since = reserved;
            }
        }
        let detail = text!(
            MigrationStarted,
            vm = self.vm_label(vm),
            from = self.node_label(from),
            expects,
            to = self.node_label(to),
            reserved
        );
        self.note(
            entry,
            Severity::Info,
            vec![
                Object::Migration(id),
                Object::Vm(vm),
                Object::Node(from),
                Object::Node(to),
            ],
            "migration.started",
            detail,
            None,
        );
        Ok(Outcome::Token(reserved))
    }

    /// Whether a node has a slot left for one more migration out of it, or into it.
    ///
    /// # Errors
    /// [`Rejection::TooManyMigrations`].
    pub fn migration_slot(&self, node: NodeId, out: bool) -> Result<(), Rejection> {
        let running = self
            .migrations
            .values()
            .filter(|migration| migration.is_active())
            .filter(|migration| {
                if out {
                    migration.from == node
                } else {
                    migration.to == node
                }
            })
            .count();
        let running = u32::try_from(running).unwrap_or(u32::MAX);
        let direction = if out {
            text!(Outgoing)
        } else {
            text!(Incoming)
        };
        let max = self.migrations_max(node, out);
        if running < max {
            Ok(())
        } else {
            Err(Rejection::TooManyMigrations {
                node,
                direction: direction.into(),
                running,
                max,
            })
        }
    }

    pub(super) fn renew_migration_token(
        &mut self,
        entry: &mut Entry<'_>,
        id: MigrationId,
        burnt: Token,
    ) -> Applied {
        let migration = self.local_migration(id)?;
        let MigrationState::Active {
            reserved, renewals, ..
        } = &migration.state
        else {
            return Err(wrong_state(migration, text!(CannotRenewToken)));
        };
        if *reserved != burnt {
            // Replaced since: by a re-key of the source, or by this very request.
            return Ok(Outcome::Token(*reserved));
        }
        if *renewals >= RENEWALS_MAX {
            return Err(Rejection::RenewalsUsedUp {
                migration: id,
                tries: RENEWALS_MAX + 1,
            });
        }
        let vm = migration.vm;
        let fresh = self.take_token()?;
        if let Some(migration) = self.migrations.get_mut(&id)
            && let MigrationState::Active {
                reserved,
                reserved_at,
                renewals,
                ..
            } = &mut migration.state
        {
            *reserved = fresh;
            *reserved_at = entry.index;
            *renewals += 1;
        }
        self.note(
            entry,
            Severity::Warn,
            vec![Object::Migration(id), Object::Vm(vm)],
            "migration.token-renewed",
            text!(TokenRenewed, burnt, fresh),
            None,
        );
        Ok(Outcome::Token(fresh))
    }

    pub(super) fn cutover(
        &mut self,
        entry: &mut Entry<'_>,
        id: MigrationId,
        (expects, claimed): (Token, Token),
        post_copy: bool,
    ) -> Applied {
        let compares = entry.safeguards.hold(Safeguard::CutoverCompares);
        let migration = self.local_migration(id)?;
        let (vm, from, to) = (migration.vm, migration.from, migration.to);
        if migration.options.is_in_place() {
            return Err(wrong_state(migration, text!(NoDestinationMonitor)));
        }
        match &migration.state {
            MigrationState::Active {
                expects: expected,
                reserved,
                ..
            } => {
                if (*expected != expects || *reserved != claimed) && compares {
                    return Err(Rejection::MigrationState {
                        migration: id,
                        is: text!(StateActiveWithTokens, expected, reserved),
                        cannot: text!(CannotCutOverWithTokens, expects, claimed),
                    });
                }
            }
            // The same cutover again, after its answer was lost.
            MigrationState::CutOver { token, .. } if *token == claimed => {
                return Ok(Outcome::Token(claimed));
            }
            MigrationState::Aborted { .. } if !compares => {}
            _ => return Err(wrong_state(migration, text!(CannotCutOver))),
        }
        if compares {
            self.check_owner(vm, from, expects)?;
        }
        if self.node(to)?.liveness != Liveness::Up || self.node(to)?.role == NodeRole::Witness {
            return Err(Rejection::NodeUnfit {
                node: to,
                reason: text!(DestinationNotUp).into(),
            });
        }
        let moves = entry.safeguards.hold(Safeguard::LeasesMove);
        let owner = if moves { to } else { from };
        self.grant(
            entry,
            vm,
            Some(owner),
            OwnershipCause::Cutover,
            false,
            claimed,
        )?;
        let (index, at_ms) = (entry.index, entry.at_ms);
        if let Some(migration) = self.migrations.get_mut(&id) {
            migration.state = MigrationState::CutOver {
                at: index,
                expects,
                token: claimed,
            };
            migration.ended_at_ms = at_ms;
        }
        self.take_disks_along(entry, id, expects)?;
        // A person's move is where it belongs from now on; so is a return.
        let home = self.vm(vm)?.home;
        let settled = self
            .migrations
            .get(&id)
            .is_some_and(|migration| migration.cause == MigrationCause::Asked || home == Some(to));
        let known = self.vm_mut(vm)?;
        known.moved_at_ms = at_ms;
        if settled {
            known.home = None;
        }
        known.remainder = post_copy.then_some(Remainder {
            migration: id,
            with: from,
            lost: None,
        });
        let detail = text!(
            CutOver,
            vm = self.vm_label(vm),
            source = self.node_label(from),
            expects,
            destination = self.node_label(to),
            claimed,
            post_copy = match post_copy {
                true => text!(PostCopyFollows),
                false => "",
            }
        );
        self.note(
            entry,
            Severity::Info,
            vec![
                Object::Migration(id),
                Object::Vm(vm),
                Object::Node(from),
                Object::Node(to),
            ],
            "migration.cut-over",
            detail,
            None,
        );
        self.forget_old_migrations();
        Ok(Outcome::Token(claimed))
    }

    /// What it is told twice, or of an image that is gone, changes nothing.
    pub(super) fn end_post_copy(
        &mut self,
        entry: &mut Entry<'_>,
        id: MigrationId,
        lost: Option<&str>,
    ) -> Applied {
        let migration = self.migration(id)?;
        let (vm, from, to) = (migration.vm, migration.from, migration.to);
        let (from_name, to_name) = (self.node_label(from), self.node_label(to));
        let lost = lost.map(|reason| clip(reason.to_owned(), REASON_BYTES_MAX));
        let Some(known) = self.vms.get_mut(&vm) else {
            return Ok(Outcome::Nothing);
        };
        let name = &known.name;
        let left = known.remainder.as_ref();
        let Some(left) = left.filter(|left| left.migration == id) else {
            return Ok(Outcome::Nothing);
        };
        let (severity, kind, detail) = match &lost {
            None => (
                Severity::Info,
                "migration.memory-whole",
                text!(PostCopyComplete, name, to_name),
            ),
            Some(_) if left.lost.is_some() => return Ok(Outcome::Nothing),
            Some(reason) => (
                Severity::Error,
                "migration.memory-lost",
                text!(PostCopyLost, name, from_name, reason),
            ),
        };
        known.remainder = lost.map(|reason| Remainder {
            lost: Some(reason),
            ..left.clone()
        });
        let objects = vec![Object::Migration(id), Object::Vm(vm), Object::Node(from)];
        self.note(entry, severity, objects, kind, detail, None);
        Ok(Outcome::Nothing)
    }

    pub(super) fn abort_migration(
        &mut self,
        entry: &mut Entry<'_>,
        id: MigrationId,
        reason: &str,
    ) -> Applied {
        let migration = self.migration(id)?;
        match migration.state {
            MigrationState::Queued | MigrationState::Active { .. } => {
                let reason: String = reason.chars().take(512).collect();
                if !entry.safeguards.hold(Safeguard::AbortsEnd) {
                    return Err(wrong_state(migration, text!(CannotAbort)));
                }
                self.end_migration_aborted(entry, id, &reason);
                Ok(Outcome::Nothing)
            }
            MigrationState::CutOver { .. }
                if !entry.safeguards.hold(Safeguard::OpenAloneAborts) =>
            {
                self.end_migration_aborted(entry, id, reason);
                Ok(Outcome::Nothing)
            }
            MigrationState::Aborted { .. } => Ok(Outcome::Nothing),
            MigrationState::CutOver { .. } => Err(wrong_state(migration, text!(CannotCancel))),
        }
    }

    pub(super) fn limit_migration(
        &mut self,
        entry: &mut Entry<'_>,
        id: MigrationId,
        bandwidth_max_bytes_s: u64,
    ) -> Applied {
        let migration = self.migration(id)?;
        if !migration.is_open() {
            return Err(wrong_state(migration, text!(CannotLimit)));
        }
        let (vm, from) = (migration.vm, migration.from);
        if let Some(migration) = self.migrations.get_mut(&id) {
            migration.options.bandwidth_max_bytes_s = bandwidth_max_bytes_s;
        }
        let detail = match bandwidth_max_bytes_s {
            0 => text!(BandwidthReset).to_owned(),
            limit => text!(BandwidthLimited, kib = limit >> 10),
        };
        let objects = vec![Object::Migration(id), Object::Vm(vm), Object::Node(from)];
        self.note(
            entry,
            Severity::Info,
            objects,
            "migration.limited",
            detail,
            None,
        );
        Ok(Outcome::Nothing)
    }

    /// Ends an open migration; changes no token and no owner.
    pub(super) fn end_migration_aborted(
        &mut self,
        entry: &mut Entry<'_>,
        id: MigrationId,
        reason: &str,
    ) {
        let (index, at_ms) = (entry.index, entry.at_ms);
        let Some(migration) = self.migrations.get_mut(&id).filter(|migration| {
            migration.is_open() || !entry.safeguards.hold(Safeguard::OpenAloneAborts)
        }) else {
            return;
        };
        migration.state = MigrationState::Aborted {
            at: index,
            reason: reason.to_owned(),
        };
        migration.ended_at_ms = at_ms;
        let (vm, from, to) = (migration.vm, migration.from, migration.to);
        let cause = migration.cause.clone();
        if let Some(export) = self.remotes.exports.get_mut(&id) {
            export.state = ExportState::Aborted;
        }
        let name = self.vm_label(vm);
        let detail = match from {
            NodeId::REMOTE => text!(ImportAborted, node = self.node_label(to), name, reason),
            from => text!(MigrationAborted, name, node = self.node_label(from), reason),
        };
        let nodes = [from, to]
            .into_iter()
            .filter(|node| *node != NodeId::REMOTE);
        let mut objects = vec![Object::Migration(id), Object::Vm(vm)];
        objects.extend(nodes.map(Object::Node));
        self.note(
            entry,
            Severity::Warn,
            objects,
            "migration.aborted",
            detail,
            None,
        );
        if let MigrationCause::Failback(node) = cause {
            self.failback_failed(entry, node, vm, reason);
        }
        self.forget_old_migrations();
    }

    pub(super) fn forget_old_migrations(&mut self) {
        let ended: Vec<MigrationId> = self
            .migrations
            .values()
            .filter(|migration| !migration.is_open() && !self.remotes.is_unfinished(migration.id))
            // Its end is still to be told of.
            .filter(|migration| {
                let left = self
                    .vms
                    .get(&migration.vm)
                    .and_then(|vm| vm.remainder.as_ref());
                left.is_none_or(|left| left.migration != migration.id)
            })
            // So are the copies that its destination has.
            .filter(|migration| migration.disks.is_empty())
            .map(|migration| migration.id)
            .collect();
        for id in ended
            .iter()
            .take(ended.len().saturating_sub(ENDED_MIGRATIONS_MAX))
        {
            self.migrations.remove(id);
        }
    }

    pub(super) fn report_migration(
        &mut self,
        id: MigrationId,
        summary: &MigrationSummary,
    ) -> Applied {
        if summary.bytes() > SUMMARY_BYTES_MAX {
            return Err(Rejection::TooLarge {
                what: text!(LimitSummary).into(),
                max: SUMMARY_BYTES_MAX as u64,
            });
        }
        let migration = self.migration(id)?;
        if migration.is_open() {
            return Err(wrong_state(migration, text!(NoSummaryYet)));
        }
        if let Some(migration) = self.migrations.get_mut(&id) {
            migration.summary = Some(summary.clone());
        }
        Ok(Outcome::Nothing)
    }

    /// A migration inside this cluster. Those between clusters have commands of their own.
    fn local_migration(&self, id: MigrationId) -> Result<&Migration, Rejection> {
        match self.migration(id)? {
            migration if migration.remote.is_none() => Ok(migration),
            migration => Err(wrong_state(migration, text!(SourceClusterDecides))),
        }
    }

    pub(super) fn migration(&self, id: MigrationId) -> Result<&Migration, Rejection> {
        self.migrations.get(&id).ok_or_else(|| Rejection::Unknown {
            kind: "migration".into(),
            what: id.to_string(),
        })
    }
}

pub(super) fn wrong_state(migration: &Migration, cannot: &str) -> Rejection {
    let is = match &migration.state {
        MigrationState::Queued => text!(StateQueued).to_owned(),
        MigrationState::Active { .. } => text!(StateActive).to_owned(),
        MigrationState::CutOver { at, .. } => {
            text!(StateComplete, at)
        }
        MigrationState::Aborted { reason, .. } => text!(StateAborted, reason),
    };
    Rejection::MigrationState {
        migration: migration.id,
        is,
        cannot: cannot.to_owned(),
    }
}
