//! Limits a guest's disk and NIC, changes its network in place, and boots it from the network.

use anyhow::{Context, ensure};
use host_util::testing::PATIENCE;
use tests::cluster::{Leases, Setup, TestCluster};
use tests::lab;
use tests::limit_bench::{read_rate, receive_rate, send_rate};
use tests::pc::worker_or_skip;
use tokio::net::UdpSocket;

use super::{VM, boot, cluster, fail_over, guest_finds};

const ADDRESS: &str = "ifconfig eth0 10.77.0.2 netmask 255.255.255.0";
const PING: &str = "ping -c 1 -W 1 10.77.0.1";

pub(super) fn in_lab(
    test: &str,
    setup: Setup,
    scenario: impl AsyncFnOnce(TestCluster) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    if !tests::all_or_skip(test) || !worker_or_skip(test) {
        return Ok(());
    }
    lab::enter()?;
    tokio::runtime::Runtime::new()?.block_on(async {
        let setup = Setup {
            bridge: Some(lab::SWITCH.into()),
            ..setup
        };
        scenario(cluster(setup).await?).await
    })
}

pub(super) fn run(line: &str) -> anyhow::Result<String> {
    let output = std::process::Command::new("sh")
        .args(["-c", line])
        .output()?;
    ensure!(output.status.success(), "{line}: {output:?}");
    Ok(String::from_utf8(output.stdout)?)
}

/// Checks only that the guest does not exceed 20 IOPS and 256 KiB/s by much, because a busy host makes it slower.
async fn is_limited(cluster: &TestCluster) -> anyhow::Result<()> {
    guest_finds(cluster, &format!("{ADDRESS}; {PING}")).await?;
    let (iops, sent, received) = tokio::try_join!(
        read_rate(cluster, VM, "vdb", (4_096, 30)),
        send_rate(384 << 10),
        receive_rate(384 << 10)
    )?;
    let ratios = [iops / 20.0, sent / 262_144.0, received / 262_144.0];
    ensure!(ratios.iter().all(|ratio| *ratio < 1.3), "{ratios:?}");
    Ok(())
}

#[test]
fn limits_and_networks_change_live_and_migrate() -> anyhow::Result<()> {
    in_lab("qemu_limits", Setup::nodes(2), async |cluster| {
        run("ip link add other up type bridge")?;
        let devices = "--disk vol-a:64MiB --nic other,link=down";
        boot(&cluster, &format!("--firmware bios --memory 256 {devices}")).await?;
        let index = "cat /sys/class/net/eth0/ifindex";
        let before = cluster.shell(VM, index).await?;
        cluster.does("network add typo --bridge br9").await?;
        let defined = cluster.vm(VM).await?.spec;
        for (options, words) in [
            ("--edit-nic 0,network=typo", "no bridge"),
            ("--edit-nic 0,vlan=30", "vlan_filtering 1"),
            ("--edit-nic 0,mtu=9000", "needs MTU 9000"),
            ("--disk-limit 1,iops=50,read-iops=50", "either a total"),
            ("--disk-limit 1,rate=50", "bytes_s"),
            ("--edit-nic 0,network=missing", "no bridge"),
            ("--edit-nic 0,trunks=9-5000", "4094"),
        ] {
            let line = format!("vm set pc {options}");
            cluster.refuses(&line, words).await?;
        }
        ensure!(cluster.vm(VM).await?.spec == defined, "a refused change");
        let edit = "--disk-limit 1,iops=20 --edit-nic 0,network=lan,link=up,rate=256KiB/s";
        cluster.does(&format!("vm set pc {edit}")).await?;
        is_limited(&cluster).await?;
        ensure!(cluster.shell(VM, index).await? == before, "a new NIC");

        // These requests would block the cutover for minutes, unless it bypasses the limit.
        cluster
            .does("vm set pc --disk-limit 1,rate=100kB/s")
            .await?;
        let read = "dd if=/dev/vdb of=/dev/null iflag=direct bs=16M count=2";
        let start = format!("({read}; touch /tmp/read) >/dev/null 2>&1 </dev/null &");
        cluster.shell(VM, &start).await?;
        cluster.does("vm migrate pc --to n2").await?;
        cluster.does("vm set pc --disk-limit 1,rate=off").await?;
        guest_finds(&cluster, "[ -e /tmp/read ]").await?;
        is_limited(&cluster).await?;

        cluster.does("vm set pc --edit-nic 0,rate=off").await?;
        ensure!(!run("tc qdisc show")?.contains("tbf"), "the limit remains");
        cluster.does("vm set pc --edit-nic 0,network=other").await?;
        cluster.shell(VM, &format!("! {PING}")).await?;
        ensure!(run("ip -brief link show master other")?.starts_with("bt"));
        Ok(())
    })
}

#[test]
#[ignore = "long tier: .ci/long qemu"]
fn limits_apply_to_added_devices_and_after_a_failover() -> anyhow::Result<()> {
    in_lab(
        "qemu_limits_failover",
        Setup::new(3, Leases::Short),
        async |mut cluster| {
            boot(&cluster, "--firmware bios --memory 256").await?;
            let devices = "--add-disk vol-a:8MiB,read-iops=20 --add-nic lan,rate=256KiB/s";
            cluster.does(&format!("vm set pc {devices}")).await?;
            guest_finds(&cluster, "[ -b /dev/vdb ]").await?;
            is_limited(&cluster).await?;
            cluster.does("vm resize pc 16MiB --disk 1").await?;
            is_limited(&cluster).await?;
            fail_over(&mut cluster).await?;
            is_limited(&cluster).await?;
            let devices = run("ip -brief link show type ifb")?;
            ensure!(devices.matches("bt").count() == 1, "{devices}");
            Ok(())
        },
    )
}

/// Waits for a DHCP request from boot firmware.
async fn asks_for_a_boot_file(server: &UdpSocket) -> anyhow::Result<()> {
    let mut request = [0; 2_048];
    let asked = async {
        loop {
            let length = server.recv(&mut request).await?;
            if request[..length].windows(9).any(|it| it == b"PXEClient") {
                return anyhow::Ok(());
            }
        }
    };
    let asked = tokio::time::timeout(PATIENCE, asked).await;
    asked.context("no PXE request")?
}

#[test]
#[ignore = "long tier: .ci/long qemu"]
fn diskless_and_installed_vms_boot_from_the_network() -> anyhow::Result<()> {
    in_lab(
        "qemu_network_boot",
        Setup::new(3, Leases::Long),
        async |cluster| {
            for options in [
                "--firmware bios --network-boot last",
                "--firmware bios --boot network --disk vol-a:40MiB:worker",
                "--firmware uefi --boot network --disk vol-a:40MiB:worker",
            ] {
                let server = UdpSocket::bind("0.0.0.0:67").await?;
                let create = format!("vm create pc --memory 256 --nic lan {options}");
                cluster.does(&create).await?;
                asks_for_a_boot_file(&server).await?;
                let to = lab::next_node(&cluster, VM, 0).await?;
                cluster.does(&format!("vm migrate pc --to {to}")).await?;
                cluster.does("vm reset pc").await?;
                drop(server);
                asks_for_a_boot_file(&UdpSocket::bind("0.0.0.0:67").await?).await?;
                cluster.does("vm stop pc --force").await?;
                cluster.does("vm delete pc --yes").await?;
            }
            Ok(())
        },
    )
}
