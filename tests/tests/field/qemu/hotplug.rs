//! Adds and removes a running Linux guest's disks and NICs, together with migrations, backups and failures.

use anyhow::{Context, ensure};
use host_util::testing::{by_tier, wait_until};
use tests::cluster::{Leases, Setup, TestCluster};
use tests::lab;
use tests::pc::worker_or_skip;

use super::{VM, boot, cluster, fail_over, guest_finds, wait_working};

const PING: &str =
    "ip addr replace 10.77.0.2/24 dev eth0; ip link set eth0 up; ping -c 1 -W 1 10.77.0.1";
/// The ACPI interrupt by which QEMU asks the guest to release a PCI device.
const HOTPLUG_INTERRUPT: &str = "/sys/firmware/acpi/interrupts/gpe01";

fn in_lab(
    test: &str,
    scenario: impl AsyncFnOnce(TestCluster) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    if !tests::all_or_skip(test) || !worker_or_skip(test) {
        return Ok(());
    }
    lab::enter()?;
    tokio::runtime::Runtime::new()?.block_on(async {
        let cluster = cluster(Setup::new(3, Leases::Short)).await?;
        let network = "network add prod --bridge lan-n1 --on n2=lan-n2 --on n3=lan-n3";
        cluster.does(network).await?;
        scenario(cluster).await
    })
}

/// Makes a change that must apply at once.
async fn set(cluster: &TestCluster, options: &str) -> anyhow::Result<()> {
    let output = cluster.does(&format!("vm set pc {options}")).await?;
    let vm = cluster.vm(VM).await?;
    ensure!(
        vm.next.is_none(),
        "{options}: {output}\n{}",
        vm.hotplug_failure
    );
    Ok(())
}

async fn migrate(cluster: &TestCluster) -> anyhow::Result<()> {
    let to = lab::next_node(cluster, VM, 0).await?;
    cluster.does(&format!("vm migrate pc --to {to}")).await?;
    wait_working(cluster, 1).await.map(drop)
}

async fn write(cluster: &TestCluster, disk: &str, text: &str) -> anyhow::Result<()> {
    let write = format!("[ -b {disk} ] && echo {text} | dd of={disk} conv=fsync");
    guest_finds(cluster, &write).await.map(drop)
}

async fn holds(cluster: &TestCluster, disk: &str, text: &str) -> anyhow::Result<()> {
    let read = format!("blockdev --flushbufs {disk} && head -n 1 {disk} | grep -x {text}");
    let found = guest_finds(cluster, &read).await;
    ensure!(found.is_ok(), "{found:?}");
    Ok(())
}

/// Waits until the metrics of n1 show the guest's disk and network traffic.
async fn io_is_measured(cluster: &TestCluster) -> anyhow::Result<()> {
    let families = [
        "disk_read",
        "disk_written",
        "network_received",
        "network_sent",
    ];
    let measured = async || {
        let figures = tests::scrape::figures(cluster, "n1").await?;
        let has_bytes = |family: &&str| {
            let prefix = format!("clusterd_vm_{family}_bytes_total{{vm=\"{VM}\"");
            (figures.iter()).any(|(series, bytes)| series.starts_with(&prefix) && *bytes > 0.0)
        };
        Ok(families.iter().all(has_bytes).then_some(()))
    };
    wait_until("the I/O metrics", measured).await
}

async fn has_disk_threads(cluster: &TestCluster, expected: usize) -> anyhow::Result<()> {
    let tasks = format!("/proc/{}/task", cluster.vm(VM).await?.monitor_pid);
    let is_expected = async || {
        let tasks = std::fs::read_dir(&tasks)?.flatten();
        let names = tasks.filter_map(|task| std::fs::read(task.path().join("comm")).ok());
        let threads = names.filter(|name| name == b"disk\n").count();
        Ok((threads == expected).then_some(()))
    };
    wait_until("one thread for each disk", is_expected).await
}

