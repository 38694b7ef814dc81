//! `clusterctl vm`: machines.

mod backup;
mod clone;
mod cloud_init;
mod console;
pub mod create;
mod export;
mod import;
mod set;
mod snapshot;

use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Subcommand;
use proto::admin::{
    HotGuest, Transport, VmDeleteRequest, VmListRequest, VmMigrateRequest, VmResizeRequest,
    VmStartRequest, VmState, VmStopRequest, VmView,
};

use crate::Context;
use crate::client::{CliError, Connection};
use crate::commands::migration;
use crate::output::{self, Format};

pub use create::parse_bytes;

/// How often a machine is looked at while it starts or stops.
const LOOK: Duration = Duration::from_millis(50);

/// What can be done with machines.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Make a machine, and its disks.
    Create(Box<create::CreateArgs>),
    /// Every machine.
    #[command(alias = "ls")]
    List,
    /// One machine, whole.
    Show {
        /// Its name.
        name: String,
    },
    /// Change its processors, memory, priority or policies.
    Set {
        /// Its name.
        name: String,
        /// What is to be otherwise.
        #[command(flatten)]
        args: set::SetArgs,
    },
    /// Run it, on the best node.
    Start {
        /// Its name.
        name: String,
        /// On this node, if it can take it.
        #[arg(long, value_name = "NODE", default_value = "")]
        on: String,
    },
    /// Stop it.
    Stop {
        /// Its name.
        name: String,
        /// At once, without asking the guest.
        #[arg(long)]
        force: bool,
    },
    /// Forget it and delete its disks.
    #[command(alias = "rm")]
    Delete {
        /// Its name.
        name: String,
        /// Leave the disk files on their volumes.
        #[arg(long)]
        keep_disks: bool,
    },
    /// Have a disk grow, while it runs: clusterctl vm resize web-1 80GiB. Then the guest's partition and file system can.
    Resize {
        /// Its name.
        name: String,
        /// How large the disk is to be.
        #[arg(value_parser = parse_bytes)]
        size: u64,
        /// Which disk, from 0: clusterctl vm show.
        #[arg(long, value_name = "NUMBER", default_value_t = 0)]
        disk: u32,
    },
    /// Its serial console; Ctrl-] leaves.
    Console {
        /// Its name.
        name: String,
    },
    /// What its disks held at some moments: take, list, delete, go back.
    #[command(subcommand)]
    Snapshot(snapshot::Command),
    /// Copy its disks into files here, while it runs: qcow2, and after the first time only what has changed.
    Backup(backup::BackupArgs),
    /// Let programs here have its disks, in place of its guest: copy them, look into them, repair them.
    Export(export::ExportArgs),
    /// Make another machine, as one is now; it may run meanwhile.
    Clone(clone::CloneArgs),
    /// Make a machine that libvirt or Proxmox VE has, by the file that describes it and its disks' files; or one of an OVA.
    Import(import::ImportArgs),
    /// Make a machine from a backup.
    Restore(backup::RestoreArgs),
    /// Move it to another node while it runs.
    Migrate(MigrateArgs),
    /// Move a machine's disks to another volume while it runs; it stays on its node.
    MoveStorage(MoveStorageArgs),
}

/// Has a disk grow, and waits for it where the machine runs.
async fn resize(c: &Context, name: &str, size_bytes: u64, disk: u32) -> Result<ExitCode, CliError> {
    let mut connection = c.connect().await?;
    let request = VmResizeRequest {
        change: c.change(),
        name: name.to_owned(),
        disk,
        size_bytes,
    };
    let mut vm = connection.api.vm_resize(request).await?.into_inner().vm;
    let deadline = Instant::now() + c.timeout;
    let size = output::bytes(size_bytes);
    let words = loop {
        let now = vm.clone().unwrap_or_default();
        let known = now.disks.get(disk as usize);
        if known.is_none_or(|known| known.size_bytes >= size_bytes && known.grows_to == 0) {
            break format!("✔ disk {disk} of {name} has {size}");
        }
        if now.state() != VmState::Running || c.no_wait {
            break format!("✔ disk {disk} of {name} grows to {size} when it runs next");
        }
        if Instant::now() > deadline {
            return Err(CliError::timed_out(format!(
                "disk {disk} of {name} does not grow within {} s; look: clusterctl why {name}",
                c.timeout.as_secs()
            )));
        }
        tokio::time::sleep(LOOK).await;
        vm = Some(find(&mut connection, name).await?);
    };
    match c.output {
        Format::Json => output::json(&vm)?,
        Format::Table => output::text(words)?,
    }
    Ok(ExitCode::SUCCESS)
}

