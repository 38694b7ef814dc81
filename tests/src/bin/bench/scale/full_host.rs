//! Takes halted QEMU guests, which begin on one host, through a drain, a failover, a start and a cold start.

use anyhow::Context;
use cluster_model::ownership::storage_lease::WAIT_MS;
use clusterctl::client::change;
use futures::future::try_join_all;
use host_util::testing::wait_until;
use proto::admin::{VmListRequest, VmStartRequest};
use tests::cluster::TestCluster;
use tests::figures;
use tests::linux::Terminal;
use tests::measure::Samples;
use uuid::Uuid;

use super::events::{Events, now_ms};
use crate::load_guest::{self, READY};

/// Runs a program with the boot ID from a file.
const WITH_BOOT_ID: &str = r#"mount --bind "$0" /proc/sys/kernel/random/boot_id && exec "$@""#;

fn few(vms: u16) -> u16 {
    vms.div_ceil(10)
}

pub async fn measure(
    cluster: &mut TestCluster,
    vms: u16,
    samples: &mut Samples,
) -> anyhow::Result<()> {
    let mut record = |name: &str, value: f64| {
        eprintln!("  {name}: {value:.2}");
        samples.add(name, value);
        value
    };
    let mut run = Run::prepare(cluster).await?;
    run.create(few(vms)).await?;
    // The first drain also tests the links, which would flatter the large one.
    run.drain("n2", "n3").await?;
    let few_s = record("drain_few_s", run.drain("n3", "n2").await?);
    record("create_rest_s", run.create(vms).await?);
    let all_s = record("drain_all_s", run.drain("n2", "n3").await?);
    record(
        "drain_ratio",
        (all_s / f64::from(vms)) / (few_s / f64::from(few(vms))),
    );
    let failover_s = record("failover_last_s", run.fail_over().await?);
    let starts_s = record("starts_s", run.stop_and_start().await?);
    // With default settings, the storage lease determines the settle time on NFS.
    record(
        "failover_ratio",
        failover_s / (starts_s + f64::from(WAIT_MS) / 1e3),
    );
    record("cold_start_s", run.cold_start().await?);
    wait_for_boot(run.cluster, &run.vms).await?;
    run.events.check_all(run.cluster).await
}

pub fn report(result: &mut figures::Result, samples: &Samples, vms: u16) {
    result.add("vms", vms.into(), "VMs");
    for name in [
        "create_rest_s",
        "drain_few_s",
        "drain_all_s",
        "failover_last_s",
        "starts_s",
        "cold_start_s",
    ] {
        result.add_rounds(name, samples.all(name), "s");
    }
    let drain = format!("drain_{vms}_over_{}", few(vms));
    result.add_rounds(&drain, samples.all("drain_ratio"), "×");
    result.add_rounds(
        "failover_last_over_starts",
        samples.all("failover_ratio"),
        "×",
    );
}

/// One round. Each step returns its duration in seconds.
struct Run<'c> {
    cluster: &'c mut TestCluster,
    events: Events,
    vms: Vec<String>,
}

