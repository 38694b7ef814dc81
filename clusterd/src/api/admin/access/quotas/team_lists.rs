//! API calls that set and list the networks, VLANs and volumes of teams.

use cluster_model::replicated::state::{Team, VlanSet};
use cluster_model::{ClusterState, Command, Name, Network};
use proto::admin::{Done, TeamListReply, TeamListRequest, TeamLists, TeamSetRequest, TeamView};
use tonic::Status;

use super::QuotasService;
use crate::api::admin::error::{invalid, name};
use crate::api::admin::pipeline::Update;
use crate::api::admin::principal::Principal;
use crate::api::admin::service::{parse_change, volume_named};

impl QuotasService {
    pub(super) async fn team_set(
        &self,
        principal: &Principal,
        request: TeamSetRequest,
    ) -> Result<Done, Status> {
        let update = Update::of(request.change.as_ref());
        let change = parse_change(principal, request.change)?;
        let (state, tag) = (
            self.admin.state_for_update(&change).await?,
            name(&request.tag)?,
        );
        let lists = request
            .lists
            .map(|it| update.apply(it, view(&state, &tag).lists));
        let team = lists.map(|it| parse(&state, &it?)).transpose()?;
        let warning = team
            .as_ref()
            .and_then(|it| sharing_warning(&state, &tag, it));
        let command = Command::SetTeam { tag, team };
        let (index, _) = self.admin.propose(&change, command).await?;
        if let Some(warning) = warning {
            principal.warning.get_or_init(|| warning);
        }
        Ok(Done { log_index: index.0 })
    }

    pub(super) async fn team_list(
        &self,
        principal: &Principal,
        _: TeamListRequest,
    ) -> Result<TeamListReply, Status> {
        let state = self.admin.cluster_state()?;
        let mut tags = state.team_tags();
        tags.retain(|tag| principal.narrowed_to().is_none_or(|own| own.contains(*tag)));
        let teams = tags.into_iter().map(|tag| view(&state, tag)).collect();
        Ok(TeamListReply { teams })
    }
}

fn parse(state: &ClusterState, lists: &TeamLists) -> Result<Team, Status> {
    let networks = lists.networks.iter().map(|it| name(it.trim()));
    let volumes = lists
        .volumes
        .iter()
        .map(|it| volume_named(state, it.trim()).map(|volume| volume.id));
    Ok(Team {
        networks: networks.collect::<Result<_, _>>()?,
        vlans: VlanSet::parse(lists.vlans.trim())
            .ok_or_else(|| invalid("vlans: use numbers and ranges, such as 10,20-29"))?,
        volumes: volumes.collect::<Result<_, _>>()?,
    })
}

/// Warns if another team is on one of this team's VLANs, unless both of their networks have port security.
fn sharing_warning(state: &ClusterState, tag: &Name, team: &Team) -> Option<String> {
    let own = segments(state, team);
    let mut others = state.teams.iter().filter(|(other, _)| *other != tag);
    let (other, open) = others.find_map(|(other, lists)| {
        let theirs = segments(state, lists);
        let mut pairs = own.iter().flat_map(|a| theirs.iter().map(move |b| (a, b)));
        let open = pairs.find_map(|(a, b)| {
            let open = [a, b]
                .into_iter()
                .find(|it| it.network.security.is_empty())?;
            a.overlaps(b).then_some(open.name)
        })?;
        Some((other, open))
    })?;
    Some(format!(
        "the teams {tag} and {other} share a VLAN, and the network {open} has no port security, so their guests can reach and impersonate each other; give each team its own VLAN, or set port security"
    ))
}

/// A network, and the ranges of VLANs that a team can use on it.
struct Segment<'s> {
    name: &'s Name,
    network: &'s Network,
    vlans: Vec<(u16, u16)>,
}

impl Segment<'_> {
    fn overlaps(&self, other: &Segment<'_>) -> bool {
        let is_shared = |a: &(u16, u16)| other.vlans.iter().any(|b| a.0.max(b.0) <= a.1.min(b.1));
        self.network.bridge == other.network.bridge && self.vlans.iter().any(is_shared)
    }
}

fn segments<'s>(state: &'s ClusterState, team: &Team) -> Vec<Segment<'s>> {
    let networks = team
        .networks
        .iter()
        .filter_map(|it| state.networks.get_key_value(it));
    let segments = networks.map(|(name, network)| Segment {
        name,
        network,
        vlans: match network.vlan {
            Some(vlan) => vec![(vlan, vlan)],
            // Untagged frames are in the bridge's default VLAN.
            None if team.vlans.is_empty() => vec![(1, 1)],
            None => team.vlans.0.clone(),
        },
    });
    segments.collect()
}

fn view(state: &ClusterState, tag: &Name) -> TeamView {
    let lists = state.teams.get(tag).map(|team| {
        let volumes = team.volumes.iter().filter_map(|id| state.volumes.get(id));
        TeamLists {
            networks: team.networks.iter().map(Name::to_string).collect(),
            vlans: team.vlans.to_string(),
            volumes: volumes.map(|it| it.name.to_string()).collect(),
        }
    });
    TeamView {
        tag: tag.to_string(),
        unrestricted: lists.is_none() && !state.settings.restrict_teams,
        lists,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn teams_on_one_vlan_without_port_security_get_a_warning() {
        let [shop, hr, lan] = ["shop", "hr", "lan"].map(|it| name(it).unwrap());
        let team = |vlans: &str| Team {
            networks: [lan.clone()].into(),
            vlans: VlanSet::parse(vlans).unwrap(),
            ..Team::default()
        };
        for (vlan, guard, [own, theirs], expected) in [
            (None, None, ["", ""], true),
            (None, Some("mac"), ["", ""], false),
            (None, None, ["10-20", "20"], true),
            (None, None, ["10", "20"], false),
            (Some(5), None, ["10", "20"], true),
        ] {
            let mut network = Network {
                bridge: "br0".into(),
                elsewhere: Default::default(),
                vlan,
                security: Default::default(),
            };
            if let Some(guard) = guard {
                network.security.guards.insert(guard.parse().unwrap());
            }
            let mut state = ClusterState::default();
            state.networks.insert(lan.clone(), network);
            state.teams.insert(hr.clone(), team(theirs).into());
            let warning = sharing_warning(&state, &shop, &team(own));
            assert_eq!(warning.is_some(), expected, "{vlan:?} {guard:?} {own}");
            assert_eq!(sharing_warning(&state, &hr, &team(own)), None);
        }
    }
}
