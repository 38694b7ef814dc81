//! Runs the demo with the user's own image on QEMU: a live migration, a drain and a failover.

use std::path::Path;
use std::process::Command;

use proto::admin::vm_spec::Boot;
use proto::admin::{DiskBoot, DiskSpec, Firmware, VmCreateRequest, VmSpec, VmState};

use super::failover::kill;
use super::guests::{self, Check};
use super::liveness::Liveness;
use super::migrations::{drain, migrate, other_node};
use super::narration::{heading, narrate};
use super::report::{Evidence, Failover, Ownership, Report, Restarted};
use super::{FIRST, STEP_TIMEOUT};
use crate::Context;
use crate::client::{CliError, Connection, change};
use crate::commands::vm;
use crate::local::LocalCluster;
use crate::upload::{self, Destination, LocalImage};

const QEMU: &str = "qemu-system-x86_64";
/// Enough for cloud images.
const MEMORY_MIB: u64 = 1024;

/// A bootable image, on a host that has QEMU.
pub struct Image {
    file: LocalImage,
    firmware: Firmware,
}

impl Image {
    /// Checks QEMU and the image before any node starts.
    pub fn open(path: &Path, firmware: Firmware) -> Result<Image, CliError> {
        if let Err(error) = Command::new(QEMU).arg("--version").output() {
            return Err(CliError::Local(format!(
                "--guest needs QEMU, but {QEMU} cannot be run: {error}; on Debian: apt install qemu-system-x86 ovmf (on Debian 12 from its backports); on Fedora: dnf install qemu-kvm edk2-ovmf"
            )));
        }
        let file = LocalImage::open(path)?;
        let unread = |error| CliError::Local(format!("cannot read {}: {error}", path.display()));
        if !file.has_boot_record().map_err(unread)? {
            return Err(CliError::Local(format!(
                "{} is not a bootable disk: it has neither a boot record nor partitions; try a cloud image",
                path.display()
            )));
        }
        Ok(Image { file, firmware })
    }

    pub async fn perform(
        self,
        c: &Context,
        cluster: &mut LocalCluster,
    ) -> Result<Report, CliError> {
        let mut report = Report {
            evidence: Evidence::SignsOfLife,
            ..Report::default()
        };
        let mut connection = cluster.connect(0).await?;

        heading(
            1,
            "The image is copied to the shared volume, and a VM boots from the copy. The demo presses Enter on its console.",
        );
        self.create(c, &mut connection).await?;
        let view = vm::wait_for(&mut connection, FIRST, VmState::Running, STEP_TIMEOUT).await?;
        narrate(&format!(
            "  {FIRST} runs on {} with fencing token t{}: only that token may write its disk",
            view.node, view.token
        ));
        report.tenures.push(Ownership::of(&view, "started"));
        let check = wait_for_boot(cluster, &mut connection).await?;

        heading(
            2,
            "Live migration. Baton carries QEMU's migration stream; one Raft log entry transfers ownership and storage leases.",
        );
        let to = other_node(&mut connection, &view.node).await?;
        migrate(&mut report, &mut connection, &check, &to, "").await?;

        heading(
            3,
            "Drain. All VMs are live-migrated off a node, as before a kernel update.",
        );
        let node = vm::find(&mut connection, FIRST).await?.node;
        drain(&mut report, &mut connection, &check, &node).await?;

        heading(
            4,
            "Failover. A node's clusterd, storage broker, VMM and QEMU processes are killed. The VM boots on another node.",
        );
        let node = vm::find(&mut connection, FIRST).await?.node;
        failover(&mut report, cluster, &check, node).await?;

        report.conclude();
        Ok(report)
    }

    async fn create(self, c: &Context, connection: &mut Connection) -> Result<(), CliError> {
        let to = Destination::disk(FIRST, 0, "vol-a");
        let disk = upload::file(c, connection, &to, self.file).await?;
        let spec = VmSpec {
            vcpus: 1,
            memory_mib: MEMORY_MIB,
            boot: Some(Boot::Disk(DiskBoot {
                firmware: self.firmware.into(),
                ..Default::default()
            })),
            disks: vec![DiskSpec {
                volume: disk.volume,
                path: disk.path,
                existing: true,
                ..Default::default()
            }],
            ..Default::default()
        };
        let request = VmCreateRequest {
            change: Some(change(None, "demo")),
            name: FIRST.into(),
            spec: Some(spec),
            start: true,
        };
        connection.api.vm_create(request).await?;
        Ok(())
    }
}

/// Waits for a sign of life, and returns a check for that same sign.
async fn wait_for_boot(
    cluster: &LocalCluster,
    connection: &mut Connection,
) -> Result<Check, CliError> {
    narrate("  waiting for the guest to boot; with an emulated CPU, this can take minutes");
    let volume = cluster.nfs_root();
    let signs = Liveness::watch(connection, FIRST, &volume, |signs| signs.prompts).await?;
    let shown: fn(&Liveness) -> bool = match (signs.prompts, signs.writes) {
        (true, _) => |signs| signs.prompts,
        (false, true) => |signs| signs.writes,
        (false, false) => {
            return Err(CliError::Local(format!(
                "the image does not seem to boot: {signs}; try the other --firmware"
            )));
        }
    };
    narrate(&format!("  {FIRST} is alive: {signs}"));
    Ok(Check::External { volume, shown })
}

async fn failover(
    report: &mut Report,
    cluster: &mut LocalCluster,
    check: &Check,
    node: String,
) -> Result<(), CliError> {
    let (killed, detected_ms) = kill(cluster, &node, FIRST).await?;
    let mut connection = cluster.connect_any().await?;
    let view = guests::wait_elsewhere(&mut connection, FIRST, &node, STEP_TIMEOUT).await?;
    let running_ms = killed.elapsed().as_millis() as u64;
    narrate(&format!(
        "  {FIRST} boots on {} with fencing token t{}",
        view.node, view.token
    ));
    let verified = check.passes(&mut connection, FIRST).await;
    let tenure = Ownership::of(&view, "restarted after the loss of its node");
    report.tenures.push(tenure);
    report.failover = Some(Failover {
        node,
        detected_ms,
        running_ms,
        machines: vec![Restarted {
            vm: view.name,
            to: view.node,
            promised: None,
            found: None,
            verified,
        }],
    });
    Ok(())
}