impl<'c> Run<'c> {
    /// Imports the guest, and leaves only n2 open to VMs.
    async fn prepare(cluster: &'c mut TestCluster) -> anyhow::Result<Run<'c>> {
        let folder = tempfile::tempdir()?;
        let image = load_guest::image(folder.path(), 0)?;
        let import = format!("image import {} --name guest --format raw", image.display());
        let have_qemu = async || {
            Ok(cluster
                .nodes()
                .await?
                .iter()
                .all(|it| !it.qemu.is_empty())
                .then_some(()))
        };
        wait_until("QEMU on all nodes", have_qemu).await?;
        cluster.does(&import).await?;
        for node in ["n1", "n3", "n4"] {
            cluster.does(&format!("cordon {node} --yes")).await?;
        }
        Ok(Run {
            cluster,
            events: Events::default(),
            vms: Vec::new(),
        })
    }

    async fn create(&mut self, total: u16) -> anyhow::Result<f64> {
        let (first, began_ms) = (self.vms.len(), now_ms());
        for number in first..usize::from(total) {
            let options = "--firmware bios --memory 16 --no-nic --disk vol-a:2MiB:guest --no-wait";
            self.cluster
                .does(&format!("vm create g{number} {options}"))
                .await?;
            self.vms.push(format!("g{number}"));
        }
        let running =
            self.events
                .wait_for_all(self.cluster, "vm.running", &self.vms[first..], began_ms);
        let last_ms = running.await?;
        let mut api = self.cluster.api().await?.api;
        let are_full = async || {
            let vms = api
                .vm_list(VmListRequest::default())
                .await?
                .into_inner()
                .vms;
            Ok(vms.iter().all(|vm| vm.image_disks.is_none()).then_some(()))
        };
        wait_until("the copies of the image", are_full).await?;
        wait_for_boot(self.cluster, &self.vms[first..]).await?;
        Ok(seconds(began_ms, last_ms))
    }

    /// Drains to a single node, so that the next step has a full host too.
    async fn drain(&mut self, from: &str, to: &str) -> anyhow::Result<f64> {
        self.cluster.does(&format!("uncordon {to}")).await?;
        let began_ms = now_ms();
        self.cluster
            .does(&format!("drain {from} --yes --no-wait --allow-quorum-loss"))
            .await?;
        let last_ms = self.wait_for_all("migration.cut-over", began_ms).await?;
        for vm in &self.vms {
            self.cluster.wait_running(vm).await?;
        }
        Ok(seconds(began_ms, last_ms))
    }

    /// Kills n3, and counts from the detection.
    async fn fail_over(&mut self) -> anyhow::Result<f64> {
        for node in ["n1", "n2", "n4"] {
            self.cluster.does(&format!("uncordon {node}")).await?;
        }
        self.events.check_all(self.cluster).await?;
        self.events.victim = "node/n3".into();
        let at = self.cluster.local.index_of("n3")?;
        self.cluster.local.kill_clusterd(at);
        let killed_ms = now_ms();
        self.cluster.local.kill_node(at);
        let last_ms = self.wait_for_all("vm.running", killed_ms).await?;
        let detected_ms = self
            .events
            .detected_ms
            .context("n3 was not declared lost")?;
        Ok(seconds(detected_ms, last_ms))
    }

    /// Times a start on the survivors. The guests shut down by themselves, because a start after a forced stop settles.
    async fn stop_and_start(&mut self) -> anyhow::Result<f64> {
        wait_for_boot(self.cluster, &self.vms).await?;
        for vm in &self.vms {
            self.cluster.stop(vm).await?;
        }
        let api = self.cluster.api().await?.api;
        let began_ms = now_ms();
        let starts = self.vms.iter().map(|vm| {
            let mut api = api.clone();
            let request = VmStartRequest {
                change: Some(change(None, "bench")),
                name: vm.clone(),
                ..VmStartRequest::default()
            };
            async move { api.vm_start(request).await.context("cannot start a VM") }
        });
        try_join_all(starts).await?;
        Ok(seconds(
            began_ms,
            self.wait_for_all("vm.running", began_ms).await?,
        ))
    }

    /// Counts from the return of the power.
    async fn cold_start(&mut self) -> anyhow::Result<f64> {
        let local = &mut self.cluster.local;
        let nodes = 0..local.nodes.len();
        // No daemon may live to see another host fail.
        nodes.clone().for_each(|at| local.kill_clusterd(at));
        nodes.clone().for_each(|at| local.kill_node(at));
        let began_ms = now_ms();
        for at in nodes {
            let file = local
                .plan
                .folder
                .join(format!("boot-id-{at}"))
                .display()
                .to_string();
            std::fs::write(&file, format!("{}\n", Uuid::from_u128(rand::random())))?;
            let prefix = ["unshare", "--mount", "sh", "-c", WITH_BOOT_ID, &file].map(String::from);
            local
                .plan
                .enter
                .insert(local.nodes[at].name.clone(), prefix.into());
            local.start_node(at)?;
        }
        Ok(seconds(
            began_ms,
            self.wait_for_all("vm.running", began_ms).await?,
        ))
    }

    async fn wait_for_all(&mut self, kind: &str, began_ms: u64) -> anyhow::Result<u64> {
        self.events
            .wait_for_all(self.cluster, kind, &self.vms, began_ms)
            .await
    }
}

async fn wait_for_boot(cluster: &TestCluster, vms: &[String]) -> anyhow::Result<()> {
    for vm in vms {
        Terminal::open(cluster, vm).await?.wait_for(READY).await?;
    }
    Ok(())
}

fn seconds(from_ms: u64, to_ms: u64) -> f64 {
    to_ms.saturating_sub(from_ms) as f64 / 1e3
}