/// `vm move-storage`.
#[derive(Debug, clap::Args)]
pub struct MoveStorageArgs {
    /// The machine.
    name: String,
    /// The volume: clusterctl volume list.
    #[arg(long, value_name = "VOLUME")]
    to_volume: String,
    /// At most this many bytes a second: 100MiB.
    #[arg(long, default_value = "0", value_parser = parse_bytes)]
    bandwidth: u64,
    /// Only check whether it could, and name everything that is in the way.
    #[arg(long, visible_alias = "check")]
    dry_run: bool,
}

/// `migrate`.
#[derive(Debug, clap::Args)]
pub struct MigrateArgs {
    /// The machine.
    name: String,
    /// Where to; the best node when left out.
    #[arg(long, default_value = "")]
    to: String,
    /// TCP connections.
    #[arg(long, default_value_t = 0)]
    channels: u32,
    /// At most this many bytes a second: 100MiB.
    #[arg(long, default_value = "0", value_parser = parse_bytes)]
    bandwidth: u64,
    /// Ceiling of the blackout, ms.
    #[arg(long, default_value_t = 0)]
    downtime_max_ms: u32,
    /// When its guest writes faster than its memory gets across: slow it down, leave it and give up, stop it for a minute at
    /// most, or let it go over at once and fetch the rest as it needs it (post-copy: until it has, it is lost with either
    /// node). Left out: as the machine or the cluster says.
    #[arg(long, value_name = "WHAT", value_parser = create::hot_guest)]
    hot_guest: Option<HotGuest>,
    /// How its memory gets across: tcp (one connection, as it is), compression (packed wherever that is quicker),
    /// multichannel (the same over more connections, to all addresses of the destination), or rdma (as many, by RDMA where both
    /// hosts can). Left out: as the machine, its node or the cluster says.
    #[arg(long, value_name = "HOW", value_parser = create::transport)]
    transport: Option<Transport>,
    /// Its disks go along that the new node does not reach: to the volume there that is most like theirs, while it runs.
    #[arg(long)]
    with_storage: bool,
    /// All of its disks go to that volume.
    #[arg(long, value_name = "VOLUME", default_value = "")]
    to_volume: String,
    /// Only check whether it could, and name everything that is in the way.
    #[arg(long, visible_alias = "check")]
    dry_run: bool,
}

