//! Applies the commands that queue, start and adjust a live migration.
//!
//! Every replica calls these rules through `dispatch`. The start reserves a higher fencing token for the destination,
//! but the source remains the owner until the cutover. A token can be claimed on storage only once, so a *burnt* one
//! must be replaced. The *ticket* authorizes the migration stream.

use super::{Applied, Entry};
use crate::feature_levels::TRANSPORTS;
use crate::ids::{MigrationId, NodeId, Token, VmId};
use crate::replicated::event::{Object, Severity, Why};
use crate::replicated::rejection::Rejection;
use crate::replicated::reply::Outcome;
use crate::replicated::rules::placement;
use crate::replicated::state::migration_summary::MigrationSummary;
use crate::replicated::state::team_shares::{OPEN_MIGRATIONS_MAX, Table};
use crate::replicated::state::{
    ClusterState, ENDED_MIGRATIONS_MAX, Liveness, Migration, MigrationCause, MigrationOptions,
    MigrationState, StorageMove,
};
use crate::text::text;
use crate::{RENEWALS_MAX, SUMMARY_BYTES_MAX};

/// A ticket: 32 bytes in hex.
const TICKET_HEX_LEN: usize = 64;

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
        self.check_team_share(entry, Table::Migrations)?;
        if storage.is_some() {
            self.check_team_share(entry, Table::Leftovers)?;
        }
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

    /// Runs the preflight checks that need only the replicated state, and returns the first failure.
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
        // Record the transport, so that later settings do not affect this migration.
        let transport = if self.level >= TRANSPORTS {
            let options = &self.migration(id)?.options;
            options.in_force(self.vm(vm)?, self).transport
        } else {
            None
        };
        let disks = self.destination_disks(id)?;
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

    pub(super) fn forget_old_migrations(&mut self) {
        let mut ended: Vec<MigrationId> = self
            .migrations
            .values()
            .filter(|migration| !migration.is_open() && !self.remotes.is_unfinished(migration.id))
            // Keep migrations whose post-copy has not ended.
            .filter(|migration| {
                let left = self
                    .vms
                    .get(&migration.vm)
                    .and_then(|vm| vm.remainder.as_ref());
                left.is_none_or(|left| left.migration != migration.id)
            })
            // Also keep those whose destination still has disk copies.
            .filter(|migration| migration.disks.is_empty())
            .map(|migration| migration.id)
            .collect();
        while ended.len() > ENDED_MIGRATIONS_MAX {
            let actors = ended.iter().map(|id| self.migrations[id].actor.as_str());
            let dropped = self.record_to_drop(actors, ENDED_MIGRATIONS_MAX);
            self.migrations.remove(&ended.remove(dropped));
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
    pub(super) fn local_migration(&self, id: MigrationId) -> Result<&Migration, Rejection> {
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
