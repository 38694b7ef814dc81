//! `clusterctl rule`: manages VM placement rules.

use std::process::ExitCode;

use clap::{Subcommand, ValueEnum};
use proto::admin::{Rule, RuleKind, RuleListRequest, RuleSetRequest};

use crate::Context;
use crate::client::CliError;
use crate::output::{self, Format};

/// Subcommands of `rule`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Add or replace a placement rule.
    #[command(after_help = "\
Examples:
  clusterctl rule set db-apart anti-affinity --vm db1,db2
  clusterctl rule set web-home preferred-owners --vm web --node n1,n2")]
    Set {
        /// The rule's name.
        name: String,
        /// The rule's type.
        #[arg(value_enum)]
        kind: Kind,
        /// Comma-separated VMs. The possible-owners and preferred-owners rules take exactly one.
        #[arg(long, value_delimiter = ',', required = true)]
        vm: Vec<String>,
        /// Comma-separated nodes, for possible-owners and preferred-owners rules.
        #[arg(long, value_delimiter = ',')]
        node: Vec<String>,
    },
    /// Remove a placement rule.
    Remove {
        /// The rule's name.
        name: String,
    },
    /// List placement rules.
    List,
}

/// Types of placement rules.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum Kind {
    /// Keep the VMs on the same node.
    Affinity,
    /// Keep the VMs on different nodes.
    AntiAffinity,
    /// Run the VM only on the listed nodes.
    PossibleOwners,
    /// Run the VM on the listed nodes when possible.
    PreferredOwners,
}

/// Runs the command.
///
/// # Errors
/// If the request fails.
pub async fn run(c: &Context, command: Command) -> Result<ExitCode, CliError> {
    let mut connection = c.connect().await?;
    match command {
        Command::Set {
            name,
            kind,
            vm,
            node,
        } => {
            let kind = match kind {
                Kind::Affinity => RuleKind::Affinity,
                Kind::AntiAffinity => RuleKind::AntiAffinity,
                Kind::PossibleOwners => RuleKind::PossibleOwners,
                Kind::PreferredOwners => RuleKind::PreferredOwners,
            };
            let rule = Rule {
                name: name.clone(),
                kind: kind.into(),
                vms: vm,
                nodes: node,
            };
            let request = RuleSetRequest {
                change: c.change(),
                rule: Some(rule),
                remove: false,
            };
            let done = connection.api.rule_set(request).await?.into_inner();
            match c.output {
                Format::Json => output::json(&done)?,
                Format::Table => {
                    output::text(format!("✔ rule {name} applies to all future placements"))?
                }
            }
        }
        Command::Remove { name } => {
            let request = RuleSetRequest {
                change: c.change(),
                rule: Some(Rule {
                    name: name.clone(),
                    ..Rule::default()
                }),
                remove: true,
            };
            let done = connection.api.rule_set(request).await?.into_inner();
            match c.output {
                Format::Json => output::json(&done)?,
                Format::Table => output::text(format!("✔ removed rule {name}"))?,
            }
        }
        Command::List => {
            let rules = connection
                .api
                .rule_list(RuleListRequest {})
                .await?
                .into_inner()
                .rules;
            match c.output {
                Format::Json => output::json(&rules)?,
                Format::Table => {
                    let rows = rules
                        .iter()
                        .map(|rule| vec![rule.name.clone(), words(rule)]);
                    let rows = rows.collect();
                    output::table(&["NAME", "RULE"], rows)?;
                }
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// What a rule asks for, in a sentence.
fn words(rule: &Rule) -> String {
    let (vms, nodes) = (rule.vms.join(", "), rule.nodes.join(", "));
    match rule.kind() {
        RuleKind::Affinity => format!("{vms} on one node"),
        RuleKind::AntiAffinity => format!("no two of {vms} on one node"),
        RuleKind::PossibleOwners => format!("{vms} only on {nodes}"),
        RuleKind::PreferredOwners => format!("{vms} preferably on {nodes}"),
        RuleKind::Unknown => "unknown rule type; upgrade clusterctl".into(),
    }
}
