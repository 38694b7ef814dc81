//! `clusterctl vm list`: filters the VMs, and prints the chosen columns.

use std::collections::BTreeMap;
use std::process::ExitCode;

use clap::ValueEnum;
use cluster_model::VolumeKind;
use proto::admin::{VmBackupView, VmState, VmView, VolumeListRequest};

use super::query::{list, require_node};
use crate::Context;
use crate::client::{self, CliError, Connection};
use crate::commands::backup::list_volume;
use crate::output::{self, Format};
use crate::value_error::ValueError;

#[derive(Debug, Default, clap::Args)]
#[command(after_help = "\
Examples:
  clusterctl vm list --tag prod --state stopped
  clusterctl vm list --node n1 --columns name,addresses,tags,last-backup")]
pub(crate) struct ListArgs {
    /// List only the VMs that have one of these comma-separated tags.
    #[arg(long, value_delimiter = ',')]
    tag: Vec<String>,
    /// List only the VMs that are on one of these nodes.
    #[arg(long, value_delimiter = ',')]
    node: Vec<String>,
    /// List only the VMs in one of these states, such as running, stopped or paused.
    #[arg(long, value_delimiter = ',', value_parser = state)]
    state: Vec<VmState>,
    /// Show these comma-separated columns of the table. Default: all but the last three.
    ///
    /// `addresses` come from the guest agent. `last-backup` is the time of the VM's newest intact backup on any
    /// volume. JSON and YAML ignore this option.
    #[arg(long, value_delimiter = ',', ignore_case = true)]
    columns: Vec<Column>,
}

/// Scripts rely on the order of the default columns, which end with `Priority`.
#[derive(Clone, Copy, Debug, PartialEq, PartialOrd, ValueEnum)]
enum Column {
    Name,
    State,
    Node,
    Cpu,
    Memory,
    Disks,
    Token,
    Failover,
    Priority,
    Addresses,
    Tags,
    LastBackup,
}

/// The time of each VM's newest backup, in milliseconds since the Unix epoch, by name and UUID. The UUID is empty
/// for backups that do not record it.
type LastBackups = BTreeMap<(String, String), u64>;

pub(crate) async fn run(c: &Context, args: ListArgs) -> Result<ExitCode, CliError> {
    let mut connection = c.connect().await?;
    for node in &args.node {
        if let Err(CliError::Refused { message, .. }) = require_node(&mut connection, node).await {
            eprintln!("warning: {message}");
        }
    }
    let mut vms = list(&mut connection, "").await?;
    vms.retain(|vm| args.selects(vm));
    if c.output == Format::Json {
        output::json(&vms)?;
        return Ok(ExitCode::SUCCESS);
    }
    let (mut columns, mut spare) = (args.columns, &[][..]);
    if columns.is_empty() {
        let all = Column::value_variants().iter();
        columns.extend(all.filter(|it| **it <= Column::Priority));
        spare = &["PRIORITY", "TOKEN", "FAILOVER"];
    }
    let mut backups = LastBackups::new();
    if columns.contains(&Column::LastBackup) {
        backups = newest(all_backups(&mut connection).await?);
    }
    let names = columns.iter().filter_map(Column::to_possible_value);
    let header: Vec<String> = names.map(|it| it.get_name().to_uppercase()).collect();
    let header: Vec<&str> = header.iter().map(String::as_str).collect();
    let row = |vm| columns.iter().map(|it| it.cell(vm, &backups)).collect();
    output::table_with(&header, spare, vms.iter().map(row).collect())?;
    for vm in &vms {
        if let Some(cause) = &vm.impaired {
            client::warn(format!("{} is impaired: {cause}", vm.name));
        }
    }
    Ok(ExitCode::SUCCESS)
}

impl ListArgs {
    fn selects(&self, vm: &VmView) -> bool {
        matches(vm, &self.tag, &self.node)
            && (self.state.is_empty() || self.state.contains(&vm.state()))
    }
}

/// Whether a VM has one of the tags, and is on one of the nodes. An empty list allows every VM.
pub(super) fn matches(vm: &VmView, tags: &[String], nodes: &[String]) -> bool {
    let allows = |wanted: &[String], values: &[String]| {
        wanted.is_empty()
            || values
                .iter()
                .any(|it| !it.is_empty() && wanted.contains(it))
    };
    allows(tags, tags_of(vm)) && allows(nodes, std::slice::from_ref(&vm.node))
}

fn tags_of(vm: &VmView) -> &[String] {
    vm.spec.as_ref().map_or(&[][..], |spec| &spec.tags)
}

fn state(word: &str) -> Result<VmState, ValueError> {
    VmState::of_word(word).ok_or(ValueError::Expected(
        "a state from `vm list`, such as running, stopped or paused",
    ))
}

