//! `clusterctl demo`: demonstrates live migration, drain, load balancing, a loss of quorum and failover on this host.
//!
//! It runs three nodes, an NFS server and two self-checking guests, and succeeds only if every guest's checks pass. With
//! `--guest`, it runs one VM from the user's image instead, and observes that from outside.

mod balancing;
mod guests;
mod image;
mod liveness;
mod quorum_loss;
mod report;
mod second_cluster;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use proto::admin::{
    Firmware, MigrationListRequest, MigrationState, MigrationView, NodeDrainRequest,
    NodeListRequest, NodeState, NodeUncordonRequest, RedirectedNode, VmCreateRequest,
    VmMigrateRequest, VmState, VolumeAddRequest, VolumeListRequest,
};
use serde_json::json;

use crate::Context;
use crate::client::{CliError, Connection, change};
use crate::commands::{migration, node, vm};
use crate::local::relay::Relay;
use crate::local::{LocalCluster, Plan};
use crate::output::{self, Format};
use guests::{Check, Witness};
use image::Image;
use report::{Drain, Failover, Migration, Ownership, Redirect, Report};

const STEP_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The VM that migrates first.
const FIRST: &str = "web-1";
/// Each VM's name, memory in MiB, working set in MiB and dirty rate in MiB/s.
const VMS: [(&str, u64, u32, u32); 2] = [(FIRST, 256, 64, 20), ("db-1", 512, 128, 40)];
const DISK_BYTES: u64 = 64 << 20;

/// A directory volume that only one node can access.
const OWN_VOLUME: &str = "own-disks";

/// `demo`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Print one JSON object on standard output, like `-o json`.
    #[arg(long)]
    json: bool,
    /// Also print each migration's stages and measurements, and the history of the fencing tokens.
    #[arg(long)]
    verbose: bool,
    /// Keep the cluster's directory, with its logs and data, and print its path.
    #[arg(long)]
    keep: bool,
    /// The directory for the demo cluster.
    #[arg(long, value_name = "DIRECTORY")]
    folder: Option<PathBuf>,
    /// Run the demo with a VM that boots from a copy of this qcow2 or raw disk image, such as a
    /// cloud image. Requires QEMU.
    #[arg(long, value_name = "IMAGE")]
    guest: Option<PathBuf>,
    /// The firmware for --guest: bios or uefi.
    #[arg(long, value_name = "KIND", default_value = "bios", value_parser = firmware, requires = "guest")]
    firmware: Firmware,
}

fn firmware(word: &str) -> Result<Firmware, &'static str> {
    Firmware::of_word(word).ok_or("expected bios or uefi")
}

