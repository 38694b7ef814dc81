//! `clusterctl rule`: manages VM placement rules.

use std::process::ExitCode;

use clap::{ArgGroup, Subcommand, ValueEnum};
use proto::admin::{NodeView, Rule, RuleKind, RuleListRequest, RuleSetRequest};

use super::node::{label, labels_text};
use crate::Context;
use crate::client::{self, CliError, Connection};
use crate::output::{self, Format};
use crate::update::{list_or, not_found};

/// Subcommands of `rule`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Add a placement rule. If it exists, omitted options keep their values.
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
        #[command(flatten)]
        options: Options,
    },
    /// Remove a placement rule.
    Remove {
        /// The rule's name.
        name: String,
    },
    /// List placement rules and their violations.
    List,
}

#[derive(Debug, clap::Args)]
#[command(override_usage = "clusterctl rule update <OPTIONS> <NAME>")]
#[command(group(ArgGroup::new("changes").required(true).multiple(true).args([
    "vm", "tag", "node", "label", "soft", "by_domain",
])))]
#[command(after_help = "\
Examples:
  clusterctl rule update db-apart --vm db1,db2,db3
  clusterctl rule update web-spread --soft=false")]
pub(crate) struct UpdateArgs {
    /// The rule's name.
    name: String,
    #[command(flatten)]
    options: Options,
}

#[derive(Debug, clap::Args)]
pub struct Options {
    /// Comma-separated VMs. A list replaces the previous one, and an empty value clears it.
    #[arg(long, value_delimiter = ',')]
    vm: Option<Vec<String>>,
    /// Comma-separated tags. The rule also applies to every VM with one of them.
    #[arg(long, value_delimiter = ',')]
    tag: Option<Vec<String>>,
    /// Comma-separated nodes, for possible-owners and preferred-owners rules.
    #[arg(long, value_delimiter = ',')]
    node: Option<Vec<String>>,
    /// Also select the nodes that have all of these comma-separated labels.
    #[arg(long, value_name = "KEY=VALUE", value_delimiter = ',')]
    label: Option<Vec<String>>,
    /// Make the rule a preference, which never keeps a VM from running, or a requirement with --soft=false.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    soft: Option<bool>,
    /// For anti-affinity: keep the VMs in different fault domains.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    by_domain: Option<bool>,
}

impl Options {
    fn over(self, before: Rule) -> Result<Rule, CliError> {
        let labels = list_or(self.label, label_pairs(&before));
        let labels: Result<_, &str> = labels.iter().map(|it| label(it)).collect();
        Ok(Rule {
            name: before.name,
            kind: before.kind,
            vms: list_or(self.vm, before.vms),
            nodes: list_or(self.node, before.nodes),
            soft: self.soft.unwrap_or(before.soft),
            tags: list_or(self.tag, before.tags),
            labels: labels.map_err(|problem| CliError::Local(format!("--label: {problem}")))?,
            by_domain: self.by_domain.unwrap_or(before.by_domain),
            violations: Vec::new(),
        })
    }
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
            options,
        } => {
            let kind = match kind {
                Kind::Affinity => RuleKind::Affinity,
                Kind::AntiAffinity => RuleKind::AntiAffinity,
                Kind::PossibleOwners => RuleKind::PossibleOwners,
                Kind::PreferredOwners => RuleKind::PreferredOwners,
            };
            let mut rule = find(&mut connection, &name).await?.unwrap_or_default();
            // `possible-owners` must make a preferred-owners rule a requirement.
            rule.soft &= rule.kind() != RuleKind::PreferredOwners;
            (rule.name, rule.kind) = (name, kind.into());
            return save(c, &mut connection, options.over(rule)?).await;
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
            let rules = list(&mut connection).await?;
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

pub(crate) async fn update(c: &Context, args: UpdateArgs) -> Result<ExitCode, CliError> {
    let mut connection = c.connect().await?;
    let rule = find(&mut connection, &args.name).await?;
    let mut rule = rule.ok_or_else(|| not_found(&format!("rule {}", args.name), "rule"))?;
    if (rule.kind(), args.options.soft) == (RuleKind::PreferredOwners, Some(false)) {
        rule.set_kind(RuleKind::PossibleOwners);
    }
    // The server would ignore the nodes.
    if args.options.node.is_some()
        && matches!(rule.kind(), RuleKind::Affinity | RuleKind::AntiAffinity)
    {
        return Err(CliError::local(
            "--node is for possible-owners and preferred-owners rules",
        ));
    }
    save(c, &mut connection, args.options.over(rule)?).await
}

async fn find(connection: &mut Connection, name: &str) -> Result<Option<Rule>, CliError> {
    let Some(mut rule) = list(connection)
        .await?
        .into_iter()
        .find(|it| it.name == name)
    else {
        return Ok(None);
    };
    // A rule still lists the nodes that were removed, which a request cannot name.
    let nodes = super::node::list(connection).await?;
    rule.nodes
        .retain(|node| nodes.iter().any(|it| it.name == *node));
    Ok(Some(rule))
}

async fn list(connection: &mut Connection) -> Result<Vec<Rule>, CliError> {
    let reply = connection.api.rule_list(RuleListRequest {}).await?;
    Ok(reply.into_inner().rules)
}

async fn save(c: &Context, connection: &mut Connection, rule: Rule) -> Result<ExitCode, CliError> {
    let name = rule.name.clone();
    // The cluster accepts such a rule while it covers no VM.
    let has_no_node = rule.nodes.is_empty()
        && !rule.labels.is_empty()
        && (super::node::list(connection).await)
            .is_ok_and(|nodes| !nodes.iter().any(|node| has_labels(node, &rule)));
    let labels = labels_text(&rule.labels);
    let request = RuleSetRequest {
        change: c.replacement(),
        rule: Some(rule),
        remove: false,
        create_only: false,
    };
    let done = connection.api.rule_set(request).await?.into_inner();
    if has_no_node {
        client::warn(format!(
            "no node is labeled {labels}; correct the rule, or label one: clusterctl node label NODE KEY=VALUE"
        ));
    }
    c.show(&done, format!("✔ rule {name} is set"))?;
    if c.output == Format::Table {
        // The change is made, so a failed lookup must not fail the command.
        let mut rules = list(connection).await.unwrap_or_default();
        rules.retain(|rule| rule.name == name);
        print_violations(&rules)?;
    }
    Ok(ExitCode::SUCCESS)
}

fn has_labels(node: &NodeView, rule: &Rule) -> bool {
    let mut labels = rule.labels.iter();
    labels.all(|(key, value)| node.labels.get(key) == Some(value))
}

fn label_pairs(rule: &Rule) -> Vec<String> {
    let pairs = rule.labels.iter();
    pairs.map(|(key, value)| format!("{key}={value}")).collect()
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