#[test]
fn hotplugged_vm_migrates_and_fails_over() -> anyhow::Result<()> {
    in_lab("qemu_hotplug", async |mut cluster| {
        // Under TCG on a busy host, a guest with two vCPUs can lose the timer of its first CPU while it boots.
        let uses_kvm = cluster.nodes().await?[0].qemu.ends_with("(kvm)");
        let vcpus = if uses_kvm { by_tier(1, 2) } else { 1 };
        let options = format!("--firmware uefi --memory 384 --cpu {vcpus}");
        boot(&cluster, &options).await?;
        cluster.does("vm backup pc --to-volume vol-a").await?;
        let token = cluster.vm(VM).await?.token;
        let disks = "--add-disk vol-a:8MiB --add-disk vol-a:4MiB,bus=scsi";
        set(&cluster, &format!("{disks} --add-nic prod")).await?;
        ensure!(cluster.vm(VM).await?.token == token, "the guest was paused");
        write(&cluster, "/dev/vdb", "virtio").await?;
        write(&cluster, "/dev/sda", "scsi").await?;
        guest_finds(&cluster, PING).await?;
        io_is_measured(&cluster).await?;
        cluster.does("vm resize pc 16MiB --disk 1").await?;
        guest_finds(&cluster, "grep -x 32768 /sys/block/vdb/size").await?;
        migrate(&cluster).await?;
        guest_finds(&cluster, PING).await?;

        let file = cluster.vm(VM).await?.spec.context("a spec")?.disks[1]
            .path
            .clone();
        set(&cluster, "--remove-disk 1 --remove-nic 0").await?;
        guest_finds(&cluster, "[ ! -e /dev/vdb -a ! -e /sys/class/net/eth0 ]").await?;
        ensure!(lab::taps()?.is_empty());
        // The SCSI disk is now number 1, for snapshots too.
        cluster.does("vm backup pc --to-volume vol-a").await?;
        migrate(&cluster).await?;
        set(&cluster, &format!("--add-disk vol-a:existing:{file}")).await?;
        holds(&cluster, "/dev/vdb", "virtio").await?;

        for _ in 0..by_tier(2, 100) {
            set(&cluster, "--add-disk vol-a:1MiB --add-nic prod").await?;
            write(&cluster, "/dev/vdc", "again").await?;
            guest_finds(&cluster, PING).await?;
            set(&cluster, "--remove-disk 3 --remove-nic 0").await?;
        }
        // Three disks and the NVRAM.
        has_disk_threads(&cluster, 4).await?;
        wait_working(&cluster, 1).await?;
        fail_over(&mut cluster).await?;
        holds(&cluster, "/dev/vdb", "virtio").await?;
        holds(&cluster, "/dev/sda", "scsi").await
    })
}

/// With UEFI, a new disk is inserted before the NVRAM, which the older snapshot includes.
#[test]
#[ignore = "long tier: .ci/long qemu"]
fn disks_grow_and_are_added_despite_snapshots() -> anyhow::Result<()> {
    use crate::templates::{read, wait_for_merges};
    in_lab("qemu_snapshot_layouts", async |mut cluster| {
        boot(&cluster, "--firmware uefi --memory 256 --disk vol-a:4MiB").await?;
        write(&cluster, "/dev/vdb", "old").await?;
        cluster.does("vm snapshot create pc small").await?;
        let small = read(&cluster, "pc --disk 1 --snapshot small").await?;
        cluster.does("vm backup pc --to-volume vol-a").await?;
        // The size of the snapshot file's table changes too.
        cluster.does("vm resize pc 600MiB --disk 1").await?;
        guest_finds(&cluster, "grep -x 1228800 /sys/block/vdb/size").await?;
        wait_for_merges(&cluster, VM).await?;
        set(&cluster, "--add-disk vol-a:1MiB").await?;
        write(&cluster, "/dev/vdc", "later").await?;
        cluster.does("vm snapshot create pc large").await?;
        write(&cluster, "/dev/vdb", "new").await?;
        migrate(&cluster).await?;
        cluster.does("-y vm snapshot delete pc large").await?;
        wait_for_merges(&cluster, VM).await?;

        let folder = tempfile::tempdir()?;
        let node = cluster.vm(VM).await?.node;
        let add = format!(
            "volume add own dir:{} --nodes {node}",
            folder.path().display()
        );
        cluster.does(&add).await?;
        for volume in ["own", "vol-a"] {
            cluster
                .does(&format!("vm move-storage pc --to-volume {volume}"))
                .await?;
            write(&cluster, "/dev/vdb", volume).await?;
        }
        fail_over(&mut cluster).await?;
        ensure!(read(&cluster, "pc --disk 1 --snapshot small").await? == small);
        cluster.does("vm stop pc --force").await?;
        cluster.does("-y vm snapshot revert pc small").await?;
        cluster.does("vm start pc").await?;
        holds(&cluster, "/dev/vdb", "old").await?;
        holds(&cluster, "/dev/vdc", "later").await
    })
}

