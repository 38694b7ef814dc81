//! `clusterctl team`: chooses the networks, VLANs and volumes that each team may use.

use std::process::ExitCode;

use clap::Subcommand;
use proto::admin::{TeamListRequest, TeamLists, TeamSetRequest, TeamView};

use crate::client::CliError;
use crate::update::list_or;
use crate::{Context, output};

/// Subcommands of `team`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Set a team's lists. Lists that you omit stay as they are, and an empty list allows nothing.
    #[command(after_help = "\
Examples:
  clusterctl team set shop --network shop-lan --volume vol-a,backups
  clusterctl team set lab --network trunk --vlan 100-119")]
    Set {
        /// The tag that the team's users and tokens are limited to.
        tag: String,
        #[command(flatten)]
        lists: Lists,
    },
    /// List teams and what they may use.
    List,
    /// Remove a team's lists, so that it can use no further network or volume.
    Remove {
        /// The team's tag.
        tag: String,
    },
}

/// The lists that `team set` replaces.
#[derive(Debug, clap::Args)]
#[group(required = true, multiple = true)]
pub(crate) struct Lists {
    /// The networks for its NICs, separated by commas.
    #[arg(long, value_name = "NETWORKS", value_delimiter = ',')]
    network: Option<Vec<String>>,
    /// The VLANs that its NICs must select from on a network without a VLAN, such as 10,20-29.
    #[arg(long, value_name = "VLANS", value_delimiter = ',')]
    vlan: Option<Vec<String>>,
    /// The volumes for its disks and backups, separated by commas.
    #[arg(long, value_name = "VOLUMES", value_delimiter = ',')]
    volume: Option<Vec<String>>,
}

const HEADER: [&str; 4] = ["TAG", "NETWORKS", "VLANS", "VOLUMES"];

pub(crate) async fn run(c: &Context, command: Command) -> Result<ExitCode, CliError> {
    let mut api = c.connect().await?.quotas;
    let teams = api.team_list(TeamListRequest {}).await?.into_inner().teams;
    let request = |tag: &str, lists| TeamSetRequest {
        change: c.replacement(),
        tag: tag.to_owned(),
        lists,
    };
    match command {
        Command::List => {
            let rows = teams.iter().map(row).collect();
            c.print(&teams, output::table_string(&HEADER, rows))
        }
        Command::Set { tag, lists } => {
            let known = teams.into_iter().find(|team| team.tag == tag);
            let before = known.and_then(|team| team.lists).unwrap_or_default();
            let lists = TeamLists {
                networks: list_or(lists.network, before.networks),
                vlans: list_or(lists.vlan, vec![before.vlans]).join(","),
                volumes: list_or(lists.volume, before.volumes),
            };
            let done = api.team_set(request(&tag, Some(lists))).await?.into_inner();
            c.print(&done, format!("✔ set the lists of team {tag}"))
        }
        Command::Remove { tag } => {
            let done = api.team_set(request(&tag, None)).await?.into_inner();
            c.print(&done, format!("✔ removed the lists of team {tag}"))
        }
    }
}

fn row(team: &TeamView) -> Vec<String> {
    let lists = team.lists.clone().unwrap_or_default();
    let empty = if team.unrestricted { "any" } else { "none" };
    let cells = [
        team.tag.clone(),
        lists.networks.join(","),
        lists.vlans,
        lists.volumes.join(","),
    ];
    Vec::from(cells.map(|it| if it.is_empty() { empty.to_owned() } else { it }))
}
