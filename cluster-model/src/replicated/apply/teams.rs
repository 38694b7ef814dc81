//! Sets the networks, VLANs and volumes that teams may use.

use std::sync::Arc;

use super::specs::check_vlan;
use super::{Applied, Entry};
use crate::ids::Name;
use crate::replicated::event::{Object, Severity};
use crate::replicated::rejection::Rejection;
use crate::replicated::reply::Outcome;
use crate::replicated::state::{ClusterState, Team};
use crate::text::text;

/// As many as there can be quotas.
const TEAMS_MAX: usize = 1_000;

/// Keeps a team's lists within one log entry.
pub(super) const LIST_MAX: usize = 256;

fn unknown(kind: &str, what: impl ToString) -> Rejection {
    Rejection::Unknown {
        kind: kind.into(),
        what: what.to_string(),
    }
}

impl ClusterState {
    pub(super) fn set_team(
        &mut self,
        entry: &mut Entry<'_>,
        tag: &Name,
        team: Option<&Team>,
    ) -> Applied {
        let (kind, detail) = match team {
            Some(team) => {
                self.validate_team(tag, team)?;
                self.teams.insert(tag.clone(), Arc::new(team.clone()));
                ("team.set", text!(TeamListsSet, tag))
            }
            None => {
                self.teams.remove(tag).ok_or_else(|| unknown("team", tag))?;
                ("team.removed", text!(TeamListsRemoved, tag))
            }
        };
        let objects = vec![Object::Cluster];
        self.note(entry, Severity::Info, objects, kind, detail, None);
        Ok(Outcome::Nothing)
    }

    fn validate_team(&self, tag: &Name, team: &Team) -> Result<(), Rejection> {
        let Team {
            networks,
            vlans,
            volumes,
        } = team;
        if self.teams.len() >= TEAMS_MAX && !self.teams.contains_key(tag) {
            return Err(Rejection::TooLarge {
                what: "teams".into(),
                max: TEAMS_MAX as u64,
            });
        }
        if networks.len().max(vlans.0.len()).max(volumes.len()) > LIST_MAX {
            return Err(Rejection::TooLarge {
                what: text!(LimitTeamList).into(),
                max: LIST_MAX as u64,
            });
        }
        if let Some(network) = networks.iter().find(|it| !self.networks.contains_key(*it)) {
            return Err(unknown("network", network));
        }
        if let Some(volume) = volumes.iter().find(|it| !self.volumes.contains_key(*it)) {
            return Err(unknown("volume", volume));
        }
        let mut ends = vlans.0.iter().flat_map(|&(first, last)| [first, last]);
        ends.try_for_each(|vlan| check_vlan("vlans", Some(vlan)))
    }

    /// Takes a removed network off all lists, because its name could next mean a bridge or another team's network.
    pub(super) fn revoke_network(&mut self, name: &Name) {
        for team in self.teams.values_mut() {
            Arc::make_mut(team).networks.remove(name);
        }
    }
}
