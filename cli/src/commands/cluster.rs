//! `clusterctl cluster`: creates the cluster, and shows its status and settings.

mod backup;
mod ca;
mod init;
mod scan;
pub(crate) mod shutdown;
pub(crate) mod silence;
mod trust;
mod upgrade;
pub(crate) mod validate;

use std::collections::BTreeMap;
use std::process::ExitCode;

use clap::Subcommand;
use cluster_model::replicated::settings::{RETIRED_SETTINGS, Setting};
use proto::admin::{
    ClusterStatusReply, ClusterStatusRequest, NodeState, NodeView, Settings, SettingsGetRequest,
    SettingsSetRequest,
};
use serde_json::Value;

use crate::Context;
use crate::client::{CliError, exit};
use crate::output::{self, Format};

/// Subcommands of `cluster`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Create a cluster on this host, through the node's local socket. The cluster's secrets are
    /// printed only once.
    #[command(after_help = "\
Examples:
  sudo clusterctl cluster init lab
  sudo clusterctl cluster init lab --takes-over nfs://10.9.0.10/srv/baton")]
    Init(init::Args),
    /// Manage the cluster's certificate authority (CA).
    #[command(subcommand)]
    Ca(ca::Command),
    /// Check and finalize a rolling upgrade.
    #[command(subcommand)]
    Upgrade(upgrade::Command),
    /// Back up and restore the cluster's state.
    #[command(subcommand)]
    Backup(backup::Command),
    /// Recreate VMs from the unused disks on a volume.
    Recover(scan::Args),
    /// Manage trust in other clusters.
    #[command(subcommand)]
    Trust(trust::Command),
    /// Show quorum, capacity, work in progress and alerts.
    Status,
    /// Show the cluster settings. `clusterctl explain SETTING` describes each one.
    Settings,
    /// Change cluster settings.
    #[command(after_help = "Examples:
  clusterctl cluster set migrations_out_max=4 downtime_max_ms=200
  clusterctl cluster set balance_auto=true")]
    Set {
        /// One or more `setting=value` pairs.
        #[arg(required = true)]
        settings: Vec<String>,
        /// Allow a lower `backups_kept`, which deletes the oldest backups of the cluster state.
        #[arg(long)]
        prune: bool,
    },
}

pub async fn run(c: &Context, command: Command) -> Result<ExitCode, CliError> {
    match command {
        Command::Init(args) => init::run(c, args).await,
        Command::Ca(command) => ca::run(c, command).await,
        Command::Upgrade(command) => upgrade::run(c, command).await,
        Command::Backup(command) => backup::run(c, command).await,
        Command::Recover(args) => scan::run(c, args).await,
        Command::Trust(command) => trust::run(c, command).await,
        Command::Status => status(c).await,
        Command::Settings => {
            let reply = c
                .connect()
                .await?
                .api
                .settings_get(SettingsGetRequest {})
                .await?
                .into_inner();
            print_settings(c, reply.settings, &[])
        }
        Command::Set { settings, prune } => {
            let (settings, names) = parse_settings(&settings).map_err(CliError::local)?;
            let mut connection = c.connect().await?;
            let reply = connection
                .api
                .settings_set(SettingsSetRequest {
                    change: c.change(),
                    settings: Some(settings),
                    prune,
                })
                .await?
                .into_inner();
            if names.iter().any(|name| name == "cluster_networks") && c.output == Format::Table {
                eprintln!(
                    "note: to check that every node is on these networks: clusterctl node check --all"
                );
            }
            print_settings(c, reply.settings, &names)
        }
    }
}

