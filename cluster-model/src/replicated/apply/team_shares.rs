//! Keeps each team within its share of the bounded tables and histories.

use std::collections::BTreeMap;

use super::Entry;
use crate::feature_levels::TEAM_ISOLATION;
use crate::replicated::rejection::Rejection;
use crate::replicated::state::ClusterState;
use crate::replicated::state::team_shares::Table;
use crate::text::text;

impl ClusterState {
    /// Rejects the request of a team that has used its share of a table. A check before the proposal would let
    /// concurrent requests pass.
    pub(super) fn check_team_share(
        &self,
        entry: &Entry<'_>,
        table: Table,
    ) -> Result<(), Rejection> {
        let token = entry
            .access_token
            .and_then(|id| self.trust.access_tokens.get(id));
        let Some(token) = token.filter(|it| self.level >= TEAM_ISOLATION && !it.tags.is_empty())
        else {
            return Ok(());
        };
        let entries = table.entries(self);
        let own = entries
            .iter()
            .filter(|it| !it.is_disjoint(&token.tags))
            .count();
        if table.has_room(own, entries.len()) {
            return Ok(());
        }
        Err(Rejection::TooLarge {
            what: text!(LimitTeamShare, contents = table.contents()),
            max: own as u64,
        })
    }

    /// Returns the position of the record that a full history of `max` records drops, given their actors, oldest first.
    /// A team's user with more than a quarter of them loses its own.
    pub(super) fn record_to_drop<'a>(
        &self,
        actors: impl Iterator<Item = &'a str>,
        max: usize,
    ) -> usize {
        let tokens = self.trust.access_tokens.values();
        let limited = tokens.filter(|it| !it.tags.is_empty());
        let mut users: BTreeMap<&str, (usize, usize)> = limited
            .map(|it| (it.user.as_str(), (0, usize::MAX)))
            .collect();
        if self.level < TEAM_ISOLATION || users.is_empty() {
            return 0;
        }
        for (position, actor) in actors.enumerate() {
            if let Some((count, oldest)) = users.get_mut(actor) {
                *count += 1;
                *oldest = position.min(*oldest);
            }
        }
        let busiest = users
            .into_values()
            .max()
            .filter(|(count, _)| *count > max / 4);
        busiest.map_or(0, |(_, oldest)| oldest)
    }
}