/// Does it.
///
/// # Errors
/// What the node refused.
pub async fn run(c: &Context, command: Command) -> Result<ExitCode, CliError> {
    match command {
        Command::Create(args) => create::run(c, &args).await,
        Command::Resize { name, size, disk } => resize(c, &name, size, disk).await,
        Command::Clone(args) => clone::run(c, args).await,
        Command::Set { name, args } => set::run(c, name, &args).await,
        Command::List => {
            let vms = list(&mut c.connect().await?, "").await?;
            match c.output {
                Format::Json => output::json(&vms)?,
                Format::Table => output::table_with(
                    &[
                        "NAME", "STATE", "NODE", "CPU", "MEMORY", "DISKS", "TOKEN", "FAILOVER",
                        "PRIORITY",
                    ],
                    &["PRIORITY", "TOKEN", "FAILOVER"],
                    vms.iter().map(row).collect(),
                )?,
            }
            Ok(ExitCode::SUCCESS)
        }
        Command::Show { name } => {
            let vm = find(&mut c.connect().await?, &name).await?;
            match c.output {
                Format::Json => output::json(&vm)?,
                Format::Table => output::text(describe(&vm))?,
            }
            Ok(ExitCode::SUCCESS)
        }
        Command::Start { name, on } => {
            let mut connection = c.connect().await?;
            connection
                .api
                .vm_start(VmStartRequest {
                    change: c.change(),
                    name: name.clone(),
                    node: on,
                })
                .await?;
            settle(c, &mut connection, &name, VmState::Running).await
        }
        Command::Stop { name, force } => {
            let mut connection = c.connect().await?;
            connection
                .api
                .vm_stop(VmStopRequest {
                    change: c.change(),
                    name: name.clone(),
                    force,
                })
                .await?;
            settle(c, &mut connection, &name, VmState::Stopped).await
        }
        Command::Delete { name, keep_disks } => {
            let mut connection = c.connect().await?;
            // One that is not there is refused below, or was deleted by this very request before.
            let known = find(&mut connection, &name).await.ok();
            let disks = known.map(|vm| vm.disks).unwrap_or_default();
            // Files have no `/` there.
            let (devices, files): (Vec<_>, Vec<_>) =
                disks.iter().partition(|disk| disk.path.starts_with('/'));
            let what = match keep_disks || (files.is_empty() && !devices.is_empty()) {
                true => "",
                false => " and its disks",
            };
            let stays: String = devices
                .iter()
                .map(|disk| format!("; {} ({}) keeps its content", disk.volume, disk.path))
                .collect();
            if !output::confirm(c.yes, &format!("Delete {name}{what}{stays}?"))? {
                return Ok(ExitCode::FAILURE);
            }
            let request = VmDeleteRequest {
                change: c.change(),
                name: name.clone(),
                keep_disks,
            };
            let done = connection.api.vm_delete(request).await?.into_inner();
            match c.output {
                Format::Json => output::json(&done)?,
                Format::Table => output::text(format!("✔ {name}{what} deleted{stays}"))?,
            }
            Ok(ExitCode::SUCCESS)
        }
        Command::Console { name } => console::run(c, name).await,
        Command::Snapshot(command) => snapshot::run(c, command).await,
        Command::Backup(args) => backup::run(c, args).await,
        Command::Import(args) => import::run(c, args).await,
        Command::Restore(args) => backup::restore(c, args).await,
        Command::Export(args) => export::run(c, args).await,
        Command::Migrate(args) => migrate(c, args).await,
        Command::MoveStorage(args) => move_storage(c, args).await,
    }
}

async fn list(connection: &mut Connection, name: &str) -> Result<Vec<VmView>, CliError> {
    proto::pages::all(async |page| {
        let name = name.to_owned();
        let request = VmListRequest { name, page };
        let reply = connection.api.vm_list(request).await?.into_inner();
        Ok((reply.vms, reply.next_page))
    })
    .await
}

/// The machine of that name.
///
/// # Errors
/// When there is none.
pub async fn find(connection: &mut Connection, name: &str) -> Result<VmView, CliError> {
    list(connection, name)
        .await?
        .pop()
        .ok_or_else(|| CliError::Refused {
            code: "E-NOTFOUND".into(),
            message: format!("there is no machine {name}; try: clusterctl vm list"),
        })
}

/// Waits until the machine is in that state and prints it.
async fn settle(
    c: &Context,
    connection: &mut Connection,
    name: &str,
    state: VmState,
) -> Result<ExitCode, CliError> {
    let vm = if c.no_wait {
        find(connection, name).await?
    } else {
        wait_for(connection, name, state, c.timeout).await?
    };
    match c.output {
        Format::Json => output::json(&vm)?,
        Format::Table if c.no_wait => output::text(format!(
            "{name} is {}, and should be {state}; look: clusterctl vm show {name}",
            vm.state()
        ))?,
        Format::Table if state == VmState::Running => {
            output::text(format!("✔ {name} runs on {} under t{}", vm.node, vm.token))?;
        }
        Format::Table => output::text(format!("✔ {name} is {state}"))?,
    }
    Ok(ExitCode::SUCCESS)
}

