//! `clusterctl vm snapshot`: what a machine's disks held at some moments.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Subcommand;
use proto::admin::{Change, SnapshotAction, SnapshotView, VmSnapshotRequest, VmView};

use super::{LOOK, find};
use crate::Context;
use crate::client::{CliError, Connection};
use crate::output::{self, Format};

/// What can be done with snapshots.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Take one of all its disks, at one moment, while it runs.
    #[command(alias = "take")]
    Create {
        /// The machine.
        vm: String,
        /// The snapshot's name, such as before-upgrade.
        name: String,
        /// Also save memory, so that the VM can resume from this point. The VM pauses meanwhile. QEMU guests only.
        #[arg(long)]
        memory: bool,
    },
    /// List a VM's snapshots and the space that they use.
    #[command(alias = "ls")]
    List {
        /// The machine.
        vm: String,
        /// Include snapshots that are being deleted in JSON and YAML output too.
        #[arg(long)]
        all: bool,
    },
    /// Delete a snapshot. Its space is freed in the background.
    #[command(alias = "rm")]
    Delete {
        /// The machine.
        vm: String,
        /// The snapshot.
        name: String,
    },
    /// Have a machine that is off go back to one: what was written since is lost, unless another snapshot has it.
    #[command(visible_aliases = ["rollback", "restore"])]
    Revert {
        /// The machine.
        vm: String,
        /// The snapshot.
        #[arg(required_unless_present = "cancel", default_value = "")]
        name: String,
        /// It is to stay as it is, after all.
        #[arg(long, conflicts_with = "name")]
        cancel: bool,
        /// It boots, though the snapshot has its memory.
        #[arg(long)]
        disks_only: bool,
    },
}