impl Column {
    fn cell(self, vm: &VmView, backups: &LastBackups) -> String {
        match self {
            Column::Name => vm.name.clone(),
            Column::State if vm.replica_of.is_some() => format!("{},replica", vm.state()),
            Column::State if vm.impaired.is_some() => format!("{},impaired", vm.state()),
            Column::State => vm.state().to_string(),
            Column::Node => vm.node.clone(),
            Column::Cpu => vm.vcpus.to_string(),
            Column::Memory => format!("{} MiB", vm.memory_mib),
            Column::Disks if vm.disks.is_empty() => String::new(),
            Column::Disks => output::bytes(vm.disks.iter().map(|disk| disk.size_bytes).sum()),
            Column::Token => format!("t{}", vm.token),
            Column::Failover => if vm.failover { "restart" } else { "off" }.to_owned(),
            Column::Priority => vm.priority.to_string(),
            Column::Addresses => vm.addresses.join(","),
            Column::Tags => tags_of(vm).join(","),
            Column::LastBackup => {
                let uuid = vm.spec.as_ref().map_or("", |spec| spec.uuid());
                let of = |uuid: &str| backups.get(&(vm.name.clone(), uuid.to_owned())).copied();
                of(uuid).max(of("")).map(output::utc).unwrap_or_default()
            }
        }
    }
}

/// Lists the backups on every volume that holds files, and warns of each volume that cannot be read.
async fn all_backups(connection: &mut Connection) -> Result<Vec<VmBackupView>, CliError> {
    let reply = connection.api.volume_list(VolumeListRequest {}).await?;
    let volumes = reply.into_inner().volumes;
    let mut backups = Vec::new();
    for volume in volumes
        .iter()
        .filter(|it| !VolumeKind::of(&it.url).is_device())
    {
        match list_volume(connection, Some(&volume.name), String::new(), None).await {
            Ok(found) => backups.extend(found),
            Err(error) => client::warn(format!(
                "cannot list the backups on {}: {error}",
                volume.name
            )),
        }
    }
    Ok(backups)
}

fn newest(backups: Vec<VmBackupView>) -> LastBackups {
    let mut newest = LastBackups::new();
    // A backup that is dated in the future has a warning, and would hide that later backups are missing.
    let is_sound = |it: &VmBackupView| it.problem.is_empty() && it.warning.is_empty();
    for backup in backups.into_iter().filter(is_sound) {
        let at_ms = newest.entry((backup.vm, backup.vm_uuid)).or_default();
        *at_ms = backup.taken_at_ms.max(*at_ms);
    }
    newest
}

#[cfg(test)]
mod tests {
    use clap::{Args, FromArgMatches};
    use proto::admin::VmSpec;

    use super::*;

    #[test]
    fn the_state_column_marks_an_impaired_vm() {
        let vm = VmView {
            impaired: Some("the uplink of bridge br0 is down".into()),
            ..web()
        };
        assert_eq!(
            Column::State.cell(&vm, &LastBackups::new()),
            "running,impaired"
        );
    }

    fn web() -> VmView {
        VmView {
            name: "web".into(),
            node: "n1".into(),
            state: VmState::Running.into(),
            addresses: vec!["10.0.0.5".into(), "fd00::5".into()],
            spec: Some(VmSpec {
                tags: vec!["prod".into(), "shop".into()],
                uuid: Some("own".into()),
                ..VmSpec::default()
            }),
            ..VmView::default()
        }
    }

    fn parse(line: &str) -> Result<ListArgs, clap::Error> {
        let command = ListArgs::augment_args(clap::Command::new("list").no_binary_name(true));
        ListArgs::from_arg_matches(&command.try_get_matches_from(line.split_whitespace())?)
    }

    #[test]
    fn a_vm_must_match_every_filter() {
        for (line, is_listed) in [
            ("", true),
            ("--tag test,shop --node n1,n2 --state running", true),
            ("--tag test", false),
            ("--tag prod --node n2", false),
            ("--tag prod --state stopped,paused", false),
        ] {
            assert_eq!(parse(line).unwrap().selects(&web()), is_listed, "{line}");
        }
        assert!(parse("--state asleep").is_err());
    }

    #[test]
    fn columns_show_addresses_tags_and_the_newest_intact_backup() {
        let backup = |vm: &str, taken_at_ms, problem: &str| VmBackupView {
            vm: vm.into(),
            taken_at_ms,
            problem: problem.into(),
            ..VmBackupView::default()
        };
        let backups = newest(vec![
            VmBackupView {
                vm_uuid: "own".into(),
                ..backup("web", 2_000, "")
            },
            VmBackupView {
                vm_uuid: "of a deleted VM".into(),
                ..backup("web", 6_000, "")
            },
            backup("web", 1_000, ""),
            backup("web", 3_000, "a file is missing"),
            backup("db", 4_000, ""),
            VmBackupView {
                warning: "dated in the future".into(),
                ..backup("web", 5_000, "")
            },
        ]);
        let columns = parse("--columns last-backup,TAGS,addresses")
            .unwrap()
            .columns;
        let cells: Vec<String> = columns.iter().map(|it| it.cell(&web(), &backups)).collect();
        assert_eq!(
            cells,
            ["1970-01-01T00:00:02Z", "prod,shop", "10.0.0.5,fd00::5"]
        );
    }
}
