//! Two nodes in their own network namespaces, and Debian's kernel NFS server on a separate, unrouted storage network.

use anyhow::{Context, ensure};
use cluster_model::Token;
use clusterctl::local::processes_of;
use host_util::testing::wait_until;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use proto::admin::MigrationState;
use storage_disk::dialer::Dialer;
use storage_disk::disk::{DiskSpec, open_disk};
use tests::chaos::network::{self, Namespace};
use tests::cluster::{Leases, Setup, TestCluster, TestVm};
use tests::knfsd::Knfsd;

use super::redirection::wait_events;
use super::run;

const URL: &str = "nfs://10.9.0.10/srv/baton";

struct Site {
    cluster: TestCluster,
    server: Knfsd,
    _hosts: Vec<Namespace>,
}

impl Site {
    /// Exports a root-owned directory with default options. Moves the calling thread into a new network namespace.
    async fn start() -> anyhow::Result<Site> {
        network::enter()?;
        network::add_bridge("storage", Some([10, 9, 0, 254].into()))?;
        run("ip", &["tuntap", "add", "nas", "mode", "tap"])?;
        run("ip", &["link", "set", "nas", "master", "storage", "up"])?;
        let mut server = Knfsd::start(None, "nas", "10.9.0.10/24").await?;
        server.run("mkdir /srv/baton; echo '/srv/baton 10.9.0.0/24(rw,sync,no_subtree_check)' >/etc/exports; exportfs -ra").await?;
        let setup = Setup {
            trash: true,
            ..Setup::new(2, Leases::Standard)
        };
        let (cluster, hosts) = TestCluster::start_with(setup, |plan| {
            plan.subnet = network::SUBNET;
            network::add_address(plan.ip(0))?;
            let mut hosts = Vec::new();
            for (name, number) in [("n1", 1), ("n2", 2)] {
                let host = Namespace::make(name, plan.ip(number))?;
                host.attach(
                    "storage",
                    &format!("storage-{name}"),
                    "eth1",
                    [10, 9, 0, number].into(),
                )?;
                plan.enter.insert(name.into(), host.prefix());
                hosts.push(host);
            }
            Ok(hosts)
        })
        .await?;
        Ok(Site {
            cluster,
            server,
            _hosts: hosts,
        })
    }

    /// Adds the export as the volume `nas`, by following the advice in the first attempt's error.
    async fn add_volume(&mut self) -> anyhow::Result<String> {
        let chown = format!(
            "chown {} /srv/baton",
            self.cluster.does("volume uid").await?.trim()
        );
        let add = format!("volume add nas {URL}");
        self.cluster.refuses(&add, &chown).await?;
        self.server.run(&chown).await?;
        self.cluster.does(&add).await
    }

    /// Closes all connections, and runs `script` while the server is stopped.
    async fn restart_server(&mut self, script: &str) -> anyhow::Result<()> {
        self.server
            .run(&format!("rpc.nfsd 0\n{script}\nrpc.nfsd"))
            .await
            .map(drop)
    }

    async fn wait_for_writes(&self) -> anyhow::Result<()> {
        // The first flush may have completed earlier.
        for _ in 0..2 {
            self.cluster.wait_flush("db").await?;
        }
        let guest = self.cluster.wait_progress("db").await?;
        ensure!(guest.found_at_boot == 0, "the VM was restarted");
        Ok(())
    }

    async fn wait_for_output(&self, command: &str, expected: &str) -> anyhow::Result<()> {
        wait_until(expected, async || {
            let output = self.cluster.does(command).await?;
            ensure!(output.contains(expected), "{output}");
            Ok(Some(()))
        })
        .await
    }

    async fn accepted_connections(&mut self) -> anyhow::Result<usize> {
        let passive_opens = self
            .server
            .run("awk '/^Tcp: [0-9]/ { print $7 }' /proc/net/snmp")
            .await?;
        Ok(passive_opens.trim().parse()?)
    }
}

fn db() -> TestVm {
    TestVm {
        volume: "nas".into(),
        ..TestVm::small("db")
    }
}

fn kill_broker(cluster: &TestCluster, node: usize) -> anyhow::Result<()> {
    let is_broker = |pid: &i32| {
        std::fs::read_to_string(format!("/proc/{pid}/comm"))
            .is_ok_and(|name| name.trim() == "storage-broker")
    };
    let pid = processes_of(&cluster.local.nodes[node].folder)
        .into_iter()
        .find(is_broker);
    Ok(kill(
        Pid::from_raw(pid.context("no broker is running")?),
        Signal::SIGKILL,
    )?)
}