/// Waits until a machine is in a state; a machine that is held will not get there.
///
/// # Errors
/// When it is held, or the time is over.
pub async fn wait_for(
    connection: &mut Connection,
    name: &str,
    state: VmState,
    timeout: Duration,
) -> Result<VmView, CliError> {
    let deadline = Instant::now() + timeout;
    loop {
        let vm = match find(connection, name).await {
            // The node that was asked is gone: another one knows as much.
            Err(error) if error.is_about_the_connection() && Instant::now() < deadline => {
                connection.open_again().await?;
                continue;
            }
            found => found?,
        };
        if vm.state() == state {
            return Ok(vm);
        }
        if !vm.held.is_empty() && state == VmState::Running {
            return Err(CliError::Refused {
                code: "E-HELD".into(),
                message: format!("{name} does not run: {}", vm.held),
            });
        }
        if Instant::now() > deadline {
            return Err(CliError::Refused {
                code: "E-TIMEOUT".into(),
                message: format!(
                    "{name} is {}, not {state}, after {} s; see: clusterctl why vm/{name}",
                    vm.state(),
                    timeout.as_secs()
                ),
            });
        }
        tokio::time::sleep(LOOK).await;
    }
}

fn row(vm: &VmView) -> Vec<String> {
    let disks: u64 = vm.disks.iter().map(|disk| disk.size_bytes).sum();
    vec![
        vm.name.clone(),
        vm.state().to_string(),
        vm.node.clone(),
        vm.vcpus.to_string(),
        format!("{} MiB", vm.memory_mib),
        if vm.disks.is_empty() {
            String::new()
        } else {
            output::bytes(disks)
        },
        format!("t{}", vm.token),
        if vm.failover {
            "restart".into()
        } else {
            "off".into()
        },
        vm.priority.to_string(),
    ]
}

fn describe(vm: &VmView) -> String {
    let mut lines = vec![
        format!(
            "{}  {}{}",
            vm.name,
            vm.state(),
            if vm.node.is_empty() {
                String::new()
            } else {
                format!(" on {}", vm.node)
            }
        ),
        format!(
            "size         {}, {} MiB",
            output::counted(vm.vcpus, "vCPU"),
            vm.memory_mib
        ),
        format!(
            "ownership    token t{} since entry {} ({}), should be {}",
            vm.token, vm.since_index, vm.cause, vm.desired
        ),
    ];
    let tags = vm.spec.as_ref().map_or(&[][..], |spec| &spec.tags);
    if !tags.is_empty() {
        lines.push(format!("tags         {}", tags.join(", ")));
    }
    if !vm.held.is_empty() {
        lines.push(format!("held         {}", vm.held));
    }
    if !vm.memory_on.is_empty() {
        lines.push(format!(
            "needs        {}: a part of its memory is still there",
            vm.memory_on
        ));
    }
    if !vm.storage_says.is_empty() {
        lines.push(format!("waits        {}", vm.storage_says));
    }
    for disk in &vm.disks {
        lines.push(format!(
            "disk         {}:{} {} ({})",
            disk.volume,
            disk.path,
            output::bytes(disk.size_bytes),
            disk.state()
        ));
    }
    let shown = vm.snapshots.iter().filter(|known| !known.changes_only);
    let snapshots: Vec<&str> = shown.map(|known| known.name.as_str()).collect();
    if !snapshots.is_empty() {
        lines.push(format!("snapshots    {}", snapshots.join(", ")));
    }
    if !vm.reverts_to.is_empty() {
        lines.push(format!(
            "goes back    to snapshot {} when it starts",
            vm.reverts_to
        ));
    }
    if let Some(migration) = &vm.migration {
        lines.push(format!(
            "migration    {} → {}: {} {}",
            migration.from,
            migration.to,
            migration.state(),
            migration.stage
        ));
    }
    if let Some(guest) = &vm.guest {
        lines.push(format!(
            "guest says   {} steps, {} memory and {} disk checks, {} errors{}, flushed block {}, longest gap {}",
            guest.steps,
            guest.memory_checks,
            guest.disk_checks,
            guest.errors,
            if guest.error.is_empty() { String::new() } else { format!(" ({})", guest.error) },
            guest.flushed,
            output::micros(guest.longest_gap_us),
        ));
    }
    lines.push(format!("why here     clusterctl why vm/{}", vm.name));
    lines.join("\n")
}

