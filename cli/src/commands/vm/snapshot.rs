//! `clusterctl vm snapshot`: creates, lists, describes, deletes and reverts to snapshots.

mod schedule;

use std::io::IsTerminal;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Subcommand;
use proto::admin::{
    Change, SnapshotAction, SnapshotDescribeRequest, SnapshotView, VmSnapshotRequest, VmView,
};

use super::find;
use super::query::{POLL_INTERVAL, first_event};
use crate::Context;
use crate::client::{self, CliError, Connection};
use crate::output::{self, Format};

/// Subcommands of `vm snapshot`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Take a snapshot of all of a VM's disks, even while it runs.
    #[command(after_help = "Examples:
  clusterctl vm snapshot create web before-upgrade
  clusterctl vm snapshot create web before-upgrade --memory")]
    Create {
        /// The VM's name.
        vm: String,
        /// The snapshot's name, such as before-upgrade.
        name: String,
        /// Also save memory, so that the VM can resume from this point. The VM pauses meanwhile. QEMU guests only.
        #[arg(long)]
        memory: bool,
        /// Describe the snapshot, in up to 512 bytes.
        #[arg(long, value_name = "TEXT")]
        description: Option<String>,
    },
    /// Replace a snapshot's description.
    Describe {
        /// The VM's name.
        vm: String,
        /// The snapshot's name.
        name: String,
        /// The description, in up to 512 bytes. An empty one removes it.
        description: String,
    },
    /// Take snapshots on a schedule, and delete the expired ones.
    #[command(subcommand)]
    Schedule(schedule::Command),
    /// List a VM's snapshots and the space that they use.
    List {
        /// The VM's name.
        vm: String,
        /// Include snapshots that are being deleted in JSON and YAML output too.
        #[arg(long)]
        all: bool,
    },
    /// Delete a snapshot. Its space is freed in the background.
    Delete {
        /// The VM's name.
        vm: String,
        /// The snapshot's name.
        name: String,
    },
    /// Revert a stopped VM to a snapshot. Later writes are lost, unless another snapshot has them.
    #[command(after_help = "Examples:
  clusterctl vm snapshot revert web before-upgrade
  clusterctl vm snapshot revert web --cancel")]
    Revert {
        /// The VM's name.
        vm: String,
        /// The snapshot's name.
        #[arg(required_unless_present = "cancel", default_value = "")]
        name: String,
        /// Cancel a pending revert.
        #[arg(long, conflicts_with = "name")]
        cancel: bool,
        /// Boot from the reverted disks, instead of resuming from the snapshot's memory.
        #[arg(long)]
        disks_only: bool,
    },
}

