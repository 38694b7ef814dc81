//! Baton's main job on each kind of fenced storage: a database keeps every acknowledged commit through a migration, a
//! drain, a balancing move and a failover.

mod ceph_hosts;
mod ledger;

use anyhow::ensure;
use host_util::testing::wait_until;
use proto::admin::{MigrationListRequest, MigrationState, VmState};
use test_servers::ceph::Ceph;
use test_servers::host::{self, isolated};
use test_servers::samba::Samba;
use tests::chaos::server::Ganesha;
use tests::cluster::{Leases, Setup, TestCluster};
use tests::pc::database_image;

use self::ledger::Ledger;
use super::fenced_luns;

/// With QEMU's overhead, the guest takes half of a node's memory, and the ballast nearly all the rest.
const VM_MIB: u64 = 192;
const BALLAST_MIB: u64 = 288;
const NODE_MIB: u64 = 640;

#[test]
#[ignore = "long tier: .ci/long main-job"]
fn nfs() -> anyhow::Result<()> {
    let missing = host::missing(&["ganesha.nfsd", "rpcbind"]);
    run("main_job::nfs", missing, async || {
        // Ganesha cannot parse its own address on a host that has no IPv6 address but ::1.
        super::run("ip", &["address", "add", "fd00::1/128", "dev", "lo"])?;
        let directory = tempfile::tempdir()?;
        // The server opens up the permissions of these directories.
        let root = directory.path().join("nfs/ganesha");
        let mut server = Ganesha::prepare(&root, vec!["env".into()], "127.0.0.1:2049".parse()?)?;
        server.start()?;
        scenario(setup(), &server.url(), "gid-token").await
    })
}

#[test]
#[ignore = "long tier: .ci/long main-job"]
fn smb() -> anyhow::Result<()> {
    run("main_job::smb", Samba::missing(), async || {
        let (server, password) = (Samba::start(), tempfile::NamedTempFile::new()?);
        std::fs::write(&password, Samba::PASSWORD)?;
        let (url, user, password) = (server.url(), Samba::USER, password.path().display());
        let volume = format!("{url} --user {user} --password-file {password}");
        scenario(setup(), &volume, "smb-session").await
    })
}

#[test]
#[ignore = "long tier: .ci/long main-job"]
fn ceph() -> anyhow::Result<()> {
    run("main_job::ceph", Ceph::missing(), async || {
        let server = Ceph::start();
        let volume = format!("{} --keyring {}", server.url(), server.keyring().display());
        scenario(setup(), &volume, "rbd-blocklist").await
    })
}

#[test]
#[ignore = "long tier: .ci/long main-job"]
fn lun() -> anyhow::Result<()> {
    run("main_job::lun", host::missing(&[]), async || {
        let mut setup = setup();
        let _array = fenced_luns::start_array(&mut setup)?;
        scenario(setup, fenced_luns::URL, "scsi-pr").await
    })
}

/// Runs a test in its own namespaces, or reports it as skipped.
fn run(
    name: &str,
    missing: Option<String>,
    test: impl AsyncFnOnce() -> anyhow::Result<()> + Send,
) -> anyhow::Result<()> {
    // The guest is looked up first, because building it needs the host's network.
    let missing = missing.or_else(|| host::missing(&["qemu-system-x86_64"]));
    if let Some(why) = missing.or_else(|| Some(format!("{:#}", database_image().err()?))) {
        host_util::skip!(name, "{why}");
        return Ok(());
    }
    isolated(|| tokio::runtime::Runtime::new()?.block_on(test()))
}

fn setup() -> Setup {
    Setup {
        memory_mib: NODE_MIB,
        environment: [("BATON_QEMU_ACCEL".into(), "tcg".into())].into(),
        ..Setup::new(3, Leases::Short)
    }
}

/// `volume` has the arguments of `volume add`, which must certify the fence class `class`.
async fn scenario(setup: Setup, volume: &str, class: &str) -> anyhow::Result<()> {
    let mut cluster = TestCluster::start(setup).await?;
    cluster.does("cluster set balance_auto=false").await?;
    let added = cluster.does(&format!("volume add store {volume}")).await?;
    ensure!(added.contains(class), "{added}");
    create_database(&cluster, "--no-nic").await?;
    cluster.add_decoys().await?;
    cluster.does("vm start db --on n1").await?;
    let mut ledger = Ledger::open(&cluster, "db").await?;

    cluster.does("vm migrate db --to n2").await?;
    ledger.follow(&cluster, "the migration", 1).await?;

    cluster.does("-y drain n2").await?;
    ledger.follow(&cluster, "the drain", 1).await?;
    cluster.does("uncordon n2").await?;

    overload_until_balanced(&cluster).await?;
    ledger.follow(&cluster, "the balancing move", 1).await?;

    fail_over(&mut cluster).await?;
    ledger.follow(&cluster, "the failover", 2).await
}

async fn create_database(cluster: &TestCluster, nic: &str) -> anyhow::Result<()> {
    let image = database_image()?.display().to_string();
    let import = ["image", "import", &image, "--volume", "store"];
    cluster.ctl(&import).await?.ended(0)?;
    let create = "vm create db --no-start --firmware bios";
    let disk = "store:96MiB:database,bus=virtio";
    cluster
        .does(&format!("{create} {nic} --memory {VM_MIB} --disk {disk}"))
        .await?;
    Ok(())
}

/// Fills the guest's node with a VM that may not move, and waits until the automatic balancer has moved the guest.
async fn overload_until_balanced(cluster: &TestCluster) -> anyhow::Result<()> {
    let node = cluster.vm("db").await?.node;
    let create = "vm create ballast --self-check --no-start --no-nic --auto-migrate false --working-set 1 --dirty-rate 1";
    cluster
        .does(&format!("{create} --memory {BALLAST_MIB}"))
        .await?;
    let start = format!("vm start ballast --on {node}");
    cluster.does(&start).await?;
    ensure!(cluster.wait_running("ballast").await?.node == node);
    cluster
        .does("cluster set balance_auto=true balance_hold_s=1 balance_interval_s=1 balance_cooldown_s=0")
        .await?;
    let find_move = async || {
        let request = MigrationListRequest {
            all: true,
            ..Default::default()
        };
        let list = cluster.api().await?.api.migration_list(request).await?;
        let mut migrations = list.into_inner().migrations.into_iter();
        Ok(migrations.find(|it| it.actor == "controller/balance"))
    };
    let id = wait_until("the balancer's move", find_move).await?.id;
    cluster.does("cluster set balance_auto=false").await?;
    let end = cluster.wait_migration(&id).await?;
    ensure!(
        end.vm == "db" && end.state() == MigrationState::CutOver,
        "{end:?}"
    );
    cluster.does("vm stop --force ballast").await.map(drop)
}

/// Kills the guest's host, and waits until another one runs the VM.
async fn fail_over(cluster: &mut TestCluster) -> anyhow::Result<()> {
    let node = cluster.vm("db").await?.node;
    let index = cluster.local.index_of(&node)?;
    cluster.local.kill_node(index);
    wait_for_failover(cluster, &node).await
}

async fn wait_for_failover(cluster: &TestCluster, node: &str) -> anyhow::Result<()> {
    let has_moved = async || {
        let vm = cluster.vm("db").await?;
        Ok((vm.node != node && vm.state() == VmState::Running).then_some(()))
    };
    wait_until("the failover", has_moved).await
}
