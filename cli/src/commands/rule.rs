//! `clusterctl rule`: manages VM placement rules.

use std::process::ExitCode;

use clap::{Subcommand, ValueEnum};
use proto::admin::{Rule, RuleKind, RuleListRequest, RuleSetRequest};

use super::node::{label, labels_text};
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
  clusterctl rule set web-home preferred-owners --vm web --node n1,n2
  clusterctl rule set web-spread anti-affinity --tag web --by-domain --soft
  clusterctl rule set licensed possible-owners --tag sql --label license=sql")]
    Set {
        /// The rule's name.
        name: String,
        /// The rule's type.
        #[arg(value_enum)]
        kind: Kind,
        /// Comma-separated VMs.
        #[arg(long, value_delimiter = ',', required_unless_present = "tag")]
        vm: Vec<String>,
        /// Comma-separated tags. The rule also applies to every VM with one of them.
        #[arg(long, value_delimiter = ',')]
        tag: Vec<String>,
        /// Comma-separated nodes, for possible-owners and preferred-owners rules.
        #[arg(long, value_delimiter = ',')]
        node: Vec<String>,
        /// Also select the nodes that have all of these comma-separated labels.
        #[arg(long, value_name = "KEY=VALUE", value_delimiter = ',', value_parser = label)]
        label: Vec<(String, String)>,
        /// Make the rule a preference, which never keeps a VM from running.
        #[arg(long)]
        soft: bool,
        /// For anti-affinity: keep the VMs in different fault domains.
        #[arg(long)]
        by_domain: bool,
    },
    /// Remove a placement rule.
    Remove {
        /// The rule's name.
        name: String,
    },
    /// List placement rules and their violations.
    List,
}

/// Types of placement rules.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum Kind {
    /// Keep the VMs on the same node.
    Affinity,
    /// Keep the VMs on different nodes.
    AntiAffinity,
    /// Run the VMs only on the listed nodes.
    PossibleOwners,
    /// Run the VMs on the listed nodes when possible.
    PreferredOwners,
}

pub async fn run(c: &Context, command: Command) -> Result<ExitCode, CliError> {
    let mut connection = c.connect().await?;
    match command {
        Command::Set {
            name,
            kind,
            vm,
            tag,
            node,
            label,
            soft,
            by_domain,
        } => {
            if soft || by_domain || !tag.is_empty() || !label.is_empty() {
                connection.require_scheduler().await?;
            }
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
                soft,
                tags: tag,
                labels: label.into_iter().collect(),
                by_domain,
                violations: Vec::new(),
            };
            let request = RuleSetRequest {
                change: c.change(),
                rule: Some(rule),
                remove: false,
                create_only: false,
            };
            let done = connection.api.rule_set(request).await?.into_inner();
            match c.output {
                Format::Json => output::json(&done)?,
                Format::Table => {
                    output::text(format!("✔ rule {name} is set"))?;
                    // The change is made, so a failed lookup must not fail the command.
                    let listed = connection.api.rule_list(RuleListRequest {}).await;
                    let mut rules = listed.map(|it| it.into_inner().rules).unwrap_or_default();
                    rules.retain(|rule| rule.name == name);
                    print_violations(&rules)?;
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
                create_only: false,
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
                        .map(|rule| vec![rule.name.clone(), describe(rule)]);
                    let rows = rows.collect();
                    output::table(&["NAME", "RULE"], rows)?;
                    print_violations(&rules)?;
                }
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn print_violations(rules: &[Rule]) -> Result<(), CliError> {
    for rule in rules.iter().filter(|rule| !rule.violations.is_empty()) {
        output::text(format!(
            "! {} is violated at present: {}",
            rule.name,
            rule.violations.join("; ")
        ))?;
    }
    Ok(())
}

fn describe(rule: &Rule) -> String {
    let tagged = rule.tags.iter().map(|tag| format!("the VMs tagged {tag}"));
    let vms = rule
        .vms
        .iter()
        .cloned()
        .chain(tagged)
        .collect::<Vec<_>>()
        .join(", ");
    let labeled =
        (!rule.labels.is_empty()).then(|| format!("nodes labeled {}", labels_text(&rule.labels)));
    let nodes = rule
        .nodes
        .iter()
        .cloned()
        .chain(labeled)
        .collect::<Vec<_>>()
        .join(", ");
    let soft = if rule.soft { ", if possible" } else { "" };
    match rule.kind() {
        RuleKind::Affinity => format!("{vms} on one node{soft}"),
        RuleKind::AntiAffinity if rule.by_domain => {
            format!("no two of {vms} in one fault domain{soft}")
        }
        RuleKind::AntiAffinity => format!("no two of {vms} on one node{soft}"),
        RuleKind::PossibleOwners => format!("{vms} only on {nodes}"),
        RuleKind::PreferredOwners => format!("{vms} preferably on {nodes}"),
        RuleKind::Unknown => "unknown rule type; upgrade clusterctl".into(),
    }
}
