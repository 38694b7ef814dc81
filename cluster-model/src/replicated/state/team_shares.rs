//! Divides the bounded tables that a team's requests can fill.
//!
//! The last quarter of each table is reserved for administrators and schedules. Of the rest, a team may hold as many
//! entries as it leaves free. One team therefore gets half, and a later one still finds room, without a setting that
//! depends on the number of teams. `apply` enforces this, so a change needs a format level.

use std::collections::BTreeSet;

use super::operations::OPEN_MAX;
use super::{ClusterState, LEFTOVERS_MAX};
use crate::ids::Name;
use crate::text::text;

pub(crate) const VMS_MAX: usize = 100_000;

/// Queued and active migrations at most.
pub(crate) const OPEN_MIGRATIONS_MAX: usize = 10_000;

/// A table that refuses further entries when it is full.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Table {
    Vms,
    Operations,
    Migrations,
    Leftovers,
}

impl Table {
    pub(crate) const ALL: [Table; 4] = [
        Table::Vms,
        Table::Operations,
        Table::Migrations,
        Table::Leftovers,
    ];

    /// The number of entries at which the reserve begins.
    fn shared_max(self) -> usize {
        let max = match self {
            Table::Vms => VMS_MAX,
            Table::Operations => OPEN_MAX,
            Table::Migrations => OPEN_MIGRATIONS_MAX,
            Table::Leftovers => LEFTOVERS_MAX,
        };
        max - max / 4
    }

    /// Describes the entries. Show it with [`crate::worded`].
    pub(crate) fn contents(self) -> String {
        match self {
            Table::Vms => text!(LimitVms).into(),
            Table::Operations => text!(LimitOperations).into(),
            Table::Migrations => text!(LimitMigrations).into(),
            Table::Leftovers => text!(LimitLeftovers).into(),
        }
    }

    /// Lists the tags of each entry.
    pub(crate) fn entries(self, state: &ClusterState) -> Vec<&BTreeSet<Name>> {
        match self {
            Table::Vms => state.vms.records().map(|it| &it.spec.tags).collect(),
            Table::Operations => state.open_operations().map(|it| &it.tags).collect(),
            Table::Migrations => {
                let open = state.migrations.values().filter(|it| it.is_open());
                open.filter_map(|it| state.tags_of(it.vm)).collect()
            }
            Table::Leftovers => state.leftovers.values().map(|it| &it.tags).collect(),
        }
    }

    /// Whether a team that holds `own` of `all` entries may add one.
    pub(crate) fn has_room(self, own: usize, all: usize) -> bool {
        own + all < self.shared_max()
    }
}
