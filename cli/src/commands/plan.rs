//! `clusterctl plan`: exports a cluster as JSON, and runs the scheduler offline on such a file.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Subcommand;
use cluster_model::replicated::limits::MEMORY_MIB;
use cluster_model::scheduling::description::Description;
use cluster_model::scheduling::{balance, rules};
use cluster_model::{ClusterState, NodeId, Observed};
use proto::admin::{CapacityRequest, HaSimulateRequest, PlanExportRequest};
use proto::plans::{self, UnknownTarget};

use super::vm::parse_mib;
use super::{capacity, ha, node};
use crate::client::CliError;
use crate::{Context, output, text_file, yaml};

/// About 1 KiB for each VM of the largest cluster.
const FILE_BYTES_MAX: u64 = 100 << 20;
/// A larger file must be JSON as exported, because reading other spellings takes many times its size in memory.
const EDITED_BYTES_MAX: usize = 1 << 20;

/// `plan`.
#[derive(Debug, clap::Args)]
#[command(
    subcommand_negates_reqs = true,
    after_help = "\
Without a question, it shows the failure tolerance, the violated rules and the load balancer's plan.

Examples:
  clusterctl plan export > cluster.json
  clusterctl plan --from cluster.json
  clusterctl plan --from cluster.json --drain n1,n2
  clusterctl plan --from cluster.json --lose n3
  clusterctl plan --from cluster.json --cpu 4 --memory 8GiB"
)]
pub struct Args {
    #[command(subcommand)]
    command: Option<Command>,
    /// The cluster, in the format that `plan export` prints. `-` is standard input.
    #[arg(long, value_name = "FILE", required = true)]
    from: Option<PathBuf>,
    /// Plan the drain of these comma-separated nodes.
    #[arg(long, value_name = "NODES", value_delimiter = ',', conflicts_with_all = ["lose", "lose_domain", "memory"])]
    drain: Vec<String>,
    /// Simulate the loss of these comma-separated nodes.
    #[arg(
        long,
        value_name = "NODES",
        value_delimiter = ',',
        conflicts_with = "memory"
    )]
    lose: Vec<String>,
    /// Simulate the loss of these comma-separated fault domains.
    #[arg(
        long,
        value_name = "DOMAINS",
        value_delimiter = ',',
        conflicts_with = "memory"
    )]
    lose_domain: Vec<String>,
    /// Count how many more VMs with this much memory fit.
    #[arg(long, value_parser = parse_mib)]
    memory: Option<u64>,
    /// Number of vCPUs of those VMs.
    #[arg(long, default_value_t = 1, requires = "memory", value_parser = clap::value_parser!(u32).range(1..))]
    cpu: u32,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Print the cluster's nodes, VMs, rules and settings as JSON.
    Export,
}

pub async fn run(c: &Context, args: Args) -> Result<ExitCode, CliError> {
    let (None, Some(path)) = (&args.command, &args.from) else {
        let reply = c
            .connect()
            .await?
            .api
            .plan_export(PlanExportRequest {})
            .await?
            .into_inner();
        output::json(&serde_json::from_str::<serde_json::Value>(&reply.json)?)?;
        return Ok(ExitCode::SUCCESS);
    };
    let (state, observed) = load(path)?;
    if !args.drain.is_empty() {
        return drain(c, &state, &observed, &args.drain);
    }
    if !args.lose.is_empty() || !args.lose_domain.is_empty() {
        let request = HaSimulateRequest {
            nodes: args.lose,
            domains: args.lose_domain,
        };
        return ha::print_simulation(
            c,
            &plans::ha_simulation(&state, &observed, &request).map_err(not_found)?,
        );
    }
    if let Some(memory_mib) = args.memory {
        if !MEMORY_MIB.contains(&memory_mib) {
            return Err(CliError::local(format!(
                "a VM has {} to {} MiB of memory",
                MEMORY_MIB.start(),
                MEMORY_MIB.end()
            )));
        }
        let reply = plans::capacity(&state, &observed, args.cpu, memory_mib);
        return c.print(
            &reply,
            capacity::text(
                &CapacityRequest {
                    vcpus: args.cpu,
                    memory_mib,
                },
                &reply,
            ),
        );
    }
    overview(c, &state, &observed)
}

fn load(path: &Path) -> Result<(ClusterState, Observed), CliError> {
    let invalid = |cause: &dyn std::fmt::Display| {
        let cause: String = cause.to_string().replace(char::is_control, " ");
        CliError::local(format!(
            "{} does not describe a cluster: {cause}",
            path.display()
        ))
    };
    let text = text_file::read(path, FILE_BYTES_MAX)?;
    let description: Description = match serde_json::from_str(&text) {
        Ok(exported) => exported,
        Err(error) if text.len() > EDITED_BYTES_MAX => return Err(invalid(&error)),
        Err(_) => {
            let documents = yaml::documents(&text).map_err(|error| invalid(&error))?;
            let [document] = documents.as_slice() else {
                return Err(invalid(&"expected one JSON or YAML document"));
            };
            yaml::convert(document)
                .map_err(|(key, problem)| invalid(&format!("{key}: {problem}")))?
        }
    };
    description.to_cluster().map_err(|error| invalid(&error))
}

fn not_found(unknown: UnknownTarget) -> CliError {
    let message = match unknown {
        UnknownTarget::Node(name) => format!("the file has no node {name}"),
        UnknownTarget::Domain(name) => {
            format!("no node in the file has the label fault-domain={name}")
        }
    };
    CliError::Refused {
        code: "E-NOTFOUND".into(),
        message,
    }
}

fn drain(
    c: &Context,
    state: &ClusterState,
    observed: &Observed,
    names: &[String],
) -> Result<ExitCode, CliError> {
    let id = |name: &String| {
        let node = state.nodes.values().find(|node| node.name.as_str() == name);
        node.map(|node| node.id)
            .ok_or_else(|| not_found(UnknownTarget::Node(name.clone())))
    };
    let nodes: BTreeSet<NodeId> = names.iter().map(id).collect::<Result<_, _>>()?;
    let mut others = plans::drain_plans(state, observed, &nodes, false).map_err(CliError::local)?;
    let mut plan = others.remove(0);
    plan.others = others;
    node::print_plan(c, &plan)
}

fn overview(c: &Context, state: &ClusterState, observed: &Observed) -> Result<ExitCode, CliError> {
    let ha = plans::ha_status(state, observed);
    let balance = plans::balance_plan(
        state,
        observed,
        &balance::plan(state, observed, observed.at_ms),
    );
    let violations = rules::violations(state);
    let violations: Vec<String> = violations
        .iter()
        .map(|it| format!("{}: {}", it.rule, it.describe(state)))
        .collect();
    let mut lines = vec![ha::status_text(&ha)];
    lines.extend(
        violations
            .iter()
            .map(|violation| format!("Violated   {violation}")),
    );
    lines.extend([String::new(), super::balance::text(&balance)]);
    c.print(
        &serde_json::json!({ "ha": ha, "violations": violations, "balance": balance }),
        lines.join("\n"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_edited_file_may_have_units() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = "nodes: [{name: n1, cpus: 8.0, memory_mib: 64GiB, labels: {rack: 7}}]\nvms:\n";
        std::fs::write(&file, text).unwrap();
        let (state, _) = load(file.path()).unwrap();
        assert_eq!(
            state.nodes.values().next().unwrap().facts.memory_mib,
            65_536
        );
    }
}