#[tokio::test]
#[ignore = "long tier: .ci/long knfsd"]
async fn default_export_survives_disruptions() -> anyhow::Result<()> {
    if !tests::all_or_skip("knfsd") {
        return Ok(());
    }
    let mut site = Site::start().await?;
    site.add_volume().await?;
    site.cluster.create_on(&db(), Some("n1")).await?;
    let migration = site.cluster.migrate("db", "n2").await?;
    ensure!(
        migration.state() == MigrationState::CutOver,
        "{migration:?}"
    );
    site.wait_for_writes()
        .await
        .context("after the migration")?;

    kill_broker(&site.cluster, 1)?;
    site.cluster.local.kill_clusterd(1);
    site.cluster.local.start_node(1)?;
    site.restart_server("").await?;
    site.wait_for_writes().await.context("after the restarts")?;
    site.cluster.does("vm snapshot create db first").await?;

    site.restart_server("exportfs -ua").await?;
    site.wait_for_output("vm show db", "refuses to mount")
        .await?;
    site.server.run("exportfs -ra").await?;
    site.wait_for_writes()
        .await
        .context("after exporting again")?;

    run("ip", &["link", "set", "storage-n2", "down"])?;
    wait_events(&site.cluster, "volume.redirected", 1).await?;
    site.wait_for_writes().await.context("through the relay")
}

#[tokio::test]
#[ignore = "long tier: .ci/long knfsd"]
async fn slow_setgid_export_with_small_wtmax_works() -> anyhow::Result<()> {
    if !tests::all_or_skip("knfsd") {
        return Ok(());
    }
    let mut site = Site::start().await?;
    site.restart_server("echo 65536 >/proc/fs/nfsd/max_block_size; chmod g+s /srv/baton")
        .await?;
    let report = site.add_volume().await?;
    ensure!(
        report.contains("ok   the server preserves owner, group and mode"),
        "{report}"
    );

    site.cluster
        .refuses(
            "vm create huge --self-check --memory 128 --disk nas:17TiB",
            "a file this large",
        )
        .await?;
    ensure!(site.cluster.vm("huge").await?.held.contains("NFS3ERR_FBIG"));

    let image = tempfile::NamedTempFile::new()?;
    std::fs::write(&image, vec![b'x'; 96 << 20])?;
    site.server.throttle(4 << 20).await?;
    site.cluster
        .does(&format!(
            "--no-wait vm create db --self-check --memory 128 --working-set 16 --disk nas:96MiB:{}",
            image.path().display()
        ))
        .await?;
    site.cluster.wait_running("db").await?;
    let path = site.cluster.vm("db").await?.disks[0].path.clone();
    ensure!(
        site.server
            .run(&format!("tail -c 4 /srv/baton/{path}"))
            .await?
            == "xxxx"
    );
    let log = site.server.run("dmesg").await?;
    ensure!(!log.contains("fragment too large"), "{log}");

    site.cluster.does("--no-wait vm resize db 17TiB").await?;
    site.wait_for_output("vm show db", "a file this large")
        .await?;
    site.cluster.does("vm resize db 96MiB").await?;
    wait_until("the error to clear", async || {
        Ok(site
            .cluster
            .vm("db")
            .await?
            .retrying
            .is_empty()
            .then_some(()))
    })
    .await
}

#[tokio::test]
#[ignore = "long tier: .ci/long knfsd"]
async fn advised_connection_limit_fits_500_vms() -> anyhow::Result<()> {
    if !tests::all_or_skip("knfsd") {
        return Ok(());
    }
    let mut site = Site::start().await?;
    site.add_volume().await?;
    site.server
        .run("truncate -s 4096 /srv/baton/shared.raw")
        .await?;
    let spec = DiskSpec::new(URL.parse()?, "shared.raw".parse()?, 1000, Token(1));
    let mut disks = Vec::new();
    // Two addresses, because one has fewer than 500 reserved ports.
    run("ip", &["addr", "add", "10.9.0.253/24", "dev", "storage"])?;
    for address in [253, 254].repeat(250) {
        disks.push(open_disk(&spec, &Dialer::from_source([10, 9, 0, address].into())).await?);
    }
    ensure!(site.server.run("dmesg").await?.contains("too many open"));
    let before = site.accepted_connections().await?;
    site.cluster.create(&db()).await?;
    site.wait_for_writes().await?;
    let accepted = site.accepted_connections().await? - before;
    ensure!(accepted < 30, "{accepted} new connections for one VM");

    let report = site.cluster.does("volume check nas").await?;
    let (_, command) = report.split_once("&& ").context("no advice")?;
    site.server
        .run(command.lines().next().context("no command")?)
        .await?;
    let mut accepted = Vec::new();
    for _ in 0..2 {
        for disk in &disks {
            disk.read(0, 4096).await?;
        }
        accepted.push(site.accepted_connections().await?);
    }
    ensure!(accepted[1] - accepted[0] < 10, "{accepted:?}");
    Ok(())
}
