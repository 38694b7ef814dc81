//! Hardware revisions, and the largest VMs that they allow.

use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use anyhow::ensure;
use tests::cluster::{Leases, Setup, TestCluster};
use tests::pc::worker_or_skip;
use tests::{counter, lab};

use super::hosts::{install_qemu, wait_counting};
use super::{VM, boot, cluster, guest_finds, wait_working};

fn command_line(cluster: &TestCluster, node: &str) -> anyhow::Result<String> {
    let pid = counter::children(cluster, node, "qemu")?[0];
    Ok(std::fs::read_to_string(format!("/proc/{pid}/cmdline"))?)
}

async fn restart_with(cluster: &TestCluster, options: &str) -> anyhow::Result<()> {
    cluster.does(&format!("vm set pc {options}")).await?;
    cluster.does("vm stop pc --force").await?;
    cluster.does("vm start pc --on n1").await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revision_survives_clone_restore_and_apply() -> anyhow::Result<()> {
    if !tests::all_or_skip("a_revision_survives") {
        return Ok(());
    }
    let cluster = TestCluster::start(Setup::nodes(2)).await?;
    counter::start(&cluster, VM, "n1").await?;
    ensure!(command_line(&cluster, "n1")?.contains("hpet=off"));
    restart_with(&cluster, "--hardware-revision 1").await?;
    ensure!(command_line(&cluster, "n1")?.contains("hpet=on"));
    cluster
        .refuses("vm set pc --cpu 33", "--hardware-revision 5")
        .await?;
    cluster
        .refuses("vm set pc --hardware-revision 9", "use 1 to 5")
        .await?;

    let folder = tempfile::tempdir()?;
    let path = folder.path().display();
    cluster.does("vm clone pc cloned --no-start").await?;
    cluster
        .does(&format!("vm backup pc --to-dir {path}"))
        .await?;
    for entry in std::fs::read_dir(&folder)? {
        let file = entry?.path().display().to_string();
        if file.ends_with(".json") {
            cluster
                .does(&format!("vm restore {file} --name restored --no-start"))
                .await?;
        }
    }
    let shown = cluster.does("vm show pc -o yaml").await?;
    std::fs::write(
        format!("{path}/pc.yaml"),
        shown.replace("hardware_revision: 1", ""),
    )?;
    cluster.does(&format!("vm apply -f {path}/pc.yaml")).await?;
    for name in [VM, "cloned", "restored"] {
        let shown = cluster.does(&format!("vm show {name} -o yaml")).await?;
        ensure!(shown.contains("hardware_revision: 1"), "{shown}");
    }
    let raised = cluster.does("vm set pc --hardware-revision 2").await?;
    ensure!(raised.contains("next start"), "{raised}");
    // The guest reboots at 20, which could cancel the migration.
    counter::counts_beyond(&cluster, VM, 20).await?;
    cluster.does("vm migrate pc --to n2").await?;
    ensure!(command_line(&cluster, "n2")?.contains("hpet=on"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_check_names_a_device_that_qemu_lacks() -> anyhow::Result<()> {
    if !tests::all_or_skip("a_device_that_qemu_lacks") {
        return Ok(());
    }
    let folder = tempfile::tempdir()?;
    let wrapper = folder.path().join("qemu").display().to_string();
    std::fs::write(
        &wrapper,
        "#!/bin/bash\nexec qemu-system-x86_64 \"${@/#virtio-net-pci/absent-nic}\"\n",
    )?;
    std::fs::set_permissions(&wrapper, PermissionsExt::from_mode(0o755))?;
    let environment = [("BATON_QEMU".to_owned(), wrapper)].into();
    let cluster = TestCluster::start(Setup {
        environment,
        ..Setup::default()
    })
    .await?;
    let checked = cluster
        .ctl(&["node", "check", "n1", "-o", "json"])
        .await?
        .out;
    ensure!(
        checked.contains("absent-nic") && checked.matches("guests cannot start").count() == 1,
        "{checked}"
    );
    Ok(())
}

#[ignore = "boots Linux twice with 32 disks: .ci/long qemu"]
#[test]
fn a_guest_with_32_disks_and_jumbo_frames_migrates() -> anyhow::Result<()> {
    if !tests::all_or_skip("32_disks") || !worker_or_skip("32_disks") {
        return Ok(());
    }
    lab::enter()?;
    for (bridge, mtu) in [("lan-n1", "9000"), ("lan-n2", "9216")] {
        ensure!(
            Command::new("ip")
                .args(["link", "set", bridge, "mtu", mtu])
                .status()?
                .success()
        );
    }
    tokio::runtime::Runtime::new()?.block_on(async {
        let cluster = cluster(Setup::new(3, Leases::Long)).await?;
        cluster
            .does("network add prod --bridge lan-n1 --on n2=lan-n2 --on n3=lan-n3")
            .await?;
        let disks = " --disk vol-a:1MiB".repeat(31);
        boot(
            &cluster,
            &format!("--firmware uefi --memory 384 --nic prod,mtu=9000{disks}"),
        )
        .await?;
        cluster
            .refuses("vm set pc --add-disk vol-a:1MiB", "32")
            .await?;
        let blank = "$(ls /dev/vd*[a-z] | grep -vx /dev/vda)";
        cluster
            .shell(VM, &format!("for d in {blank}; do echo $d >$d; done; sync"))
            .await?;
        let refused = cluster.ctl(&["vm", "migrate", VM, "--to", "n3"]).await?;
        ensure!(
            refused.code != 0 && format!("{refused:?}").contains("has MTU 1500"),
            "{refused:?}"
        );
        cluster.does("vm snapshot create pc all").await?;
        cluster.does("vm migrate pc --to n2").await?;
        wait_working(&cluster, 1).await?;
        guest_finds(&cluster, "grep -x 9000 /sys/class/net/eth0/mtu").await?;
        let read = format!("for d in {blank}; do head -n 1 $d | grep -x $d; done | wc -l");
        ensure!(cluster.shell(VM, &read).await? == "31");
        restart_with(&cluster, "--firmware bios").await?;
        wait_working(&cluster, 2).await?;
        ensure!(cluster.shell(VM, &read).await? == "31");
        Ok(())
    })
}

#[ignore = "starts 256 vCPUs: .ci/long kvm-extra"]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn under_kvm_a_guest_with_256_vcpus_migrates() -> anyhow::Result<()> {
    if !tests::kvm_or_skip("256_vcpus") {
        return Ok(());
    }
    // Each vCPU adds to QEMU's overhead.
    let setup = Setup {
        memory_mib: 4_096,
        ..Setup::nodes(2)
    };
    let mut cluster = TestCluster::start(setup).await?;
    for node in ["n1", "n2"] {
        install_qemu(&mut cluster, node, ("qemu-system-x86_64", "kvm"), "(kvm)").await?;
    }
    cluster.does("cluster set cpu_overcommit=64").await?;
    counter::start(&cluster, VM, "n1").await?;
    wait_counting(&cluster, 2).await?;
    ensure!(command_line(&cluster, "n1")?.contains("host-phys-bits-limit"));
    restart_with(&cluster, "--cpu 256").await?;
    wait_counting(&cluster, 3).await?;
    cluster.does("vm migrate pc --to n2").await?;
    wait_counting(&cluster, 3).await
}
