//! QEMU's sandbox, and hosts with different QEMU versions and accelerators.

use std::os::unix::fs::{PermissionsExt, symlink};

use anyhow::ensure;
use host_util::testing::wait_until;
use nix::sys::signal::{Signal, kill};
use tests::cluster::{Leases, Setup, TestCluster};
use tests::counter::{self, children, counted, counts_beyond};

use super::VM;

/// Restarts a node's daemon with this QEMU, and waits until the reported version ends with `known`.
pub(super) async fn install_qemu(
    cluster: &mut TestCluster,
    node: &str,
    (program, accel): (&str, &str),
    known: &str,
) -> anyhow::Result<()> {
    let settings = [("BATON_QEMU", program), ("BATON_QEMU_ACCEL", accel)];
    cluster
        .local
        .plan
        .environment
        .extend(settings.map(|(name, value)| (name.into(), value.into())));
    let at = cluster.local.index_of(node)?;
    cluster.local.kill_clusterd(at);
    cluster.local.start_node(at)?;
    let is_known = async || {
        let mut nodes = cluster.nodes().await?.into_iter();
        let says = |qemu: &str| qemu.ends_with(known) && qemu.is_empty() == known.is_empty();
        Ok(nodes.find(|it| it.name == node && says(&it.qemu)).map(drop))
    };
    wait_until("word of its QEMU", is_known).await
}

pub(super) async fn wait_counting(cluster: &TestCluster, boots: u32) -> anyhow::Result<()> {
    let booted = async || Ok(Some(counted(cluster, VM).await?).filter(|now| now.boots >= boots));
    let was = wait_until(&format!("its boot {boots}"), booted).await?;
    let now = counts_beyond(cluster, VM, was.number + 5).await?;
    ensure!(now.boots == boots, "not its boot {boots}: {now:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn qemu_is_confined_supervised_and_required() -> anyhow::Result<()> {
    if !tests::all_or_skip("qemu_is_confined") {
        return Ok(());
    }
    let mut cluster = TestCluster::start(Setup::nodes(2)).await?;
    counter::start(&cluster, VM, "n1").await?;
    // The guest reboots itself once.
    wait_counting(&cluster, 2).await?;
    cluster.does("vm reset pc").await?;
    wait_counting(&cluster, 3).await?;
    let checked = cluster.ctl(&["node", "check", "n1"]).await?.out;
    for (program, boots) in [("qemu", 4), ("swtpm", 5)] {
        ensure!(checked.contains(program), "{checked}");
        let pid = children(&cluster, &cluster.wait_running(VM).await?.node, program)?[0];
        let read = |file: &str| std::fs::read_to_string(format!("/proc/{pid}/{file}"));
        let status = read("status")?;
        for line in [
            "Seccomp:\t2",
            "CapEff:\t0000000000000000",
            "NoNewPrivs:\t1",
            "THP_enabled:\t1",
        ] {
            ensure!(status.contains(line), "{program} has no {line}: {status}");
        }
        ensure!(
            !status.contains("Uid:\t0") && read("root/etc/passwd").is_err(),
            "{status}"
        );
        for kind in ["net", "pid", "mnt"] {
            let of = |pid: String| std::fs::read_link(format!("/proc/{pid}/ns/{kind}"));
            ensure!(
                of(pid.to_string())? != of("self".into())?,
                "{program} has our {kind}"
            );
        }
        kill(pid, Signal::SIGKILL)?;
        wait_counting(&cluster, boots).await?;
    }
    let other = tests::lab::next_node(&cluster, VM, 1).await?;
    install_qemu(&mut cluster, &other, ("/nowhere/qemu", "auto"), "").await?;
    cluster
        .refuses(
            &format!("vm migrate pc --to {other}"),
            "has no QEMU; run `apt-get install",
        )
        .await?;
    cluster
        .refuses("vm set pc --firmware-image lost", "is neither an image")
        .await?;
    for (file, reason) in [
        ("lost.raw", "was not found"),
        (&cluster.vm(VM).await?.disks[0].path, "already a disk of pc"),
    ] {
        let create = format!("vm create other --disk vol-a:existing:{file}");
        cluster.refuses(&create, reason).await?;
    }
    let blank = tempfile::NamedTempFile::new()?;
    blank.as_file().set_len(1 << 20)?;
    let import = format!(
        "image import {} --name cd --kind iso",
        blank.path().display()
    );
    cluster.refuses(&import, "ISO").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_kvm_runs_qemu_guests_and_exports() -> anyhow::Result<()> {
    if !tests::all_or_skip("a_node_without_kvm") {
        return Ok(());
    }
    let folder = tempfile::tempdir()?;
    let built = clusterctl::local::program("clusterd")?.with_file_name("");
    for program in ["vmm", "storage-broker"] {
        symlink(built.join(program), folder.path().join(program))?;
    }
    // The node gets a mount namespace in which the device cannot be opened.
    let hide = "[ ! -e /dev/kvm ] || mount --bind -o nodev /dev/kvm /dev/kvm";
    let script = format!(
        "#!/bin/sh\nunset BATON_USER_MODE\nexec unshare --mount sh -ec '{hide}; exec \"$@\"' - '{}' \"$@\"\n",
        built.join("clusterd").display()
    );
    let wrapper = folder.path().join("clusterd");
    std::fs::write(&wrapper, script)?;
    std::fs::set_permissions(&wrapper, PermissionsExt::from_mode(0o755))?;
    let programs = [("n1".to_owned(), folder.path().to_owned())].into();
    let cluster = TestCluster::start(Setup {
        programs,
        ..Setup::default()
    })
    .await?;
    cluster
        .refuses(
            "vm create test --self-check --disk vol-a:16MiB",
            "no node has /dev/kvm",
        )
        .await?;
    counter::start(&cluster, VM, "n1").await?;
    wait_counting(&cluster, 2).await?;
    cluster.does("vm stop pc --force").await?;
    cluster.does("vm export pc --run true").await.map(drop)
}

#[ignore = "unpacks a second QEMU: .ci/long kvm-extra"]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn migration_to_an_older_qemu_is_refused() -> anyhow::Result<()> {
    if !tests::kvm_or_skip("from_an_old_qemu") {
        return Ok(());
    }
    let old = tests::pc::old_qemu()?.display().to_string();
    let mut cluster = TestCluster::start(Setup::new(3, Leases::Long)).await?;
    install_qemu(&mut cluster, "n1", (&old, "kvm"), "7.2 (kvm)").await?;
    install_qemu(&mut cluster, "n2", ("qemu-system-x86_64", "kvm"), "(kvm)").await?;
    counter::start(&cluster, VM, "n1").await?;
    ensure!(cluster.does("vm show pc").await?.contains("pc-q35-7.2"));
    wait_counting(&cluster, 2).await?;
    cluster.does("vm migrate pc --to n2").await?;
    wait_counting(&cluster, 2).await?;
    cluster
        .refuses("vm migrate pc --to n1", "has the older version")
        .await?;

    cluster.does("cluster set allow_emulation=true").await?;
    install_qemu(&mut cluster, "n1", (&old, "tcg"), "7.2 (tcg)").await?;
    cluster.does("vm stop pc --force").await?;
    cluster.does("vm start pc --on n1").await?;
    wait_counting(&cluster, 3).await?;
    cluster
        .refuses("vm migrate pc --to n3", "can lose memory")
        .await
}