/// Runs the demo, and stops its processes even if a step fails.
pub async fn run(c: &Context, args: Args) -> Result<ExitCode, CliError> {
    let is_json = args.json || c.output == Format::Json;
    output::set_brief(!args.verbose && !is_json);
    let image = args.guest.map(|path| Image::open(&path, args.firmware));
    let image = image.transpose()?;
    let folder = match args.folder.clone() {
        Some(folder) => folder,
        // An unpredictable name, which another user cannot have created first.
        None => tempfile::Builder::new()
            .prefix("baton-demo-")
            .tempdir()?
            .keep(),
    };
    // A separate loopback subnet avoids conflicts with other demos and the dev cluster.
    let third = u8::try_from(std::process::id() % 200 + 20).unwrap_or(20);
    let plan = Plan {
        folder: folder.clone(),
        subnet: [127, 43, third],
        memory_mib: 2048,
        cpus: 4,
        fast: false,
        nfs_tls: true,
        // The relay lets the demo cut a storage link.
        relay: Some([127, 44, third]),
        relays_storage_only: true,
        ..Plan::default()
    };
    let links = Relay::start(&plan.relay_pairs(3)).await?;
    match host_util::guests::kvm() {
        _ if image.is_some() => {
            narrate("Baton: three nodes on this host, one NFS server, and your image on QEMU.")
        }
        Ok(_) => narrate(
            "Baton: three nodes on this host, real KVM guests, one NFS server. Nothing is simulated.",
        ),
        Err(error) => narrate(&format!(
            "Baton: three nodes on this host, and one NFS server. /dev/kvm cannot be opened ({error}), so the two\ntest guests run in user mode, inside their VMM processes; everything else works as in production.\n  for KVM: load kvm_intel or kvm_amd; add yourself to the group kvm; in a VM, enable nested virtualization"
        )),
    }
    detail(
        "Every connection uses TLS 1.3. Nodes authenticate with certificates from the cluster's CA, and the demo with an access token.",
    );
    let mut cluster = LocalCluster::up(plan, 3, |step| detail(&format!("  {step}"))).await?;
    let performance = async {
        match image {
            Some(image) => image.perform(c, &mut cluster).await,
            None => perform(&mut cluster, &links).await,
        }
    };
    let outcome = tokio::select! {
        outcome = performance => outcome,
        _ = tokio::signal::ctrl_c() => Err(CliError::Local("interrupted".into())),
    };
    let failed = !matches!(&outcome, Ok(report) if report.ok);
    if args.keep || failed {
        // Stop everything, but keep the logs.
        for at in 0..cluster.nodes.len() {
            cluster.kill_node(at);
        }
        let kept = std::env::temp_dir().join(format!("baton-demo-{}-kept", std::process::id()));
        let _ = std::fs::rename(&folder, &kept);
        cluster.plan.folder = folder.clone();
        std::fs::create_dir_all(&folder)?;
        narrate(&format!("logs and data: {}", kept.display()));
    }
    cluster.down()?;
    let report = outcome?;
    if is_json {
        output::json(&report)?;
    } else if output::is_brief() {
        output::text(report.brief_text())?;
    } else {
        output::text(report.summary_text())?;
    }
    Ok(if report.ok {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

fn narrate(line: &str) {
    eprintln!("{line}");
}

/// Prints a line that only `--verbose` shows.
fn detail(line: &str) {
    if !output::is_brief() {
        narrate(line);
    }
}

/// Prints how a migration has ended: in one line if it succeeded, unless `--verbose` is given.
fn narrate_migration(end: &MigrationView) {
    if !output::is_brief() || end.state() != MigrationState::CutOver {
        return narrate(&indent(&migration::describe(end)));
    }
    let moved = match (end.in_place, end.disks.is_some()) {
        (true, _) => format!("{} stayed on {} while its disk moved", end.vm, end.to),
        (false, true) => format!(
            "{} and its disk moved from {} to {}",
            end.vm, end.from, end.to
        ),
        (false, false) => format!("{} moved from {} to {}", end.vm, end.from, end.to),
    };
    // The measurements can arrive after the cutover.
    narrate(&match end.blackout_us {
        0 => format!("  {moved}"),
        us => format!(
            "  {moved} in {}, with {} of downtime",
            output::micros(end.total_us),
            output::micros(us)
        ),
    });
}

fn heading(number: u32, line: &str) {
    eprintln!("\n{number}. {line}");
}

async fn perform(cluster: &mut LocalCluster, links: &Relay) -> Result<Report, CliError> {
    let mut report = Report::default();
    let mut connection = cluster.connect(0).await?;
    let folder = cluster.plan.folder.clone();
    let witness = |name: &str| Witness::new(folder.join(format!("witness-{name}")));

    heading(
        1,
        "Two VMs, each with a disk on the shared volume. Their guests continuously verify their memory and disks.",
    );
    for (name, memory, working_set, dirty) in VMS {
        create(
            &mut connection,
            name,
            memory,
            working_set,
            dirty,
            &witness(name),
        )
        .await?;
    }
    for (name, ..) in VMS {
        let view = vm::wait_for(&mut connection, name, VmState::Running, STEP_TIMEOUT).await?;
        guests::wait_for_progress(&mut connection, name, None)
            .await
            .map_err(CliError::local)?;
        narrate(&format!(
            "  {name} runs on {} with fencing token t{}: only that token may write its disk",
            view.node, view.token
        ));
        report.tenures.push(Ownership::of(&view, "started"));
    }

    heading(
        2,
        "Live migration. Memory is copied while the VM runs; one Raft log entry transfers ownership and storage leases.",
    );
    let before = vm::find(&mut connection, FIRST).await?;
    let to = other_node(&mut connection, &before.node).await?;
    migrate(&mut report, &mut connection, &Check::SelfCheck, &to, "").await?;

    heading(
        3,
        "Shared-nothing migration. The disk moves with the VM to a directory that only the destination has, and then back.",
    );
    let to = other_node(&mut connection, &to).await?;
    let own = folder.join("own-disks");
    std::fs::create_dir_all(&own)?;
    let request = VolumeAddRequest {
        change: Some(change(None, "demo")),
        name: OWN_VOLUME.into(),
        url: format!("dir:{}", own.display()),
        nodes: vec![to.clone()],
        ..VolumeAddRequest::default()
    };
    connection.api.volume_add(request).await?;
    migrate(
        &mut report,
        &mut connection,
        &Check::SelfCheck,
        &to,
        OWN_VOLUME,
    )
    .await?;
    migrate(
        &mut report,
        &mut connection,
        &Check::SelfCheck,
        &to,
        "vol-a",
    )
    .await?;

    heading(
        4,
        "Storage path failure. A node loses its link to the NFS server, and redirects its VM's I/O through another node.",
    );
    redirect_storage(&mut report, cluster, links, &mut connection).await?;

    heading(
        5,
        "Drain. All VMs are live-migrated off a node, as before a kernel update.",
    );
    let drained = vm::find(&mut connection, "db-1").await?.node;
    drain(&mut report, &mut connection, &Check::SelfCheck, &drained).await?;

    heading(
        6,
        "Load balancing. The cluster notices an uneven load, and evens it out with a live migration.",
    );
    balancing::perform(&mut report, &mut connection).await?;

    heading(
        7,
        "A second cluster. A VM moves to a standalone host and back, with its disk. The source's log decides who owns it.",
    );
    second_cluster::perform(&mut report, &cluster.plan, &mut connection).await?;

    heading(
        8,
        "Loss of quorum. Two of the three nodes lose their clusterd. The VMs keep running on leases from the storage.",
    );
    quorum_loss::perform(&mut report, cluster, &mut connection).await?;

    heading(
        9,
        "Failover. A node's clusterd, storage broker and VMM processes are killed. Its VMs restart on other nodes.",
    );
    failover(&mut report, cluster, &witness).await?;

    report.conclude();
    Ok(report)
}

/// Waits until a node's I/O is redirected or, if `any` is false, until none is.
async fn redirected(
    connection: &mut Connection,
    any: bool,
) -> Result<Option<RedirectedNode>, CliError> {
    let deadline = Instant::now() + STEP_TIMEOUT;
    loop {
        let request = connection.api.volume_list(VolumeListRequest {});
        let volumes = request.await?.into_inner().volumes;
        let redirect = volumes
            .into_iter()
            .flat_map(|volume| volume.redirected)
            .next();
        if redirect.is_some() == any {
            return Ok(redirect);
        }
        if Instant::now() > deadline {
            return Err(CliError::Local(
                "the storage path did not change in time".into(),
            ));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Cuts the link from web-1's node to the storage server, and restores it.
async fn redirect_storage(
    report: &mut Report,
    cluster: &LocalCluster,
    links: &Relay,
    connection: &mut Connection,
) -> Result<(), CliError> {
    let before = vm::find(connection, FIRST).await?;
    let at = cluster.index_of(&before.node)?;
    let (node, server) = (cluster.nodes[at].address.ip(), cluster.nfs.address.ip());
    narrate(&format!(
        "  cut the link between {} and the NFS server",
        before.node
    ));
    links.cut(node, server);
    let cut = Instant::now();
    // Query another node, because the affected one would first wait for the storage server.
    let mut other = cluster.connect((at + 1) % cluster.nodes.len()).await?;
    let redirect = redirected(&mut other, true).await?.unwrap_or_default();
    let found_ms = cut.elapsed().as_millis() as u64;
    narrate(&format!(
        "  after {}, {} redirects its I/O through {}, with the same fencing token",
        output::millis(found_ms),
        redirect.node,
        redirect.through
    ));
    let guest = guests::wait_for_progress(connection, FIRST, None).await;
    links.heal(node, server);
    redirected(&mut other, false).await?;
    let guest = match guest {
        Ok(_) => guests::wait_for_progress(connection, FIRST, None).await,
        failed => failed,
    };
    let after = vm::find(connection, FIRST).await?;
    let longest_gap_us = guest.as_ref().map_or(0, |guest| guest.longest_gap_us);
    match &guest {
        Ok(_) => narrate(&format!(
            "  the link is restored and stable, so I/O is direct again. web-1 stayed on {}; its longest pause was {}",
            after.node,
            output::micros(longest_gap_us)
        )),
        Err(problem) => narrate(&format!("  web-1: {problem}")),
    }
    report.detour = Some(Redirect {
        node: redirect.node,
        through: redirect.through,
        found_ms,
        longest_gap_ms: longest_gap_us as f64 / 1e3,
        verified: guest.is_ok() && after.node == before.node,
    });
    if after.token != before.token {
        report
            .tenures
            .push(Ownership::of(&after, "its storage path was cut"));
    }
    Ok(())
}

/// Migrates web-1, and also its disks if `to_volume` is not empty.
async fn migrate(
    report: &mut Report,
    connection: &mut Connection,
    check: &Check,
    to: &str,
    to_volume: &str,
) -> Result<(), CliError> {
    let request = VmMigrateRequest {
        change: Some(change(None, "demo")),
        name: FIRST.into(),
        to: to.into(),
        to_volume: to_volume.into(),
        ..VmMigrateRequest::default()
    };
    let asked = connection.api.vm_migrate(request).await?.into_inner();
    let id = asked
        .migration
        .map(|view| view.id)
        .ok_or_else(|| CliError::Local("the migration has no id".into()))?;
    let end = migration::follow(connection, &id, STEP_TIMEOUT).await?;
    let end = with_summary(connection, end).await?;
    narrate_migration(&end);
    record_migration(report, connection, check, &end).await
}

async fn create(
    connection: &mut Connection,
    name: &str,
    memory_mib: u64,
    working_set_mib: u32,
    dirty_mib_s: u32,
    witness: &Witness,
) -> Result<(), CliError> {
    let spec = json!({
        "vcpus": 1,
        "memory_mib": memory_mib,
        "boot": { "self-check": { "working_set_mib": working_set_mib, "dirty_mib_s": dirty_mib_s } },
        "disks": [{ "volume": "vol-a", "path": format!("{name}-0.raw"), "size_bytes": DISK_BYTES }],
        "witness": witness.path(),
    });
    let request = VmCreateRequest {
        change: Some(change(None, "demo")),
        name: name.into(),
        spec: Some(serde_json::from_value(spec)?),
        start: true,
    };
    connection.api.vm_create(request).await?;
    Ok(())
}

/// Returns the other node that is up and has the least committed memory.
async fn other_node(connection: &mut Connection, node: &str) -> Result<String, CliError> {
    let nodes = connection
        .api
        .node_list(NodeListRequest {})
        .await?
        .into_inner()
        .nodes;
    nodes
        .into_iter()
        .filter(|other| other.name != node && other.state() == NodeState::Up)
        .min_by_key(|other| other.memory_committed_mib)
        .map(|other| other.name)
        .ok_or_else(|| CliError::Local("there is no other node".into()))
}

/// Waits for the measurements of an ended migration, which the destination reports shortly afterwards.
async fn with_summary(
    connection: &mut Connection,
    end: MigrationView,
) -> Result<MigrationView, CliError> {
    let deadline = Instant::now() + Duration::from_secs(10);
    loop {
        let all = connection
            .api
            .migration_list(MigrationListRequest {
                all: true,
                vm: end.vm.clone(),
                ..Default::default()
            })
            .await?
            .into_inner()
            .migrations;
        let now = all.into_iter().find(|view| view.id == end.id);
        match now {
            Some(view) if view.blackout_us > 0 || view.state() == MigrationState::Aborted => {
                return Ok(view);
            }
            _ if Instant::now() > deadline => return Ok(end),
            _ => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

async fn record_migration(
    report: &mut Report,
    connection: &mut Connection,
    check: &Check,
    end: &MigrationView,
) -> Result<(), CliError> {
    let moved = end.state() == MigrationState::CutOver;
    let verified = moved && check.passes(connection, &end.vm).await;
    report.migrations.push(Migration::of(end, verified));
    if moved {
        let view = vm::find(connection, &end.vm).await?;
        report.tenures.push(Ownership::of(
            &view,
            &format!("migrated, entry {}", end.cutover_index),
        ));
    }
    Ok(())
}

async fn drain(
    report: &mut Report,
    connection: &mut Connection,
    check: &Check,
    drained: &str,
) -> Result<(), CliError> {
    let ask = |dry_run| NodeDrainRequest {
        change: Some(change(None, "demo")),
        node: drained.to_owned(),
        dry_run,
        ..Default::default()
    };
    let plan = connection.api.node_drain(ask(true)).await?.into_inner();
    detail(&indent(&node::plan_text(&plan)));
    let known = report
        .migrations
        .iter()
        .map(|m| m.id.clone())
        .collect::<Vec<_>>();
    connection.api.node_drain(ask(false)).await?;
    let status = node::watch_drain(connection, drained, STEP_TIMEOUT).await?;
    narrate(&format!(
        "  {drained} is {}: {} migrated in {}, longest downtime {}",
        status.state(),
        output::counted(status.gone, "VM"),
        output::millis(status.elapsed_ms),
        output::micros(status.longest_blackout_us)
    ));
    let list = connection
        .api
        .migration_list(MigrationListRequest {
            all: true,
            vm: String::new(),
            ..Default::default()
        })
        .await?
        .into_inner();
    for end in list.migrations {
        if known.contains(&end.id) {
            continue;
        }
        let end = with_summary(connection, end).await?;
        // The line above has the figures of the migrations that succeeded.
        if !output::is_brief() || end.state() != MigrationState::CutOver {
            narrate_migration(&end);
        }
        record_migration(report, connection, check, &end).await?;
    }
    report.drain = Some(Drain {
        node: drained.to_owned(),
        state: status.state().to_string(),
        moved: status.gone,
        total_ms: status.elapsed_ms,
        longest_blackout_ms: status.longest_blackout_us as f64 / 1e3,
    });
    let request = NodeUncordonRequest {
        change: Some(change(None, "demo")),
        node: drained.to_owned(),
        failback: false,
    };
    connection.api.node_uncordon(request).await?;
    detail(&format!("  {drained} accepts VMs again"));
    Ok(())
}

/// Kills a node and waits until it is declared lost. Returns the time of the kill, and the detection time in ms.
async fn kill(
    cluster: &mut LocalCluster,
    node: &str,
    victims: &str,
) -> Result<(Instant, u64), CliError> {
    let at = cluster.index_of(node)?;
    narrate(&format!("  {node} runs {victims}; killing it now"));
    let killed = Instant::now();
    cluster.kill_node(at);
    let mut connection = cluster.connect_any().await?;
    let detected = guests::wait_for_loss(&mut connection, node, STEP_TIMEOUT).await?;
    let detected_ms = (detected - killed).as_millis() as u64;
    narrate(&format!(
        "  after {}, the leader declares {node} lost: its lease has expired, and its heartbeat on shared storage has stopped",
        output::millis(detected_ms)
    ));
    Ok((killed, detected_ms))
}

async fn failover(
    report: &mut Report,
    cluster: &mut LocalCluster,
    witness: &impl Fn(&str) -> Witness,
) -> Result<(), CliError> {
    let mut connection = cluster.connect(0).await?;
    let (victim_node, victims) = guests::busiest_node(&mut connection).await?;
    // A VM loses its witness file when it moves between clusters, so the guests' own reports count too.
    let mut reported = Vec::new();
    for name in &victims {
        let guest = vm::find(&mut connection, name).await?.guest;
        reported.push(guest.map_or(0, |guest| guest.flushed));
    }
    let (killed, detected_ms) = kill(cluster, &victim_node, &victims.join(" and ")).await?;
    let mut connection = cluster.connect_any().await?;
    let mut machines = Vec::new();
    let mut running_ms = 0;
    for (name, reported) in victims.iter().zip(reported) {
        // Read the last acknowledged flush before the guest runs again.
        let promised = witness(name).last()?.max(reported);
        let view =
            guests::wait_elsewhere(&mut connection, name, &victim_node, STEP_TIMEOUT).await?;
        running_ms = running_ms.max(killed.elapsed().as_millis() as u64);
        let guest = guests::wait_for_progress(&mut connection, name, Some(1)).await;
        let found = guest.as_ref().map_or(0, |guest| guest.found_at_boot);
        let verified = guest.is_ok() && found >= promised;
        narrate(&format!(
            "  {name} runs on {} with fencing token t{}; it had flushed block {promised} and found {found} on its disk: {}",
            view.node,
            view.token,
            if verified {
                "nothing lost"
            } else {
                "LOST DATA"
            }
        ));
        if let Err(problem) = &guest {
            narrate(&format!("  {name}: {problem}"));
        }
        report
            .tenures
            .push(Ownership::of(&view, "restarted after the loss of its node"));
        machines.push(report::Restarted {
            vm: name.clone(),
            to: view.node,
            promised: Some(promised),
            found: Some(found),
            verified,
        });
    }
    report.failover = Some(Failover {
        node: victim_node,
        detected_ms,
        running_ms,
        machines,
    });
    Ok(())
}

fn indent(text: &str) -> String {
    text.lines()
        .map(|line| format!("  {line}"))
        .collect::<Vec<_>>()
        .join("\n")
}
