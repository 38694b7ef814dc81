//! `clusterctl volume trash`: lists, restores and permanently deletes the disks in the trash.

use std::process::ExitCode;

use proto::admin::{
    ImageListRequest, TrashEmptyRequest, TrashListRequest, TrashRestoreRequest, TrashedFile,
};

use crate::Context;
use crate::client::{CliError, Connection};
use crate::output::{self, Format};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// List the disks in the trash, oldest first.
    List {
        /// The volume's name. Default: all volumes.
        volume: Option<String>,
    },
    /// Recreate a deleted VM with its disks, undo a restore in place, restore an image, or retain one file for another VM.
    #[command(override_usage = "\
clusterctl volume trash restore [OPTIONS] --vm NAME
       clusterctl volume trash restore [OPTIONS] VOLUME FILE")]
    #[command(after_help = "\
Examples:
  clusterctl volume trash restore --vm web
  clusterctl volume trash restore --vm web --deletion 812 --new-name web-old
  clusterctl volume trash restore vol-a web-8-0.raw")]
    Restore(RestoreArgs),
    /// Permanently delete the files in a volume's trash.
    #[command(after_help = "\
Examples:
  clusterctl volume trash empty vol-a
  clusterctl volume trash empty vol-a web-8-0.raw")]
    Empty {
        /// The volume's name.
        volume: String,
        /// Delete only this file.
        file: Option<String>,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct RestoreArgs {
    /// The volume's name.
    #[arg(required_unless_present = "vm", requires = "file", conflicts_with_all = ["vm", "deletion", "new_name"])]
    volume: Option<String>,
    /// The file's name, from `volume trash list`.
    file: Option<String>,
    /// Recreate this deleted VM, stopped, with its hardware, identity, disks, snapshots and rules. A VM that was
    /// restored in place gets its previous disks, snapshots and hardware back.
    #[arg(long, value_name = "NAME")]
    vm: Option<String>,
    /// Select one of several deleted VMs of that name, by its number in `volume trash list`. Default: the latest.
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u64).range(1..))]
    deletion: Option<u64>,
    /// Give the restored VM another name.
    #[arg(long, value_name = "NAME")]
    new_name: Option<String>,
}

pub(crate) async fn run(c: &Context, command: Command) -> Result<ExitCode, CliError> {
    let connection = &mut c.connect().await?;
    match command {
        Command::List { volume } => {
            list(c, connection, volume.unwrap_or_default()).await?;
            Ok(ExitCode::SUCCESS)
        }
        Command::Restore(args) => restore(c, connection, args).await,
        Command::Empty { volume, file } => empty(c, connection, volume, file).await,
    }
}

/// Returns the remaining time of a matching file, for a hint. The caller may lack the role to see the trash, or the
/// node may have none, so an error counts as no file.
pub(crate) async fn time_left(
    connection: &mut Connection,
    is_it: impl Fn(&TrashedFile) -> bool,
) -> Option<String> {
    let reply = connection.api.trash_list(TrashListRequest::default()).await;
    let file = reply.ok()?.into_inner().files.into_iter().find(is_it)?;
    Some(rounded(file.expires_in_s))
}

/// Describes a file that was just retained or restored.
pub(super) async fn retained_text(connection: &mut Connection, volume: &str, path: &str) -> String {
    let reply = connection.api.image_list(ImageListRequest {}).await;
    let images = reply.map(|it| it.into_inner().images).unwrap_or_default();
    match images
        .iter()
        .find(|it| it.volume == volume && it.path == path)
    {
        Some(image) => format!("✔ {path} is the image {} again", image.name),
        None => format!(
            "✔ {path} is retained on {volume}; to use it: clusterctl vm create NAME --disk {volume}:existing:{path}"
        ),
    }
}

