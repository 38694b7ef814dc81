//! The parts of `migrate`, `drain` and `balance run` that send VMs to other clusters.

use std::collections::BTreeMap;
use std::process::ExitCode;

use proto::admin::{
    BalanceRemoteRequest, MigrationState, NodeDrainRemoteRequest, RemoteMapping, RemoteMove,
    RemotePlan, VmMigrateRemoteRequest, VmMigrateRequest,
};

use crate::Context;
use crate::client::{CliError, Connection, exit};
use crate::commands::migration;
use crate::contexts::ConnectionOptions;
use crate::output::{self, Format};

/// The difference in memory use, in thousandths, from which another cluster is worth balancing too.
const BUSIER_PERMILLE: u64 = 50;

/// How volumes and networks map to those of another cluster. The command must name that cluster in an argument `remote`.
#[derive(Clone, Debug, clap::Args)]
pub struct MappingArgs {
    /// Put the disks of volume FROM on the other cluster's volume TO. Can be repeated.
    #[arg(long, value_name = "FROM=TO", value_parser = pair, value_delimiter = ',', requires = "remote")]
    map_volume: Vec<(String, String)>,
    /// Connect the NICs on network FROM to the other cluster's network TO. Can be repeated.
    #[arg(long, value_name = "FROM=TO", value_parser = pair, value_delimiter = ',', requires = "remote")]
    map_network: Vec<(String, String)>,
}

fn pair(text: &str) -> Result<(String, String), &'static str> {
    let pair = text
        .split_once('=')
        .map(|(from, to)| (from.trim(), to.trim()));
    match pair {
        Some((from, to)) if !from.is_empty() && !to.is_empty() => Ok((from.into(), to.into())),
        _ => Err("expected FROM=TO"),
    }
}

impl MappingArgs {
    pub(crate) fn mapping(&self, with_storage: bool) -> Result<Option<RemoteMapping>, CliError> {
        let map = |pairs: &[(String, String)]| {
            let mut map = BTreeMap::new();
            for (from, to) in pairs {
                if map
                    .insert(from.clone(), to.clone())
                    .is_some_and(|other| other != *to)
                {
                    return Err(CliError::Local(format!("{from} is mapped twice")));
                }
            }
            Ok(map)
        };
        Ok(Some(RemoteMapping {
            with_storage,
            volumes: map(&self.map_volume)?,
            networks: map(&self.map_network)?,
            without_backups: false,
        }))
    }
}

/// The options of a move to another cluster.
#[derive(Clone, Debug, clap::Args)]
pub struct RemoteMoveArgs {
    #[command(flatten)]
    resources: MappingArgs,
    /// Move a VM that has a backup schedule even if no schedule of the other cluster covers it.
    #[arg(long, requires = "remote")]
    without_backups: bool,
}

impl RemoteMoveArgs {
    pub(crate) fn mapping(&self, with_storage: bool) -> Result<Option<RemoteMapping>, CliError> {
        let mapping = self.resources.mapping(with_storage)?;
        Ok(mapping.map(|mapping| RemoteMapping {
            without_backups: self.without_backups,
            ..mapping
        }))
    }
}

pub(crate) async fn migrate(
    c: &Context,
    request: VmMigrateRemoteRequest,
) -> Result<ExitCode, CliError> {
    let mut connection = c.connect().await?;
    let dry_run = request
        .migration
        .as_ref()
        .is_some_and(|it: &VmMigrateRequest| it.dry_run);
    let reply = connection
        .remotes
        .vm_migrate_remote(request)
        .await?
        .into_inner();
    let plan = reply.plan.unwrap_or_default();
    if dry_run {
        c.show(&plan, describe(&plan))?;
        return Ok(if plan.problem.is_empty() {
            ExitCode::SUCCESS
        } else {
            ExitCode::FAILURE
        });
    }
    match c.output {
        Format::Table if !plan.vm.is_empty() => eprintln!("{}", describe(&plan)),
        Format::Table => {}
        Format::Json => {
            for warning in &plan.warnings {
                eprintln!("{}", serde_json::json!({ "warning": warning }));
            }
        }
    }
    migration::follow_new(c, &mut connection, reply.migration).await
}

fn describe(plan: &RemoteMove) -> String {
    if !plan.problem.is_empty() {
        return format!("✘ {}", output::hanging(&plan.problem, 2));
    }
    let state = if plan.stopped { "stopped" } else { "live" };
    let (vm, remote, node) = (&plan.vm, &plan.remote, &plan.node);
    let copied = match plan.copied_bytes {
        0 => String::new(),
        bytes => format!(", copying {} of disks", output::bytes(bytes)),
    };
    let mut lines = vec![format!(
        "{vm} can move to {remote}/{node} ({state}{copied})"
    )];
    lines.extend(plan.mappings.iter().cloned());
    lines.extend(plan.warnings.iter().map(|it| format!("warning: {it}")));
    lines.join("\n  ")
}

