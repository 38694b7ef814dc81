//! UEFI variables, TPM state and boot devices.

use anyhow::{Context, ensure};
use tests::cluster::{Leases, Setup, TestCluster};
use tests::pc::{WORKER_DISK, worker_iso, worker_or_skip};

use super::{VM, boot, cluster, fail_over, wait_working};

/// Checks that the UEFI variable and the TPM counter are at `count`, and increments both.
async fn check_and_increment(cluster: &TestCluster, vm: &str, count: u64) -> anyhow::Result<()> {
    let next = count + 1;
    let output = cluster
        .shell(
            vm,
            &format!("worker efi get; worker tpm; worker efi set at-{next}; sync"),
        )
        .await?;
    ensure!(
        output == format!("at-{count}\n{next}"),
        "after {count}: {output}"
    );
    Ok(())
}

#[ignore = "boots five times under Secure Boot: .ci/long qemu"]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn uefi_variables_and_tpm_follow_the_vm() -> anyhow::Result<()> {
    if !tests::all_or_skip("secure_boot") || !worker_or_skip("secure_boot") {
        return Ok(());
    }
    let mut cluster = cluster(Setup::new(3, Leases::Short)).await?;
    boot(&cluster, "--os windows-11 --cpu 1 --memory 512").await?;
    ensure!(cluster.shell(VM, "worker secure-boot").await? == "1");
    let first: u64 = cluster.shell(VM, "worker tpm").await?.parse()?;
    cluster
        .shell(VM, &format!("worker efi set at-{first}"))
        .await?;
    cluster.does("vm migrate pc --to n2").await?;
    check_and_increment(&cluster, VM, first).await?;
    wait_working(&cluster, 1).await?;
    fail_over(&mut cluster).await?;
    check_and_increment(&cluster, VM, first + 1).await?;

    cluster.does("vm reset pc").await?;
    wait_working(&cluster, 3).await?;
    check_and_increment(&cluster, VM, first + 2).await?;
    cluster.does("vm clone pc twin").await?;
    check_and_increment(&cluster, "twin", first + 3).await?;
    let folder = tempfile::tempdir()?;
    cluster
        .does(&format!(
            "vm backup pc --to-dir {}",
            folder.path().display()
        ))
        .await?;
    let mut files = std::fs::read_dir(folder.path())?
        .flatten()
        .map(|entry| entry.path());
    let manifest = files
        .find(|file| file.extension().is_some_and(|end| end == "json"))
        .context("a manifest")?;
    cluster
        .does(&format!("vm restore {} --name back", manifest.display()))
        .await?;
    check_and_increment(&cluster, "back", first + 3).await
}

#[ignore = "boots four times: .ci/long qemu"]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn boots_from_cd_any_bus_and_custom_firmware() -> anyhow::Result<()> {
    let cluster = cluster(Setup::new(3, Leases::Long)).await?;
    cluster
        .does(&format!(
            "image import {} --name cd",
            worker_iso()?.display()
        ))
        .await?;
    cluster
        .does("image import /usr/share/ovmf/OVMF.fd --name own --kind firmware")
        .await?;
    for options in [
        "--os other --cdrom cd --disk vol-a:8MiB".to_owned(),
        "--firmware uefi --cdrom cd --disk vol-a:8MiB".to_owned(),
        format!("--os other --disk {WORKER_DISK},bus=sata --cpu-model Nehalem-v1"),
        format!("--firmware uefi --firmware-image own --disk {WORKER_DISK},bus=scsi"),
    ] {
        cluster
            .does(&format!("vm create pc --memory 256 {options}"))
            .await?;
        cluster.shell(VM, "touch /here").await.context(options)?;
        cluster.does("vm migrate pc").await?;
        cluster.shell(VM, "ls /here").await?;
        cluster.does("vm shutdown pc").await?;
        cluster.does("vm delete pc --yes").await?;
    }
    Ok(())
}
