//! Creates the kinds of guest. All run `guest.s` on QEMU.

use std::fs;
use std::path::{Path, PathBuf};

use host_util::testing::wait_until;
use proto::admin::VmListRequest;

use super::site::{FAULTY, Site};
use super::table::Guest;
use crate::cluster::TestCluster;
use crate::counter::boot_disk;
use crate::network_lab::NODES;

const SOURCE: &str = concat!(include_str!("../beacon.s"), include_str!("guest.s"));

/// Starts a guest on the faulty host, and returns its number.
pub async fn start(site: &mut Site, kind: Guest) -> anyhow::Result<u8> {
    let options = match kind {
        Guest::Plain | Guest::Migrating | Guest::Backup => "--disk store:1MiB:writer",
        Guest::Linked => "--disk vol-a:1MiB:writer --linked",
        Guest::Cd => "--disk store:1MiB:writer --cdrom setup --boot disk",
        Guest::Split => "--disk vol-a:1MiB:writer --disk store:1MiB",
        // The balancer must not move any of them before the fault.
        Guest::Crowd => "--disk store:1MiB:slow-writer --auto-migrate false",
    };
    import_images(site, kind).await?;
    let number = create(site, options).await?;
    // The host may not have probed a new volume yet.
    let start = format!("vm start g{number} --on {FAULTY}");
    wait_until(&start, async || site.cluster.does(&start).await.map(Some)).await?;
    Ok(number)
}

/// Creates a stopped VM with the next number, and returns that.
pub async fn create(site: &mut Site, options: &str) -> anyhow::Result<u8> {
    site.guests += 1;
    let number = site.guests;
    let nic = format!("prod,mac=52:54:00:78:00:{number:02x},model=e1000e");
    let create =
        format!("vm create g{number} --firmware bios --memory 32 --nic {nic} {options} --no-start");
    site.cluster.does(&create).await?;
    Ok(number)
}

/// Assembles a guest that sends one request and one frame in this many timer ticks, and returns its disk.
pub fn assemble(folder: &Path, ticks: u32) -> anyhow::Result<PathBuf> {
    boot_disk(folder, &format!(".set WRITER, {ticks}\n{SOURCE}"))
}

async fn import_images(site: &mut Site, kind: Guest) -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let mut files = Vec::new();
    let (name, ticks) = if kind == Guest::Crowd {
        ("slow-writer", 32)
    } else {
        ("writer", 1)
    };
    if site.images.insert(name) {
        files.push((name, "store", assemble(folder.path(), ticks)?));
    }
    if kind == Guest::Cd && site.images.insert("setup") {
        // The signature of ISO 9660's first volume descriptor.
        let mut content = vec![0u8; 1 << 20];
        content[32_768..][..7].copy_from_slice(b"\x01CD001\x01");
        let file = folder.path().join("setup.iso");
        fs::write(&file, content)?;
        files.push(("setup", "vol-a", file));
    }
    for (name, volume, file) in files {
        let line = format!(
            "image import {} --name {name} --volume {volume}",
            file.display()
        );
        wait_until(&line, async || site.cluster.does(&line).await.map(Some)).await?;
    }
    Ok(())
}

/// Holds migrations and backups until [`continue_work`].
pub fn hold_work(site: &Site) -> anyhow::Result<()> {
    arm(site, "agent.before_send=hold,operation.before_read=hold")
}

/// Begins the guest's migration or backup, if it has one, and waits until it is held.
pub async fn begin_work(site: &Site, kind: Guest, number: u8) -> anyhow::Result<()> {
    let command = match kind {
        Guest::Migrating => "migrate --to n3",
        Guest::Backup => "backup --to-volume vol-a",
        Guest::Plain | Guest::Linked | Guest::Cd | Guest::Split | Guest::Crowd => return Ok(()),
    };
    let before = count_holds(site)?;

    // The disk may still be filling from its image.
    let line = format!("vm {command} g{number} --no-wait");
    wait_until(&line, async || site.cluster.does(&line).await.map(Some)).await?;
    wait_until("the failpoint", async || {
        Ok((count_holds(site)? > before).then_some(()))
    })
    .await
}

pub fn continue_work(site: &Site) -> anyhow::Result<()> {
    arm(site, "")
}

fn arm(site: &Site, failpoints: &str) -> anyhow::Result<()> {
    NODES
        .into_iter()
        .try_for_each(|node| site.cluster.arm(node, failpoints))
}

fn count_holds(site: &Site) -> anyhow::Result<usize> {
    let mut holds = 0;
    for node in &site.cluster.local.nodes {
        let log = fs::read_to_string(node.folder.join("clusterd.log"))?;
        holds += log.matches("failpoint holds").count();
    }
    Ok(holds)
}

pub async fn remove_all(cluster: &TestCluster) -> anyhow::Result<()> {
    let mut api = cluster.api().await?.api;
    for vm in api
        .vm_list(VmListRequest::default())
        .await?
        .into_inner()
        .vms
    {
        // The VM may have stopped already.
        cluster
            .ctl(&["vm", "stop", &vm.name, "--force", "--yes"])
            .await?;
        cluster
            .does(&format!("vm delete {} --yes", vm.name))
            .await?;
    }
    Ok(())
}