pub async fn run(c: &Context, command: Command) -> Result<ExitCode, CliError> {
    let mut connection = c.connect().await?;
    match command {
        Command::Schedule(command) => return schedule::run(c, &mut connection, command).await,
        Command::Describe {
            vm,
            name,
            description,
        } => {
            let request = SnapshotDescribeRequest {
                change: c.change(),
                vm,
                snapshot: name.clone(),
                description,
            };
            let reply = connection.templates.snapshot_describe(request).await?;
            let changed = reply.into_inner().vm.unwrap_or_default();
            c.show(&changed, format!("✔ changed the description of {name}"))?;
        }
        Command::Create {
            vm,
            name,
            memory,
            description,
        } => {
            let kind = VmSnapshotRequest {
                description: description.unwrap_or_default(),
                ..VmSnapshotRequest::default()
            };
            let taken = if memory {
                take_with_memory(c, &mut connection, &vm, &name, kind).await?
            } else {
                take_as(c, &mut connection, &vm, &name, kind).await?
            };
            match c.output {
                Format::Json => output::json(&taken)?,
                Format::Table if !taken.taken => output::text(format!(
                    "snapshot {name} is pending; see: clusterctl vm snapshot list {vm}"
                ))?,
                Format::Table => output::text(format!(
                    "✔ snapshot {name} of {vm}{}",
                    consistency(taken.quiesced)
                ))?,
            }
        }
        Command::List { vm, all } => {
            let mut snapshots =
                match send_action(c, &mut connection, &vm, SnapshotAction::Measure, "").await {
                    Ok(measured) => measured.snapshots,
                    // Viewers may not measure. Any other error repeats here.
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
                        &["NAME", "TAKEN", "USED", "KEEPS", "DESCRIPTION"],
                        snapshots.iter().map(row).collect(),
                    )?;
                }
            }
        }
        Command::Delete { vm, name } => {
            let question = format!("Delete snapshot {name} of {vm}?");
            if !confirm(c, &mut connection, (&vm, &name), &question).await? {
                return Ok(ExitCode::FAILURE);
            }
            let changed =
                send_action(c, &mut connection, &vm, SnapshotAction::Delete, &name).await?;
            c.show(&changed, format!("✔ snapshot {name} deleted"))?;
        }
        Command::Revert {
            vm, cancel: true, ..
        } => {
            let changed = send_action(c, &mut connection, &vm, SnapshotAction::Stay, "").await?;
            let words = format!(
                "✔ cancelled the revert of {vm}; if it had already begun, revert to a snapshot before you start the VM"
            );
            c.show(&changed, words)?;
        }
        Command::Revert {
            vm,
            name,
            disks_only,
            ..
        } => {
            let question = format!(
                "Revert the disks of {vm} to {name}? Later writes are lost, unless another snapshot has them."
            );
            if !confirm(c, &mut connection, (&vm, &name), &question).await? {
                return Ok(ExitCode::FAILURE);
            }
            let known = find(&mut connection, &vm).await?.snapshots;
            let known = known.into_iter().find(|it| it.name == name);
            let known = known.unwrap_or_default();
            let resumes = !disks_only && known.memory;
            let action = if resumes {
                SnapshotAction::Resume
            } else {
                SnapshotAction::Revert
            };
            if resumes && !(known.later_disks.is_empty() && known.grown_disks.is_empty()) {
                return Err(CliError::Local(format!(
                    "disks of {vm} were grown or added after {name} saved its memory; revert with --disks-only"
                )));
            }
            let changed = send_action(c, &mut connection, &vm, action, &name).await?;
            let is_changed = !(known.later_disks.is_empty() && known.grown_disks.is_empty());
            if known.restores_disks && is_changed {
                client::warn(format!(
                    "{vm} now has the disks and sizes of {name}; a later disk that no snapshot includes stays as a file on its volume"
                ));
            }
            for disk in known.later_disks.iter().filter(|_| !known.restores_disks) {
                client::warn(format!(
                    "disk {disk} was added after {name}, and keeps its data"
                ));
            }
            for disk in known.grown_disks.iter().filter(|_| !known.restores_disks) {
                client::warn(format!(
                    "disk {disk} has grown since {name}; it keeps its size, and the added part is zeroed"
                ));
            }
            let words = match changed.reverts_to.is_empty() {
                _ if resumes => format!(
                    "✔ {vm} will resume from {name}, with its memory, at the next start: clusterctl vm start {vm}"
                ),
                true => format!("✔ {vm} is unchanged since {name}"),
                false => {
                    format!(
                        "✔ {vm} will revert to {name} at the next start: clusterctl vm start {vm}"
                    )
                }
            };
            c.show(&changed, words)?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns a suffix that states whether the guest's file systems were frozen.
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
        false if snapshot.suspect => "contents (suspect)",
        false if snapshot.temporary => "contents (temporary)",
        false if snapshot.memory => "contents and memory",
        false => "contents",
    };
    vec![
        snapshot.name.clone(),
        if snapshot.taken {
            output::utc(snapshot.at_ms)
        } else {
            "pending".into()
        },
        snapshot
            .used_bytes
            .map_or_else(|| "-".into(), output::bytes),
        format!(
            "{keeps}{}",
            consistency(snapshot.quiesced.filter(|_| !snapshot.deleting))
        ),
        match (snapshot.description.as_str(), snapshot.schedule.as_str()) {
            ("", "") => String::new(),
            ("", schedule) => format!("(schedule {schedule})"),
            (text, _) => text.split_whitespace().collect::<Vec<_>>().join(" "),
        },
    ]
}

