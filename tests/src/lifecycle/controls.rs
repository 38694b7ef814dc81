//! Starts clusters whose clocks, failpoints and links a test controls.

use std::fs;
use std::path::Path;

use anyhow::ensure;
use clusterctl::client::Endpoint;
use clusterctl::local::relay::Relay;
use clusterctl::local::{LocalCluster, Plan};
use host_util::{clock, failpoint};

use super::client::Client;
use super::cluster::{Cluster, Environment, new_runtime};
use super::reader::Reader;

/// The files through which a test controls all nodes of a cluster.
const CLOCK_FILE: &str = "clock";
const FAILPOINTS_FILE: &str = "failpoints";

/// Creates the files in a cluster's folder, and returns the variables that name them.
fn create_controls(folder: &Path) -> anyhow::Result<Environment> {
    let (shifts, failpoints) = (folder.join(CLOCK_FILE), folder.join(FAILPOINTS_FILE));
    clock::write_shifts(&shifts, 0, 0)?;
    fs::write(&failpoints, "")?;
    Ok(vec![
        (clock::VARIABLE, shifts.display().to_string()),
        (failpoint::VARIABLE, format!("@{}", failpoints.display())),
    ])
}

impl Cluster {
    /// Starts a cluster that obeys [`Cluster::shift_clocks`] and [`Cluster::arm`].
    pub(super) fn start_controlled(
        programs: &Path,
        folder: &Path,
        nodes: u8,
    ) -> anyhow::Result<Cluster> {
        let mut cluster = Cluster::start_with(programs, folder, nodes, create_controls(folder)?)?;
        let (endpoint, runtime) = (cluster.local.endpoint_of_all()?, cluster.runtime.handle());
        cluster.client.reader = Some(Reader::new(endpoint, runtime.clone()));
        Ok(cluster)
    }

    /// Starts such a cluster behind a relay, which can cut its links. Its clocks may stay ahead for good.
    pub(super) fn start_relayed(
        programs: &Path,
        folder: &Path,
        nodes: u8,
    ) -> anyhow::Result<(Cluster, Relay)> {
        let [subnet, relay_subnet] = crate::cluster::reserve_subnets()?;
        let members = (1..=nodes).map(|number| format!("n{number}"));
        let members = members.chain(["nfs".to_owned()]);
        let environment = create_controls(folder)?.into_iter();
        let plan = Plan {
            folder: folder.join("cluster"),
            subnet,
            relay: Some(relay_subnet),
            memory_mib: 4096,
            cpus: 4,
            programs: members.map(|name| (name, programs.into())).collect(),
            environment: environment.map(|(name, it)| (name.into(), it)).collect(),
            ..Plan::default()
        };
        let runtime = new_runtime()?;
        let relay = runtime.block_on(Relay::start(&plan.relay_pairs(nodes)))?;
        let local = runtime.block_on(LocalCluster::up(plan, nodes, |_| {}))?;
        let mut cluster = Cluster::around(Client::new(programs, folder), local, runtime)?;
        // After a restore, the nodes' certificates are not valid yet by this process's clock. A socket needs none.
        let socket = cluster.local.nodes[0].folder.join("clusterd.sock");
        let (socket, shifts) = (socket.display().to_string(), folder.join(CLOCK_FILE));
        let reader = Reader::new(Endpoint::socket(&socket), cluster.runtime.handle().clone());
        cluster.client.reader = Some(reader);
        cluster.client.variables.extend([
            ("CLUSTERCTL_SERVER", socket),
            (clock::VARIABLE, shifts.display().to_string()),
        ]);
        Ok((cluster, relay))
    }

    /// Sets the wall clocks of all nodes this far ahead of the real time.
    pub(super) fn shift_clocks(&mut self, shift_s: i64) -> anyhow::Result<()> {
        self.client.note(format!("set the clocks to {shift_s:+} s"));
        clock::write_shifts(&self.folder.join(CLOCK_FILE), 0, shift_s * 1_000_000_000)?;
        self.clock_shift_s = shift_s;
        Ok(())
    }

    /// Replaces the failpoints of all nodes.
    pub(super) fn arm(&self, failpoints: &str) -> anyhow::Result<()> {
        self.client
            .note(format!("set the failpoints to `{failpoints}`"));
        Ok(fs::write(self.folder.join(FAILPOINTS_FILE), failpoints)?)
    }

    /// Fails if a failpoint is armed, which would disturb the later steps.
    pub(super) fn check_disarmed(&self) -> anyhow::Result<()> {
        let armed = fs::read_to_string(self.folder.join(FAILPOINTS_FILE))?;
        ensure!(armed.is_empty(), "the test left `{armed}` armed");
        Ok(())
    }

    /// Holds the daemons at a failpoint until the next [`Cluster::arm`]. Returns the number of earlier holds.
    pub(super) fn hold(&self, failpoint: &str) -> anyhow::Result<usize> {
        let earlier = self.times_held(failpoint)?;
        self.arm(&format!("{failpoint}=hold"))?;
        Ok(earlier)
    }

    /// Waits until a daemon has reached the failpoint of [`Cluster::hold`].
    pub(super) fn wait_until_held(&self, failpoint: &str, earlier: usize) -> anyhow::Result<()> {
        self.client.eventually(|| {
            let is_held = self.times_held(failpoint)? > earlier;
            ensure!(is_held, "no daemon has reached the failpoint {failpoint}");
            Ok(())
        })
    }

    fn times_held(&self, failpoint: &str) -> anyhow::Result<usize> {
        let holds = |line: &&str| line.contains("failpoint holds") && line.contains(failpoint);
        let mut count = 0;
        for node in &self.local.nodes {
            let log = fs::read(node.folder.join("clusterd.log"))?;
            count += String::from_utf8_lossy(&log).lines().filter(holds).count();
        }
        Ok(count)
    }
}