async fn list(c: &Context, connection: &mut Connection, volume: String) -> Result<(), CliError> {
    let reply = connection
        .api
        .trash_list(TrashListRequest { volume })
        .await?;
    let reply = reply.into_inner();
    if c.output == Format::Json {
        return output::json(&reply.files);
    }
    if reply.retention_s == 0 {
        eprintln!(
            "note: the trash is off; to turn it on: clusterctl cluster set trash_retention_s=3d"
        );
    }
    let row = |file: TrashedFile| {
        vec![
            file.deletion.to_string(),
            file.vm,
            file.volume,
            file.path,
            output::bytes(file.size_bytes),
            file.reason,
            output::utc(file.deleted_at_ms),
            rounded(file.expires_in_s),
        ]
    };
    output::table_with(
        &[
            "DELETION", "VM", "VOLUME", "FILE", "SIZE", "REASON", "DELETED", "EXPIRES",
        ],
        &["DELETED", "SIZE"],
        reply.files.into_iter().map(row).collect(),
    )
}

async fn restore(
    c: &Context,
    connection: &mut Connection,
    args: RestoreArgs,
) -> Result<ExitCode, CliError> {
    if let Some(vm) = &args.vm {
        let reply = connection.api.trash_list(TrashListRequest::default()).await;
        let files = reply.map(|it| it.into_inner().files).unwrap_or_default();
        let is_it = |file: &&TrashedFile| {
            file.vm == *vm
                && matches!(file.reason.as_str(), "vm-deleted" | "disk-replaced")
                && args
                    .deletion
                    .is_none_or(|deletion| deletion == file.deletion)
        };
        let replaces = files
            .iter()
            .rfind(is_it)
            .is_some_and(|it| it.reason == "disk-replaced");
        let question = format!(
            "Give {vm} its previous disks back, in place of its current disks and snapshots?"
        );
        if replaces && !output::confirm(c.yes, &question)? {
            return Ok(ExitCode::FAILURE);
        }
    }
    let volume = args.volume.unwrap_or_default();
    let path = args.file.unwrap_or_default();
    let name = args.new_name.clone().or(args.vm.clone());
    let request = TrashRestoreRequest {
        change: c.change(),
        vm: args.vm.unwrap_or_default(),
        deletion: args.deletion.unwrap_or_default(),
        new_name: args.new_name.unwrap_or_default(),
        volume: volume.clone(),
        path: path.clone(),
    };
    let reply = connection.api.trash_restore(request).await;
    let mut reply = reply.map_err(CliError::from);
    if let Err(CliError::Refused { message, .. }) = &mut reply
        && name.is_some()
        && message.ends_with("already exists; choose another name")
    {
        message.push_str(" with --new-name");
    }
    let done = reply?;
    let text = match name {
        Some(name) => format!("✔ {name} is restored; start it: clusterctl vm start {name}"),
        None => retained_text(connection, &volume, &path).await,
    };
    c.print(&done.into_inner(), text)
}

async fn empty(
    c: &Context,
    connection: &mut Connection,
    volume: String,
    path: Option<String>,
) -> Result<ExitCode, CliError> {
    let request = TrashListRequest {
        volume: volume.clone(),
    };
    let files = connection.api.trash_list(request).await?.into_inner().files;
    let count = output::counted(files.len() as u64, "file");
    let what = path.clone().unwrap_or(count);
    let question = format!("Permanently delete {what} in the trash of {volume}?");
    if !files.is_empty() && !output::confirm(c.yes, &question)? {
        return Ok(ExitCode::FAILURE);
    }
    let text = format!("✔ deleting {what} from {volume}");
    let request = TrashEmptyRequest {
        change: c.change(),
        volume,
        path,
        // Files that arrive while the question is open were not confirmed. No deletion is the first log entry.
        through: files.last().map_or(1, |file| file.deletion),
    };
    let done = connection.api.trash_empty(request).await?;
    c.print(&done.into_inner(), text)
}

/// Formats a duration in one unit, rounded down.
pub(crate) fn rounded(seconds: u32) -> String {
    match seconds {
        0..120 => format!("{seconds}s"),
        120..7_200 => format!("{}m", seconds / 60),
        7_200..604_800 => format!("{}h", seconds / 3_600),
        _ => format!("{}d", seconds / 86_400),
    }
}
