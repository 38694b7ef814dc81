//! Gives the guests of a local cluster a network that needs no privileges.

use std::path::PathBuf;

use proto::admin::{Change, Network, NetworkSetRequest};

use super::process::spawn;
use super::{LocalCluster, Plan};
use crate::client::CliError;

const NETWORK: &str = "nat";

impl Plan {
    /// The directory of the network's process.
    pub(super) fn nat_folder(&self) -> PathBuf {
        self.folder.join(NETWORK)
    }

    fn nat_socket(&self) -> PathBuf {
        self.nat_folder().join("socket")
    }

    /// The value of `clusterd --bridge` that leads to the network.
    pub(super) fn nat_mapping(&self) -> String {
        let (bridge, prefix) = (proto::nat::BRIDGE, proto::nat::SOCKET_PREFIX);
        format!("{bridge}={prefix}{}", self.nat_socket().display())
    }
}

impl LocalCluster {
    /// Starts the network's process, and adds the network to the cluster.
    pub(crate) async fn add_nat(&self, change: Option<Change>) -> Result<(), CliError> {
        let mut command = self.plan.command_of(NETWORK, "vmm")?;
        command.arg("--serve-nat").arg(self.plan.nat_socket());
        spawn(&mut command, &self.plan.nat_folder().join("log"))?;
        let request = NetworkSetRequest {
            change,
            network: Some(Network {
                name: NETWORK.into(),
                bridge: proto::nat::BRIDGE.into(),
                ..Network::default()
            }),
            ..NetworkSetRequest::default()
        };
        self.connect(0).await?.api.network_set(request).await?;
        Ok(())
    }
}