/// Does it.
///
/// # Errors
/// What the node refused.
pub async fn run(c: &Context, command: Command) -> Result<ExitCode, CliError> {
    let mut connection = c.connect().await?;
    match command {
        Command::Create { vm, name, memory } => {
            let taken = match memory {
                true => take_with_memory(c, &mut connection, &vm, &name).await?,
                false => take(c, &mut connection, &vm, &name, false).await?,
            };
            match c.output {
                Format::Json => output::json(&taken)?,
                Format::Table if !taken.taken => output::text(format!(
                    "{name} is taken as soon as it can be; look: clusterctl vm snapshot list {vm}"
                ))?,
                Format::Table => output::text(format!(
                    "✔ snapshot {name} of {vm}{}",
                    consistency(taken.quiesced)
                ))?,
            }
        }
        Command::List { vm, all } => {
            let mut snapshots =
                match ask(c, &mut connection, &vm, SnapshotAction::Measure, "").await {
                    Ok(measured) => measured.snapshots,
                    // Viewers may not measure, and older servers cannot. Any other error repeats here.
                    Err(_) => find(&mut connection, &vm).await?.snapshots,
                };
            match c.output {
                Format::Json => {
                    // Scripts expect a deleted snapshot to be gone from the list.
                    snapshots.retain(|snapshot| all || !snapshot.deleting);
                    output::json(&snapshots)?;
                }
                Format::Table => {
                    output::table(
                        &["NAME", "TAKEN", "USED", "KEEPS"],
                        snapshots.iter().map(row).collect(),
                    )?;
                }
            }
        }
        Command::Delete { vm, name } => {
            if !output::confirm(c.yes, &format!("Delete snapshot {name} of {vm}?"))? {
                return Ok(ExitCode::FAILURE);
            }
            let changed = ask(c, &mut connection, &vm, SnapshotAction::Delete, &name).await?;
            c.tell(&changed, format!("✔ snapshot {name} deleted"))?;
        }
        Command::Revert {
            vm, cancel: true, ..
        } => {
            let changed = ask(c, &mut connection, &vm, SnapshotAction::Stay, "").await?;
            let words = format!(
                "✔ {vm} stays as it is; where it had begun to go back, have it go back to a snapshot before it runs"
            );
            c.tell(&changed, words)?;
        }
        Command::Revert {
            vm,
            name,
            disks_only,
            ..
        } => {
            let question = format!(
                "Have the disks of {vm} go back to {name}? What was written since is lost, unless another snapshot has it."
            );
            if !output::confirm(c.yes, &question)? {
                return Ok(ExitCode::FAILURE);
            }
            let known = find(&mut connection, &vm).await?.snapshots;
            let resumes = !disks_only && known.iter().any(|it| it.name == name && it.memory);
            let action = if resumes {
                SnapshotAction::Resume
            } else {
                SnapshotAction::Revert
            };
            let changed = ask(c, &mut connection, &vm, action, &name).await?;
            let words = match changed.reverts_to.is_empty() {
                _ if resumes => format!(
                    "✔ {vm} goes on from {name}, with its memory, when it starts: clusterctl vm start {vm}"
                ),
                true => format!("✔ {vm} is still as it was at {name}"),
                false => {
                    format!("✔ {vm} goes back to {name} when it starts: clusterctl vm start {vm}")
                }
            };
            c.tell(&changed, words)?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// A suffix that says whether the guest's file systems were frozen.
pub(super) fn consistency(quiesced: Option<bool>) -> &'static str {
    match quiesced {
        Some(true) => " (quiesced)",
        Some(false) => " (crash-consistent: no guest agent froze the file systems)",
        None => "",
    }
}

fn row(snapshot: &SnapshotView) -> Vec<String> {
    let keeps = match snapshot.changes_only {
        _ if snapshot.deleting => "deleting",
        true => "change tracker",
        false if snapshot.temporary => "contents (temporary)",
        false if snapshot.memory => "contents and memory",
        false => "contents",
    };
    vec![
        snapshot.name.clone(),
        match snapshot.taken {
            true => output::utc(snapshot.at_ms),
            false => "not yet".into(),
        },
        snapshot
            .used_bytes
            .map_or_else(|| "-".into(), output::bytes),
        format!(
            "{keeps}{}",
            consistency(snapshot.quiesced.filter(|_| !snapshot.deleting))
        ),
    ]
}

/// One command line may change several: each has an id of its own, and the same again if it is repeated.
fn change(c: &Context, action: SnapshotAction, name: &str) -> Option<Change> {
    c.change_of(&format!("{}-{name}", action as i32))
}

/// Changes a machine's snapshots.
///
/// # Errors
/// What the node refused.
pub async fn ask(
    c: &Context,
    connection: &mut Connection,
    vm: &str,
    action: SnapshotAction,
    name: &str,
) -> Result<VmView, CliError> {
    let request = VmSnapshotRequest {
        change: change(c, action, name),
        name: vm.to_owned(),
        action: action.into(),
        snapshot: name.to_owned(),
        changes_only: false,
        temporary: false,
    };
    let reply = connection.api.vm_snapshot(request).await?.into_inner();
    Ok(reply.vm.unwrap_or_default())
}

/// Takes a snapshot, and waits until it is taken.
///
/// # Errors
/// What the node refused, or when it takes too long.
pub async fn take(
    c: &Context,
    connection: &mut Connection,
    vm: &str,
    name: &str,
    changes_only: bool,
) -> Result<SnapshotView, CliError> {
    let kind = VmSnapshotRequest {
        changes_only,
        ..VmSnapshotRequest::default()
    };
    take_as(c, connection, vm, name, kind).await
}

/// Takes a snapshot that the cluster may delete if this process dies before it has.
pub(super) async fn take_temporary(
    c: &Context,
    connection: &mut Connection,
    vm: &str,
    name: &str,
) -> Result<SnapshotView, CliError> {
    let kind = VmSnapshotRequest {
        temporary: true,
        ..VmSnapshotRequest::default()
    };
    take_as(c, connection, vm, name, kind).await
}

async fn take_as(
    c: &Context,
    connection: &mut Connection,
    vm: &str,
    name: &str,
    kind: VmSnapshotRequest,
) -> Result<SnapshotView, CliError> {
    let request = VmSnapshotRequest {
        change: change(c, SnapshotAction::Take, name),
        name: vm.to_owned(),
        action: SnapshotAction::Take.into(),
        snapshot: name.to_owned(),
        ..kind
    };
    let reply = connection.api.vm_snapshot(request).await?.into_inner();
    taken(c, connection, reply.vm.unwrap_or_default(), name).await
}

async fn take_with_memory(
    c: &Context,
    connection: &mut Connection,
    vm: &str,
    name: &str,
) -> Result<SnapshotView, CliError> {
    let asked = ask(c, connection, vm, SnapshotAction::TakeWithMemory, name).await?;
    eprintln!(
        "{vm} stands still while up to {} MiB of memory are saved",
        asked.memory_mib
    );
    let snapshot = taken(c, connection, asked, name).await?;
    match snapshot.memory {
        true => Ok(snapshot),
        false => Err(CliError::Local(format!(
            "snapshot {name} has the disks of {vm} and not its memory; why: clusterctl vm show {vm}"
        ))),
    }
}

async fn taken(
    c: &Context,
    connection: &mut Connection,
    mut now: VmView,
    name: &str,
) -> Result<SnapshotView, CliError> {
    let vm = &now.name.clone();
    let deadline = Instant::now() + c.timeout;
    loop {
        let known = now.snapshots.into_iter().find(|known| known.name == name);
        let known = known.ok_or_else(|| {
            CliError::Local(format!("snapshot {name} of {vm} was deleted meanwhile"))
        })?;
        if known.taken || c.no_wait {
            return Ok(known);
        }
        if Instant::now() > deadline {
            return Err(CliError::timed_out(format!(
                "snapshot {name} of {vm} is not taken after {} s: a machine that moves, or whose storage does not answer, has it afterwards; look: clusterctl vm snapshot list {vm}",
                c.timeout.as_secs()
            )));
        }
        tokio::time::sleep(LOOK.max(Duration::from_millis(20))).await;
        now = find(connection, vm).await?;
    }
}
