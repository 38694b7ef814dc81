//! API calls that set and list the networks, VLANs and volumes of teams.

use cluster_model::replicated::state::{Team, VlanSet};
use cluster_model::{ClusterState, Command, Name};
use proto::admin::{Done, TeamListReply, TeamListRequest, TeamLists, TeamSetRequest, TeamView};
use tonic::Status;

use super::QuotasService;
use crate::admin::error::{invalid, name};
use crate::admin::principal::Principal;
use crate::admin::service::{parse_change, volume_named};

impl QuotasService {
    pub(super) async fn team_set(
        &self,
        principal: &Principal,
        request: TeamSetRequest,
    ) -> Result<Done, Status> {
        let change = parse_change(principal, request.change)?;
        let (state, tag) = (self.admin.cluster_state()?, name(&request.tag)?);
        let team = request.lists.map(|it| parse(&state, &it)).transpose()?;
        let command = Command::SetTeam { tag, team };
        let (index, _) = self.admin.propose(&change, command).await?;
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