async fn move_storage(c: &Context, args: MoveStorageArgs) -> Result<ExitCode, CliError> {
    let vm = find(&mut c.connect().await?, &args.name).await?;
    if vm.node.is_empty() {
        return Err(CliError::Local(format!(
            "{} does not run, and its disks move with a running machine: clusterctl vm start {}",
            vm.name, vm.name
        )));
    }
    let request = VmMigrateRequest {
        change: c.change(),
        name: args.name,
        to: vm.node,
        bandwidth_max_bytes_s: args.bandwidth,
        to_volume: args.to_volume,
        dry_run: args.dry_run,
        ..VmMigrateRequest::default()
    };
    begin_migration(c, request).await
}

/// `clusterctl migrate`.
///
/// # Errors
/// What the node refused.
pub async fn migrate(c: &Context, args: MigrateArgs) -> Result<ExitCode, CliError> {
    let request = VmMigrateRequest {
        change: c.change(),
        name: args.name,
        to: args.to,
        channels: args.channels,
        bandwidth_max_bytes_s: args.bandwidth,
        downtime_max_ms: args.downtime_max_ms,
        hot_guest: args.hot_guest.unwrap_or_default().into(),
        transport: args.transport.unwrap_or_default().into(),
        with_storage: args.with_storage,
        to_volume: args.to_volume,
        dry_run: args.dry_run,
    };
    begin_migration(c, request).await
}

async fn begin_migration(c: &Context, request: VmMigrateRequest) -> Result<ExitCode, CliError> {
    let mut connection = c.connect().await?;
    let dry_run = request.dry_run;
    let reply = connection.api.vm_migrate(request).await?.into_inner();
    if c.output == Format::Table {
        let passed = reply.checks.iter().filter(|check| check.passed).count();
        eprintln!("Checks    {passed} of {} passed", reply.checks.len());
        for check in &reply.checks {
            if !check.passed {
                eprintln!("  ✘ {}: {}", check.name, check.detail);
            } else if dry_run {
                eprintln!("  ✔ {}", check.name);
            }
        }
        eprintln!(
            "Predicted {} · blackout ≤ {} ms",
            output::millis(reply.predicted_ms),
            reply.predicted_blackout_ms
        );
    }
    if dry_run {
        if c.output == Format::Json {
            output::json(&reply)?;
        }
        let good = reply.checks.iter().all(|check| check.passed);
        return Ok(if good {
            ExitCode::SUCCESS
        } else {
            ExitCode::FAILURE
        });
    }
    let Some(view) = reply.migration else {
        return Err(CliError::Local(
            "the node accepted the migration but did not name it".into(),
        ));
    };
    if c.no_wait {
        match c.output {
            Format::Json => output::json(&view)?,
            Format::Table => output::text(format!(
                "{} is queued: clusterctl migration watch {}",
                view.id, view.id
            ))?,
        }
        return Ok(ExitCode::SUCCESS);
    }
    let end = migration::follow(&mut connection, &view.id, c.timeout).await?;
    migration::print_end(c, &end)
}

#[cfg(test)]
mod tests {
    use proto::admin::VmSpec;

    use super::*;

    #[test]
    fn a_machines_tags_are_shown_and_none_are_not() {
        let vm = |tags: &[&str]| VmView {
            name: "web-1".into(),
            spec: Some(VmSpec {
                tags: tags.iter().map(|tag| (*tag).to_owned()).collect(),
                ..VmSpec::default()
            }),
            ..VmView::default()
        };
        let shown = describe(&vm(&["db", "web"]));
        assert!(shown.contains("\ntags         db, web\n"), "{shown}");
        for none in [vm(&[]), VmView::default()] {
            assert!(!describe(&none).contains("tags"), "{none:?}");
        }
    }
}
