//! `clusterctl cluster validate`: checks the nodes and volumes, and migrates a test VM around the cluster.
//!
//! This process drives the test and evaluates it. An operation in the cluster owns each test VM, and deletes it when
//! this process finishes or stops reporting.

mod analysis;
mod guest;
mod infrastructure;
mod report;
mod test_vm;
mod tour;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use proto::admin::{Firmware, NodeListRequest, NodeView, VolumeListRequest, VolumeView};

use self::report::Report;
use crate::client::{self, CliError, Connection};
use crate::commands::vm::parse_mib;
use crate::upload::{DiskSource, LocalImage};
use crate::value_error::ValueError;
use crate::{Context, output, span};

/// The time limit of each step, unless `--timeout` is given.
const STEP_TIMEOUT: Duration = Duration::from_secs(300);

/// `cluster validate`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  clusterctl cluster validate
  clusterctl cluster validate --node n1 --node n4 --memory 2GiB
  clusterctl cluster validate --image debian.qcow2 -o json

--timeout limits each step, such as a boot or a migration; if it is not given, the limit is 5m.
An interrupt ends the validation, and its test VM is deleted.
Exit codes: 0 passed, possibly with warnings; 1 a check failed; 4 permission denied; 5 a check was skipped.")]
pub(crate) struct Args {
    /// Test only this node. Can be repeated. Default: all nodes.
    #[arg(long = "node", value_name = "NODE")]
    nodes: Vec<String>,
    /// Store the test VM's disk on this volume. Default: the one that most nodes can access.
    #[arg(long)]
    volume: Option<String>,
    /// Give the test VM this much memory. More memory measures fast links more accurately.
    /// Default: 256MiB, or 64MiB without KVM, or 1GiB with --image.
    #[arg(long, value_name = "SIZE", value_parser = parse_mib)]
    memory: Option<u64>,
    /// Boot a copy of this disk image instead of the built-in guest. Its memory, disk, timers and
    /// clock are not checked.
    #[arg(long, value_name = "FILE")]
    image: Option<PathBuf>,
    /// Boot the image with this firmware: bios, uefi or uefi-secure.
    #[arg(long, value_name = "KIND", requires = "image", default_value = "uefi", value_parser = parse_firmware)]
    firmware: Firmware,
    /// Let the image boot for this long before the first migration.
    #[arg(long, value_name = "DURATION", requires = "image", default_value = "30s", value_parser = span::timeout_s)]
    boot_wait: u32,
    /// Have the cluster delete the test VM after this long without contact with this command: 5s
    /// to 10m.
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = parse_cleanup_after)]
    cleanup_after: u32,
}

fn parse_firmware(word: &str) -> Result<Firmware, &'static str> {
    Firmware::of_word(word).ok_or("expected bios, uefi or uefi-secure")
}

fn parse_cleanup_after(text: &str) -> Result<u32, ValueError> {
    match span::timeout_s(text)? {
        seconds @ 5..=600 => Ok(seconds),
        _ => Err(ValueError::Expected("5s to 10m")),
    }
}

/// The inputs of one validation.
struct Plan<'c> {
    c: &'c Context,
    args: Args,
    disk: DiskSource,
    nodes: Vec<NodeView>,
    volumes: Vec<VolumeView>,
}

pub(crate) async fn run(c: &Context, args: Args) -> Result<ExitCode, CliError> {
    if c.no_wait {
        return Err(CliError::local(
            "this command drives the validation, so --no-wait is not supported",
        ));
    }
    let mut connection = c.connect().await?;
    let plan = Plan::new(c, &mut connection, args).await?;
    let mut report = Report::default();
    infrastructure::check_nodes(&plan, &mut connection, &mut report).await;
    infrastructure::check_volumes(&plan, &mut connection, &mut report).await?;
    tour::run(&plan, &mut connection, &mut report).await?;
    c.show(&report, report.text())?;
    Ok(report.exit_code().into())
}

impl<'c> Plan<'c> {
    async fn new(
        c: &'c Context,
        connection: &mut Connection,
        args: Args,
    ) -> Result<Plan<'c>, CliError> {
        let api = &mut connection.api;
        let mut nodes = api.node_list(NodeListRequest {}).await?.into_inner().nodes;
        let volumes = api
            .volume_list(VolumeListRequest {})
            .await?
            .into_inner()
            .volumes;
        let unknown = |kind: &str, name: &str| CliError::Refused {
            code: "E-NOTFOUND".into(),
            message: format!("there is no {kind} {name}; list them: clusterctl {kind} list"),
        };
        if let Some(name) = args
            .nodes
            .iter()
            .find(|name| nodes.iter().all(|it| it.name != **name))
        {
            return Err(unknown("node", name));
        }
        if let Some(name) = &args.volume
            && volumes.iter().all(|it| it.name != *name)
        {
            return Err(unknown("volume", name));
        }
        nodes.retain(|node| args.nodes.is_empty() || args.nodes.contains(&node.name));
        let image = args.image.clone();
        let open = move || match image {
            Some(path) => LocalImage::open(&path),
            None => LocalImage::open(guest::disk_file()?.path()),
        };
        let local = host_util::spawn_blocking(open)
            .await
            .map_err(CliError::local)??;
        local.warnings(true).into_iter().for_each(client::warn);
        Ok(Plan {
            c,
            args,
            disk: DiskSource::File(local.into()),
            nodes,
            volumes,
        })
    }

    /// Runs one step within the time limit, and shows its name meanwhile.
    async fn step<T, E: Into<CliError>>(
        &self,
        name: &str,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<T, CliError> {
        let _spinner = spinner(name);
        self.limited(name, work).await
    }

    /// Runs a step that shows its own progress.
    async fn limited<T, E: Into<CliError>>(
        &self,
        name: &str,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<T, CliError> {
        let limit = crate::operations::timeout(self.c).unwrap_or(STEP_TIMEOUT);
        match tokio::time::timeout(limit, work).await {
            Ok(result) => result.map_err(Into::into),
            Err(_) => Err(CliError::timed_out(format!(
                "{name} took more than {} s (--timeout)",
                limit.as_secs()
            ))),
        }
    }

    /// Every request needs its own ID, even if `--request-id` is given.
    fn change(&self) -> Option<proto::admin::Change> {
        Some(client::change(None, &self.c.reason))
    }
}

/// Shows a message on a terminal until the result is dropped.
fn spinner(message: &str) -> Option<indicatif::ProgressBar> {
    output::interactive().then(|| {
        let spinner = indicatif::ProgressBar::new_spinner().with_message(message.to_owned());
        spinner.enable_steady_tick(Duration::from_millis(100));
        spinner
    })
}
