//! `clusterctl demo`: demonstrates live migration, drain, load balancing, a loss of quorum and failover on this host.
//!
//! It runs three nodes, an NFS server and two self-checking guests, and succeeds only if every guest's checks pass. With
//! `--guest`, it runs one VM from the user's image instead, and observes that from outside.

mod balancing;
mod failover;
mod guests;
mod image;
mod liveness;
mod migrations;
mod narration;
mod quorum_loss;
mod report;
mod second_cluster;
mod storage_path;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use proto::admin::{Firmware, VmCreateRequest, VmState, VolumeAddRequest};
use serde_json::json;

use crate::Context;
use crate::client::{CliError, Connection, change};
use crate::commands::vm;
use crate::local::relay::Relay;
use crate::local::{LocalCluster, Plan};
use crate::output::{self, Format};
use guests::{Check, Witness};
use image::Image;
use migrations::{drain, migrate, other_node};
use narration::{detail, heading, narrate};
use report::{Ownership, Report};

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
    /// The directory for the demo cluster, which must be new or empty.
    #[arg(long = "dir", value_name = "DIRECTORY")]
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
        Some(folder) => std::path::absolute(folder)?,
        // An unpredictable name, which another user cannot have created first.
        None => tempfile::Builder::new()
            .prefix("baton-demo-")
            .tempdir()?
            .keep(),
    };
    // A separate loopback subnet avoids conflicts with other demos and the dev cluster.
    let third = u8::try_from(std::process::id() % 200 + 20).unwrap_or(20);
    let mut plan = Plan {
        folder,
        owns_folder: args.folder.is_none(),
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
    plan.claim_folder()?;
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
        cluster.kill_everything();
        narrate(&format!(
            "logs and data: {}\n  to remove them: clusterctl dev down{}",
            cluster.plan.folder.display(),
            cluster.plan.folder_option()
        ));
    } else {
        cluster.down()?;
    }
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

async fn perform(cluster: &mut LocalCluster, links: &Relay) -> Result<Report, CliError> {
    let mut report = Report::default();
    let mut connection = cluster.connect(0).await?;
    let witnesses = cluster.add_entry("witnesses")?;
    std::fs::create_dir(&witnesses)?;
    let witness = |name: &str| Witness::new(witnesses.join(name));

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
    let own = cluster.add_entry(OWN_VOLUME)?;
    std::fs::create_dir_all(&own)?;
    let request = VolumeAddRequest {
        change: Some(change(None, "demo")),
        protected_cache: true,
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
    storage_path::perform(&mut report, cluster, links, &mut connection).await?;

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
    second_cluster::perform(&mut report, cluster, &mut connection).await?;

    heading(
        8,
        "Loss of quorum. Two of the three nodes lose their clusterd. The VMs keep running on leases from the storage.",
    );
    quorum_loss::perform(&mut report, cluster, &mut connection).await?;

    heading(
        9,
        "Failover. A node's clusterd, storage broker and VMM processes are killed. Its VMs restart on other nodes.",
    );
    failover::perform(&mut report, cluster, &witness).await?;

    report.conclude();
    Ok(report)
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