/// An invalid argument of `cluster set`.
#[derive(Debug, thiserror::Error)]
enum AssignmentError {
    #[error("invalid argument `{0}`: expected setting=value, for example downtime_max_ms=200")]
    Syntax(String),
    #[error("there is no setting `{name}`; the settings are: {}", known.join(", "))]
    UnknownSetting { name: String, known: Vec<String> },
    #[error("the setting `{}` was removed: {}", .0.name, .0.meaning)]
    RetiredSetting(&'static Setting),
    #[error("there is no setting `{name}`; did you mean {similar}?")]
    MistypedSetting { name: String, similar: &'static str },
    #[error("invalid value `{value}` for {name}: {problem}")]
    Value {
        name: String,
        value: String,
        problem: String,
    },
}

/// Parses `name=value` arguments. Also returns the names.
fn parse_settings(words: &[String]) -> Result<(Settings, Vec<String>), AssignmentError> {
    let known = serde_json::to_value(Settings::default()).unwrap_or_default();
    let known = known.as_object().cloned().unwrap_or_default();
    let mut patch = serde_json::Map::new();
    let mut settings = Settings::default();
    for word in words {
        let Some((name, value)) = word.split_once('=') else {
            return Err(AssignmentError::Syntax(word.clone()));
        };
        if let Some(retired) = RETIRED_SETTINGS.iter().find(|it| it.name == name) {
            return Err(AssignmentError::RetiredSetting(retired));
        }
        if !known.contains_key(name) {
            let mut similar = super::explain::suggestions(name).into_iter();
            let name = name.into();
            return Err(match similar.find(|it| known.contains_key(*it)) {
                Some(similar) => AssignmentError::MistypedSetting { name, similar },
                None => AssignmentError::UnknownSetting {
                    name,
                    known: known.keys().cloned().collect(),
                },
            });
        }
        let json = serde_json::from_str::<Value>(value)
            .ok()
            .filter(|it| !it.is_number());
        patch.insert(name.to_owned(), json.unwrap_or_else(|| value.into()));
        let converted = crate::yaml::convert(&Value::Object(patch.clone()));
        settings = converted.map_err(|(_, problem)| AssignmentError::Value {
            name: name.into(),
            value: value.into(),
            problem,
        })?;
    }
    Ok((settings, patch.keys().cloned().collect()))
}

/// Prints the named settings, or all of them if `names` is empty.
fn print_settings(
    c: &Context,
    settings: Option<Settings>,
    names: &[String],
) -> Result<ExitCode, CliError> {
    let settings = serde_json::to_value(settings.unwrap_or_default())?;
    match c.output {
        Format::Json => output::json(&settings)?,
        Format::Table => {
            let rows = settings
                .as_object()
                .into_iter()
                .flatten()
                .filter(|(name, _)| names.is_empty() || names.contains(name))
                .map(|(name, value)| {
                    vec![name.clone(), value.to_string().trim_matches('"').to_owned()]
                })
                .collect();
            output::table(&["SETTING", "VALUE"], rows)?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

pub async fn status(c: &Context) -> Result<ExitCode, CliError> {
    let mut connection = c.connect().await?;
    let status = connection
        .api
        .cluster_status(ClusterStatusRequest {})
        .await?
        .into_inner();
    match c.output {
        Format::Json => output::json(&status)?,
        Format::Table => {
            // Without a quorum, a second call would only add another wait. The summary is useful without it.
            let nodes = if status.quorum {
                super::node::list(&mut connection).await.unwrap_or_default()
            } else {
                Vec::new()
            };
            output::text(summary_text(&status, &nodes))?;
        }
    }
    Ok(if status.quorum {
        ExitCode::SUCCESS
    } else {
        ExitCode::from(exit::NO_QUORUM)
    })
}

/// Names the nodes that are not in normal service, by state: ` · drained: n2 n3 · lost: n4`.
fn exceptional_nodes(nodes: &[NodeView]) -> String {
    let mut by_state = BTreeMap::<_, Vec<&str>>::new();
    for node in nodes.iter().filter(|node| node.state() != NodeState::Up) {
        by_state.entry(node.state()).or_default().push(&node.name);
    }
    let groups = by_state
        .iter()
        .map(|(state, names)| format!(" · {state}: {}", names.join(" ")));
    groups.collect::<Vec<_>>().concat()
}

/// Describes each cluster network on a line of its own. Says nothing about a cluster with only one.
fn networks_text(nodes: &[NodeView]) -> String {
    type NodesByState<'a> = BTreeMap<&'a str, Vec<&'a str>>;
    let mut networks: Vec<(&str, NodesByState<'_>, bool)> = Vec::new();
    for (node, link) in nodes
        .iter()
        .flat_map(|node| node.links.iter().map(move |link| (node, link)))
    {
        let known = networks.iter().position(|(name, ..)| *name == link.network);
        let at = known.unwrap_or_else(|| {
            networks.push((&link.network, BTreeMap::new(), false));
            networks.len() - 1
        });
        networks[at]
            .1
            .entry(&link.state)
            .or_default()
            .push(&node.name);
        networks[at].2 |= link.active;
    }
    if networks.len() < 2 {
        return String::new();
    }
    let lines = networks.iter().map(|(network, by_state, is_active)| {
        let states = by_state.iter().rev().map(|(state, names)| match *state {
            "up" => format!("up on {}", output::counted(names.len() as u32, "node")),
            _ => format!("{state}: {}", names.join(" ")),
        });
        let active = if *is_active { " (in use)" } else { "" };
        format!(
            "{network}{active} · {}",
            states.collect::<Vec<_>>().join(" · ")
        )
    });
    format!(
        "Networks  {}\n",
        lines.collect::<Vec<_>>().join("\n          ")
    )
}

fn summary_text(s: &ClusterStatusReply, nodes: &[NodeView]) -> String {
    let exceptions = if s.quorum {
        exceptional_nodes(nodes)
    } else {
        " (last known)".to_owned()
    };
    let quorum = if s.quorum {
        format!(
            "OK · leader {} (term {}) · voters {}",
            s.leader,
            s.term,
            s.voters.join(" ")
        )
    } else {
        format!(
            "LOST · {} has no quorum; no VM can change its node until a majority of {} is back",
            s.node,
            s.voters.join(" ")
        )
    };
    let networks = networks_text(nodes);
    let backups = match s.vms_without_backup {
        None | Some(0) => String::new(),
        Some(count) => format!(
            "Backups   {} without a recent backup on another volume; see: clusterctl backup schedule list\n",
            output::counted(count, "VM")
        ),
    };
    let silences = silence::status_lines(&s.silences);
    let learners = if s.learners.is_empty() {
        String::new()
    } else {
        format!(" · learners {}", s.learners.join(" "))
    };
    let tolerates = if s.tolerates_one_loss {
        "tolerates the loss of any one node".to_owned()
    } else {
        format!(
            "NOT safe against the loss of one node: {}",
            s.tolerates_why_not
        )
    };
    let alerts = if s.alerts.is_empty() {
        "none".to_owned()
    } else {
        let lines = s.alerts.iter().map(|alert| {
            let since = match alert.since_at_ms {
                0 => String::new(),
                ms => format!(" · since {}", output::utc(ms)),
            };
            output::hanging(&format!("{}{since}", alert.text), 10)
        });
        lines.collect::<Vec<String>>().join("\n          ")
    };
    format!(
        "Cluster   {} ({}) · clusterd {} · answered by {}\n\
         Quorum    {quorum}{learners} · log {} of {}\n\
         Capacity  vCPUs {} on {} CPUs · memory {} of {} MiB · {tolerates}\n\
         Nodes     {} of {} up{exceptions}\n\
         {networks}\
         VMs       {} running of {}\n\
         Storage   {} · {} held · last token t{}\n\
         {backups}\
         Work      {} active · {} queued\n\
         Alerts    {alerts}{silences}",
        s.name,
        s.cluster_id,
        s.version,
        s.node,
        s.applied_index,
        s.commit_index,
        s.vcpus_committed,
        s.cpus,
        s.memory_committed_mib,
        s.memory_mib,
        s.nodes_up,
        s.nodes_all,
        s.vms_running,
        s.vms_all,
        output::counted(s.volumes, "volume"),
        output::counted(s.leases_held, "lease"),
        s.token_last,
        output::counted(s.migrations_active, "migration"),
        s.migrations_queued,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mistyped_setting_gets_a_suggestion() {
        let error = parse_settings(&["balance-level=low".into()]).unwrap_err();
        assert!(error.to_string().ends_with("did you mean balance_level?"));
    }

    #[test]
    fn status_names_the_nodes_that_are_out_of_service() {
        let node = |name: &str, state: NodeState| NodeView {
            name: name.into(),
            state: state.into(),
            ..NodeView::default()
        };
        let nodes = [
            node("n1", NodeState::Up),
            node("n2", NodeState::Drained),
            node("n3", NodeState::Lost),
            node("n4", NodeState::Drained),
        ];
        let mut status = ClusterStatusReply {
            quorum: true,
            nodes_up: 3,
            nodes_all: 4,
            ..ClusterStatusReply::default()
        };
        assert!(summary_text(&status, &nodes).contains("3 of 4 up · drained: n2 n4 · lost: n3\n"));
        assert!(summary_text(&status, &nodes[..1]).contains("3 of 4 up\n"));
        status.quorum = false;
        assert!(summary_text(&status, &[]).contains("3 of 4 up (last known)\n"));
    }

    #[test]
    fn invalid_setting_names_the_expected_form() {
        let parse = |word: &str| parse_settings(&[word.to_owned()]).map_err(|it| it.to_string());
        let (settings, names) = parse("downtime_max_ms=200").expect("a setting");
        assert_eq!(settings.downtime_max_ms, Some(200));
        assert_eq!(names, ["downtime_max_ms"]);
        assert_eq!(parse("downtime_max_ms=0.2s"), Ok((settings, names)));
        for (word, right) in [
            ("a=1", "downtime_max_ms"),
            ("a", "setting=value"),
            ("balance_auto=maybe", "true or false"),
            ("migrations_out_max=", "a whole number"),
            ("migrations_out_max=-1", "a whole number"),
        ] {
            let refused = parse(word).expect_err(word);
            assert!(refused.contains(right), "{word}: {refused}");
        }
    }
}