/// Derives a repeatable request ID for each snapshot, because one command may change several.
fn change(c: &Context, action: SnapshotAction, name: &str) -> Option<Change> {
    c.change_of(&format!("{}-{name}", action as i32))
}

/// Asks about a snapshot, unless it does not exist.
async fn confirm(
    c: &Context,
    connection: &mut Connection,
    (vm, name): (&str, &str),
    question: &str,
) -> Result<bool, CliError> {
    // Without a terminal, scripts keep getting the error that asks for `--yes`.
    if !c.yes && std::io::stdin().is_terminal() {
        let snapshots = find(connection, vm).await?.snapshots;
        if !snapshots.iter().any(|it| it.name == name) {
            return Err(CliError::Refused {
                code: "E-NOTFOUND".into(),
                message: format!(
                    "{vm} has no snapshot {name}; try: clusterctl vm snapshot list {vm}"
                ),
            });
        }
    }
    output::confirm(c.yes, question)
}

async fn send_action(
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
        ..VmSnapshotRequest::default()
    };
    let reply = connection.api.vm_snapshot(request).await?.into_inner();
    Ok(reply.vm.unwrap_or_default())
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
    wait_until_taken(c, connection, reply.vm.unwrap_or_default(), name).await
}

async fn take_with_memory(
    c: &Context,
    connection: &mut Connection,
    vm: &str,
    name: &str,
    kind: VmSnapshotRequest,
) -> Result<SnapshotView, CliError> {
    let request = VmSnapshotRequest {
        change: change(c, SnapshotAction::TakeWithMemory, name),
        name: vm.to_owned(),
        action: SnapshotAction::TakeWithMemory.into(),
        snapshot: name.to_owned(),
        ..kind
    };
    let reply = connection.api.vm_snapshot(request).await?.into_inner();
    let asked = reply.vm.unwrap_or_default();
    eprintln!(
        "{vm} is paused while up to {} MiB of memory are saved",
        asked.memory_mib
    );
    let snapshot = wait_until_taken(c, connection, asked, name).await?;
    if snapshot.memory {
        Ok(snapshot)
    } else {
        Err(CliError::Local(format!(
            "snapshot {name} has the disks of {vm}, but its memory was not saved; see: clusterctl vm show {vm}"
        )))
    }
}

async fn wait_until_taken(
    c: &Context,
    connection: &mut Connection,
    mut now: VmView,
    name: &str,
) -> Result<SnapshotView, CliError> {
    let vm = &now.name.clone();
    let deadline = Instant::now() + c.timeout;
    // A snapshot's ID is the index of the log entry that requested it.
    let mut requested = None;
    loop {
        let Some(known) = now.snapshots.into_iter().find(|known| known.name == name) else {
            let refusal = first_event(connection, vm, "vm.snapshot-failed", requested).await;
            let deleted = || format!("snapshot {name} of {vm} was deleted meanwhile");
            return Err(CliError::Local(refusal.unwrap_or_else(deleted)));
        };
        requested = Some(known.id);
        if known.taken || c.no_wait {
            return Ok(known);
        }
        if Instant::now() > deadline {
            return Err(CliError::timed_out(format!(
                "snapshot {name} of {vm} is still pending after {} s; it waits for a migration to end or for the storage to respond; see: clusterctl vm snapshot list {vm}",
                c.timeout.as_secs()
            )));
        }
        tokio::time::sleep(POLL_INTERVAL.max(Duration::from_millis(20))).await;
        now = find(connection, vm).await?;
    }
}
