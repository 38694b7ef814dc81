//! `clusterctl cluster backup`: backs up and restores the cluster state.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Subcommand;
use proto::admin::{
    BackupCreateRequest, BackupListRequest, BackupReadRequest, BackupRestoreRequest,
    BackupVerifyReply, BackupVerifyRequest,
};

use crate::Context;
use crate::client::{CliError, Connection};
use crate::output::{self, Format};

/// Subcommands of `cluster backup`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Back up the cluster's state on the connected node.
    #[command(after_help = "Examples:
  clusterctl cluster backup create --to lab.backup")]
    Create {
        /// Also save the backup to this local file.
        #[arg(long, value_name = "FILE")]
        to: Option<PathBuf>,
    },
    /// List the connected node's backups. Each node keeps its own.
    List,
    /// Read a whole backup to verify it, and summarize its contents.
    Verify {
        /// A name from `cluster backup list`, or a path on the connected node.
        name: String,
    },
    /// Restore the cluster from a backup when no other node is left. This host's node must not
    /// belong to a cluster.
    ///
    /// The command acts on this host's node, through its socket, and ignores contexts.
    Restore {
        /// The backup file on this host.
        file: PathBuf,
        /// Read the recovery key from this file (mode 0600). The key was printed by `cluster init`
        /// or by a later `ca rotate --root`. Default: `BATON_RECOVERY_KEY`, then a prompt.
        #[arg(long, value_name = "FILE")]
        recovery_key_file: Option<PathBuf>,
        /// Confirm that all hosts of the old cluster are powered off or reinstalled, so that no
        /// guest can still run there, and skip the wait.
        #[arg(long)]
        hosts_are_off: bool,
    },
}

pub async fn run(c: &Context, command: Command) -> Result<ExitCode, CliError> {
    match command {
        Command::Create { to } => {
            if let Some(path) = &to {
                crate::output_file::check_replaceable(path, "a cluster backup", b"BATONSN")?;
            }
            let mut connection = c.connect().await?;
            let written = connection.api.backup_create(BackupCreateRequest {}).await?;
            let written = written.into_inner();
            if let Some(path) = &to {
                fetch(&mut connection, &written.name, path).await?;
            }
            let places = to.map(|path| path.display().to_string());
            let volume = Some(written.volume.clone()).filter(|volume| !volume.is_empty());
            let places: Vec<String> = volume.into_iter().chain(places).collect();
            match c.output {
                Format::Json => output::json(&written)?,
                Format::Table => output::text(format!(
                    "✔ {} · {}{}",
                    written.name,
                    output::bytes(written.size_bytes),
                    match places.join(", ") {
                        none if none.is_empty() => none,
                        places => format!(" · also in {places}"),
                    }
                ))?,
            }
            if !written.not_on_volume.is_empty() {
                eprintln!(
                    "cannot copy the backup to the backup volume: {}",
                    written.not_on_volume
                );
                return Ok(ExitCode::FAILURE);
            }
        }
        Command::List => {
            let mut connection = c.connect().await?;
            let listed = connection.api.backup_list(BackupListRequest {}).await?;
            let listed = listed.into_inner();
            match c.output {
                Format::Json => output::json(&listed)?,
                Format::Table => {
                    let rows = listed.backups.iter().map(|backup| {
                        vec![
                            backup.name.clone(),
                            output::utc(backup.at_ms),
                            output::bytes(backup.size_bytes),
                            listed.node.clone(),
                        ]
                    });
                    output::table(&["NAME", "CREATED", "SIZE", "NODE"], rows.collect())?;
                    warn_of_future_dates(&listed.backups);
                }
            }
        }
        Command::Verify { name } => {
            let request = BackupVerifyRequest { name: name.clone() };
            let verified = c.connect().await?.api.backup_verify(request).await?;
            print_summary(c, &name, "is intact", &verified.into_inner())?;
        }
        Command::Restore {
            file,
            recovery_key_file,
            hosts_are_off,
        } => {
            let socket = c.given.socket()?;
            let question = "All VMs in the backup will restart on this host's node, and no other node of the old cluster may ever be started again. Restore?";
            if !output::confirm(c.yes, question)? {
                return Ok(ExitCode::FAILURE);
            }
            let path = std::path::absolute(&file)?;
            let request = BackupRestoreRequest {
                change: c.change(),
                path: path.display().to_string(),
                recovery_key: super::ca::recovery_key(recovery_key_file)?
                    .expose()
                    .to_owned(),
                hosts_are_off,
            };
            if c.output == Format::Table && !hosts_are_off {
                eprintln!(
                    "waiting one to two minutes, because a VM may still be running on an unreachable host (--hosts-are-off skips this)"
                );
            }
            let mut connection = Connection::open(&socket).await?;
            let restored = connection.api.backup_restore(request).await?.into_inner();
            print_summary(
                c,
                &restored.cluster_name,
                "is restored on this node",
                &restored,
            )?;
            if c.output == Format::Table {
                output::text(
                    "  all users are disabled and all tokens have expired, because some may have been revoked since the backup\n  \
                     next, on this host: clusterctl user set NAME --enabled, or clusterctl token create NAME --role admin\n  \
                     then: clusterctl status; for each other host: clusterctl node add NAME",
                )?;
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// The list is sorted by date, so such a backup looks like the newest one.
fn warn_of_future_dates(backups: &[proto::admin::BackupView]) {
    const CLOCK_SKEW_MS: u64 = 5 * 60_000;
    let latest_ms = crate::span::now_ms() + CLOCK_SKEW_MS;
    for backup in backups.iter().filter(|it| it.at_ms > latest_ms) {
        eprintln!(
            "warning: {} is dated in the future, and may be older than the others; check the clocks",
            backup.name
        );
    }
}

fn print_summary(
    c: &Context,
    what: &str,
    how: &str,
    found: &BackupVerifyReply,
) -> Result<(), CliError> {
    match c.output {
        Format::Json => output::json(found),
        Format::Table => output::text(format!(
            "✔ {what} {how}: cluster {} as of entry {}, {}, {}, {}",
            found.cluster_name,
            found.applied_index,
            output::counted(found.nodes, "node"),
            output::counted(found.vms, "VM"),
            output::counted(found.volumes, "volume"),
        )),
    }
}

/// Downloads a backup, which has guests' user data and users' password verifiers, to a private file.
async fn fetch(connection: &mut Connection, name: &str, path: &Path) -> Result<(), CliError> {
    let mut bytes: Vec<u8> = Vec::new();
    loop {
        let request = BackupReadRequest {
            name: name.to_owned(),
            offset: bytes.len() as u64,
        };
        let part = connection.api.backup_read(request).await?.into_inner().data;
        if part.is_empty() {
            return Ok(crate::private_file::write(path, &bytes)?);
        }
        bytes.extend_from_slice(&part);
    }
}
