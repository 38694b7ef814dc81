//! Two paired clusters of real processes. Each calls the other by its entry in [`NAMES`].

pub mod failures;
pub mod replicas;

use std::net::IpAddr;

use anyhow::{Context, ensure};
use host_util::testing::wait_until;
use proto::admin::{MigrationView, VmState};

use crate::cluster::{Setup, TestCluster};

/// The names of the first and the second cluster.
pub const NAMES: [&str; 2] = ["east", "west"];
/// The second cluster's name for the first one's volume, after [`Pair::share`].
pub const SHARED: &str = "shared";

/// Pairs two clusters as an administrator does: by pasting the line that one of them prints. Each gets its own options.
pub(crate) async fn connect(clusters: [&TestCluster; 2], options: [&str; 2]) -> anyhow::Result<()> {
    let ([east, west], [at_east, at_west]) = (clusters, options);
    let printed = west.does(&format!("remote add east {at_west}")).await?;
    let token = printed
        .split_whitespace()
        .find(|word| word.starts_with("BP1."));
    let token = token.context("no pairing token")?;
    east.does(&format!("remote add west {token} {at_east}"))
        .await?;
    for (cluster, other) in [(east, "west"), (west, "east")] {
        let is_online = async || {
            let shown = cluster.does(&format!("remote show {other}")).await?;
            Ok(shown.contains("online").then_some(()))
        };
        wait_until("the pairing", is_online).await?;
    }
    Ok(())
}

/// The two clusters.
pub struct Pair(pub [TestCluster; 2]);

impl Pair {
    /// Starts them, and calls [`Pair::connect`].
    pub async fn start(setup: Setup, allowance: &str) -> anyhow::Result<Pair> {
        let (east, west) =
            tokio::try_join!(TestCluster::start(setup.clone()), TestCluster::start(setup))?;
        let pair = Pair([east, west]);
        pair.connect(allowance).await?;
        Ok(pair)
    }

    /// Pairs the clusters. Each accepts any amount on its volume, and the options in `allowance`.
    pub async fn connect(&self, allowance: &str) -> anyhow::Result<()> {
        let options = format!(
            "--volume vol-a --dir {} {allowance}",
            std::env::temp_dir().display()
        );
        connect(self.0.each_ref(), [options.trim_end(); 2]).await
    }

    /// Shares the first cluster's volume with the second.
    pub async fn share(&self) -> anyhow::Result<()> {
        let [east, west] = &self.0;
        east.does("volume share vol-a --with west").await?;
        let url = east.local.volume_url();
        west.does(&format!("volume add {SHARED} {url} --shared-by east"))
            .await?;
        west.does(&format!("remote set east --volume {SHARED},vol-a"))
            .await?;
        Ok(())
    }

    /// Moves a VM from the cluster with this index to the other one.
    pub async fn send(
        &self,
        from: usize,
        vm: &str,
        options: &str,
    ) -> anyhow::Result<MigrationView> {
        let line = format!(
            "-o json migrate {vm} --to-cluster {} {options}",
            NAMES[1 - from]
        );
        Ok(serde_json::from_str(
            &self.0[from].does(line.trim_end()).await?,
        )?)
    }

    /// The address pairs of the links between the two clusters' nodes.
    pub fn links(&self) -> impl Iterator<Item = (IpAddr, IpAddr)> {
        let addresses = |at: usize| self.0[at].local.nodes.iter().map(|node| node.address.ip());
        addresses(0).flat_map(move |east| addresses(1).map(move |west| (east, west)))
    }

    /// Cuts every link between the nodes of the two clusters.
    pub fn cut(&self) {
        for (east, west) in self.links() {
            self.0.iter().for_each(|it| it.relay.cut(east, west));
        }
    }

    /// Restores every link.
    pub fn heal(&self) {
        self.0.iter().for_each(|cluster| cluster.relay.heal_all());
    }

    /// Waits until no move is unfinished, and returns the index of the only cluster that has the VM.
    pub async fn owner(&self, vm: &str, state: VmState) -> anyhow::Result<usize> {
        let look = async || {
            let mut owners = Vec::new();
            for (at, cluster) in self.0.iter().enumerate() {
                let open = cluster.does("-o json migration list").await?;
                ensure!(
                    open.trim() == "[]",
                    "{} has unfinished moves: {open}",
                    NAMES[at]
                );
                owners.extend(cluster.vm(vm).await.ok().map(|view| (at, view.state())));
            }
            ensure!(
                matches!(owners[..], [(_, found)] if found == state),
                "the VM is {owners:?}"
            );
            Ok(Some(owners[0].0))
        };
        wait_until("one owner", look).await
    }

    /// Waits until each cluster's NFS server has this many disk and snapshot files.
    pub async fn has_files(&self, counts: [usize; 2]) -> anyhow::Result<()> {
        let look = async || {
            for (cluster, count) in self.0.iter().zip(counts) {
                let entries = std::fs::read_dir(cluster.local.nfs_root())?.flatten();
                let names = entries.map(|entry| entry.file_name().to_string_lossy().into_owned());
                let names: Vec<String> = names
                    .filter(|name| name.ends_with(".raw") || name.ends_with(".snap"))
                    .collect();
                ensure!(names.len() == count, "expected {count} files: {names:?}");
            }
            Ok(Some(()))
        };
        wait_until("the files", look).await
    }

    /// Keeps both clusters' logs if a test has failed.
    pub fn finish(mut self, outcome: anyhow::Result<()>) -> anyhow::Result<()> {
        outcome
            .with_context(|| format!("logs: {:?}", self.0.each_mut().map(TestCluster::keep_logs)))
    }
}