#[test]
#[ignore = "long tier: .ci/long qemu"]
fn guest_sees_device_options() -> anyhow::Result<()> {
    in_lab("qemu_device_options", async |cluster| {
        let long = "0123456789-0123456789-0123456789-012";
        let devices = "--disk vol-a:1MiB,serial=DATA01,read-only --nic prod,link=down";
        boot(
            &cluster,
            &format!("--firmware bios --memory 256 --smbios-serial KEY,1 {devices}"),
        )
        .await?;
        set(&cluster, &format!("--add-disk vol-a:1MiB,serial=007 --add-disk vol-a:1MiB,bus=scsi,serial={long},read-only")).await?;
        let has_no_link = async || {
            let down = format!("! ({PING}) && grep -x 0 /sys/class/net/eth0/carrier");
            guest_finds(&cluster, &down).await
        };
        has_no_link().await?;
        migrate(&cluster).await?;
        has_no_link().await?;
        for check in [
            "grep -x KEY,1 /sys/class/dmi/id/product_serial",
            "grep -x DATA01 /sys/block/vdb/serial && grep -x 1 /sys/block/vdb/ro",
            "grep -x 007 /sys/block/vdc/serial && grep -x 0 /sys/block/vdc/ro",
            &format!(
                "grep -q {long} /sys/block/sda/device/vpd_pg80 && grep -x 1 /sys/block/sda/ro"
            ),
        ] {
            guest_finds(&cluster, check).await?;
        }
        cluster
            .refuses("vm resize pc 2MiB --disk 1", "read-only")
            .await?;
        set(&cluster, "--nic-link 0=up").await?;
        guest_finds(&cluster, PING).await?;
        set(&cluster, "--nic-link 0=down").await?;
        has_no_link().await.map(drop)
    })
}

#[test]
#[ignore = "long tier: .ci/long qemu"]
fn failed_hotplug_stays_pending() -> anyhow::Result<()> {
    in_lab("qemu_hotplug_failures", async |mut cluster| {
        boot(&cluster, "--firmware bios --memory 256 --disk vol-a:4MiB").await?;
        write(&cluster, "/dev/vdb", "kept").await?;
        cluster
            .shell(VM, &format!("echo mask >{HOTPLUG_INTERRUPT}"))
            .await?;
        let output = cluster
            .does("--timeout 2 vm set pc --remove-disk 1")
            .await?;
        ensure!(output.contains("when the guest releases"), "{output}");
        migrate(&cluster).await?;
        holds(&cluster, "/dev/vdb", "kept").await?;
        cluster
            .shell(VM, &format!("echo unmask >{HOTPLUG_INTERRUPT}"))
            .await?;
        applied(&cluster).await?;
        guest_finds(&cluster, "[ ! -e /dev/vdb ]").await?;

        // The daemon dies after it has created the file, and again before it tells the monitor.
        let node = cluster.vm(VM).await?.node;
        let at = cluster.local.index_of(&node)?;
        for (failpoint, held) in [("after_new_disk", 1), ("before_set_devices", 2)] {
            cluster.arm(&node, &format!("agent.{failpoint}=hold"))?;
            cluster
                .does("--no-wait vm set pc --add-disk vol-a:1MiB")
                .await?;
            cluster.wait_held(&node, held).await?;
            cluster.local.kill_clusterd(at);
            cluster.arm(&node, "")?;
            cluster.local.start_node(at)?;
            applied(&cluster).await?;
        }
        write(&cluster, "/dev/vdc", "second").await?;

        // A device that the guest ejects on its own returns.
        let slot = "$(dirname $(grep -l $(basename $(readlink -f /sys/block/vdc/device/..) .0) /sys/bus/pci/slots/*/address))";
        cluster.shell(VM, &format!("echo 0 >{slot}/power")).await?;
        holds(&cluster, "/dev/vdc", "second").await?;

        cluster
            .refuses("vm set pc --add-nic prod,mtu=9000", "MTU")
            .await?;
        let vm = cluster.vm(VM).await?;
        ensure!(vm.next.is_none(), "{vm:?}");
        ensure!(vm.spec.is_some_and(|spec| spec.nics.is_empty()) && lab::taps()?.is_empty());
        migrate(&cluster).await
    })
}

async fn applied(cluster: &TestCluster) -> anyhow::Result<()> {
    let is_applied = async || {
        let vm = cluster.vm(VM).await?;
        Ok((vm.next.is_none() && vm.hotplugging.is_empty()).then_some(()))
    };
    wait_until("the pending change", is_applied).await
}