fn describe_all(plan: &RemotePlan) -> String {
    let shares = plan.clusters.iter().map(|cluster| {
        let [before, after] = [cluster.before_permille, cluster.after_permille].map(|it| it / 10);
        format!(
            "{}: {before} % of memory in use, {after} % after this plan",
            cluster.name
        )
    });
    let mut lines: Vec<String> = shares.chain(plan.moves.iter().map(describe)).collect();
    if plan.moves.is_empty() {
        lines.push(match plan.clusters.first() {
            Some(own) => format!(
                "no VM of {} with the tag `movable` would improve the balance by moving",
                own.name
            ),
            None => "there are no VMs to move".into(),
        });
    }
    lines.join("\n")
}

/// Shows the plan of `drain --to-cluster` and starts it. Returns the exit code if there is nothing to follow.
pub(crate) async fn begin_drain(
    c: &Context,
    connection: &mut Connection,
    request: NodeDrainRemoteRequest,
) -> Result<Option<ExitCode>, CliError> {
    let preview = NodeDrainRemoteRequest {
        dry_run: true,
        ..request.clone()
    };
    let plan = connection
        .remotes
        .node_drain_remote(preview)
        .await?
        .into_inner();
    let refused = plan
        .moves
        .iter()
        .filter(|it| !it.problem.is_empty())
        .count();
    if request.dry_run {
        c.show(&plan, describe_all(&plan))?;
        return Ok(Some(if refused == 0 {
            ExitCode::SUCCESS
        } else {
            exit::IN_PART.into()
        }));
    }
    if c.output == Format::Table {
        eprintln!("{}", describe_all(&plan));
    }
    let question = format!(
        "{refused} of its VMs cannot move. Drain {} anyway?",
        request.node
    );
    if refused > 0 && !output::confirm(c.yes, &question)? {
        return Ok(Some(ExitCode::FAILURE));
    }
    let plan = connection
        .remotes
        .node_drain_remote(request)
        .await?
        .into_inner();
    if c.no_wait && c.output == Format::Json {
        output::json(&plan)?;
    }
    Ok(c.no_wait.then_some(ExitCode::SUCCESS))
}

/// `balance run --across`. A cluster can only send VMs, so a busier remote is asked through the user's context of its name.
pub(crate) async fn balance(
    c: &Context,
    mut request: BalanceRemoteRequest,
) -> Result<ExitCode, CliError> {
    let mut connection = c.connect().await?;
    let (mut plan, mut all_moved) = balance_from(c, &mut connection, request.clone()).await?;
    let least = plan
        .clusters
        .iter()
        .map(|it| it.after_permille)
        .min()
        .unwrap_or(0);
    request.clusters = plan
        .clusters
        .iter()
        .map(|it| it.cluster_id.clone())
        .collect();
    // The mappings are in this cluster's names.
    if let Some(mapping) = &mut request.mapping {
        mapping.volumes.clear();
        mapping.networks.clear();
    }
    for busier in plan.clusters.clone().iter().skip(1) {
        if busier.after_permille < least + BUSIER_PERMILLE
            || busier.after_permille > busier.before_permille
        {
            continue;
        }
        let given = ConnectionOptions {
            context: Some(busier.name.clone()),
            ..ConnectionOptions::default()
        };
        let Ok(endpoint) =
            given.endpoint(|| crate::contexts::Contexts::load(&crate::contexts::path()?))
        else {
            eprintln!(
                "note: {0} is busier; run this command there too, or add a context named {0}",
                busier.name
            );
            continue;
        };
        let mut connection = Connection::open(&endpoint).await?;
        request.change = c.change_of(&busier.cluster_id);
        let (theirs, moved) = balance_from(c, &mut connection, request.clone()).await?;
        for share in &mut plan.clusters {
            let known = theirs
                .clusters
                .iter()
                .find(|it| it.cluster_id == share.cluster_id);
            share.after_permille = known.map_or(share.after_permille, |it| it.after_permille);
        }
        plan.moves.extend(theirs.moves);
        all_moved &= moved;
    }
    if c.output == Format::Json {
        output::json(&plan)?;
    }
    Ok(if all_moved {
        ExitCode::SUCCESS
    } else {
        exit::IN_PART.into()
    })
}

/// Balances from one cluster, and returns its plan and whether every queued move succeeded.
async fn balance_from(
    c: &Context,
    connection: &mut Connection,
    request: BalanceRemoteRequest,
) -> Result<(RemotePlan, bool), CliError> {
    let plan = connection
        .remotes
        .balance_remote(request)
        .await?
        .into_inner();
    if c.output == Format::Table {
        output::text(describe_all(&plan))?;
    }
    let mut all_moved = true;
    for queued in plan
        .moves
        .iter()
        .filter(|it| !it.migration.is_empty() && !c.no_wait)
    {
        let end = migration::follow(connection, &queued.migration, c.timeout).await?;
        all_moved &= end.state() == MigrationState::CutOver && !end.unfinished;
        if c.output == Format::Table {
            output::text(migration::describe(&end).lines().next().unwrap_or_default())?;
        }
    }
    Ok((plan, all_moved))
}
