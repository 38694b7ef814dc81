//! Creates a local cluster as an administrator would: `cluster init`, then a join token for each node.

use std::fs;
use std::net::{SocketAddr, TcpListener};
use std::time::{Duration, Instant};

use proto::token::Secret;

use super::{API_PORT, LocalCluster, Member, NFS_PORT, NODES_MAX, Plan, START_TIMEOUT};
use crate::client::{CliError, Connection, join_token};

const JOIN_TOKEN_TTL_S: u64 = 600;

impl LocalCluster {
    /// Starts the NFS server and the nodes, creates the cluster, joins the nodes and adds the volume `vol-a`. Reports
    /// each step to `progress`, and stops all processes if one fails. For a directory that a user named, call
    /// `Plan::claim_folder` first.
    pub async fn up(
        plan: Plan,
        nodes: u8,
        mut progress: impl FnMut(&str),
    ) -> Result<LocalCluster, CliError> {
        if !(1..=NODES_MAX).contains(&nodes) {
            return Err(CliError::Local(format!(
                "cannot start {nodes} nodes: use 1 to {NODES_MAX}"
            )));
        }
        fs::create_dir_all(&plan.folder)?;
        let member = |name: String, number: u8, port: u16| Member {
            folder: plan.folder.join(&name),
            name,
            address: SocketAddr::new(plan.ip(number), port),
            pid: 0,
        };
        let mut cluster = LocalCluster {
            nodes: (1..=nodes)
                .map(|number| member(format!("n{number}"), number, API_PORT))
                .collect(),
            nfs: member("nfs".into(), 0, NFS_PORT),
            plan,
            access_token: None,
            recovery_key: None,
        };
        let here = |member: &&Member| !cluster.plan.enter.contains_key(&member.name);
        for member in cluster.nodes.iter().chain([&cluster.nfs]).filter(here) {
            if let Err(error) = TcpListener::bind(member.address) {
                return Err(CliError::Local(format!(
                    "{} cannot be used: {error}; is another local cluster running? see: clusterctl dev --help",
                    member.address
                )));
            }
        }
        match cluster.assemble(&mut progress).await {
            Ok(()) => Ok(cluster),
            Err(error) => {
                cluster.kill_everything();
                Err(CliError::Local(format!(
                    "{error}\n  logs: {}\n  to remove them: clusterctl dev down{}",
                    cluster.plan.folder.display(),
                    cluster.plan.folder_option()
                )))
            }
        }
    }

    async fn assemble(&mut self, progress: &mut impl FnMut(&str)) -> Result<(), CliError> {
        // `dev down` needs the record to remove what a failed start leaves.
        self.save()?;
        if self.plan.volume.is_none() {
            progress(&format!(
                "NFS server on {} (embedded; stores file ownership and modes itself)",
                self.nfs.address
            ));
            self.start_nfs()?;
        }
        for at in 0..self.nodes.len() {
            self.start_node(at)?;
        }
        self.save()?;
        let change = || Some(crate::client::change(None, "local cluster"));
        let mut first = self.connect_socket(0).await?;
        let made = first
            .api
            .cluster_init(proto::admin::ClusterInitRequest {
                change: change(),
                name: "local".into(),
                fast: self.plan.fast,
                loopback: true,
                ..Default::default()
            })
            .await?
            .into_inner();
        self.access_token = Some(Secret::from_text(&made.access_token));
        self.recovery_key = Some(Secret::from_text(&made.recovery_key));
        // Save the secrets now, because they cannot be retrieved later.
        self.save()?;
        progress(&format!(
            "cluster `local` created on n1 ({}), with its own certificate authority",
            self.nodes[0].address
        ));
        if self.plan.settings.is_some() {
            let request = proto::admin::SettingsSetRequest {
                change: change(),
                settings: self.plan.settings.clone(),
                prune: false,
            };
            first.api.settings_set(request).await?;
        }
        for at in 1..self.nodes.len() {
            let request = proto::admin::NodeAddRequest {
                change: change(),
                name: self.nodes[at].name.clone(),
                role: "voter".into(),
                ttl_s: JOIN_TOKEN_TTL_S,
            };
            let line = first.api.node_add(request).await?.into_inner();
            let request = proto::admin::NodeJoinRequest {
                change: change(),
                token: join_token(&line)?.to_owned(),
            };
            self.connect_socket(at)
                .await?
                .api
                .node_join(request)
                .await?;
            progress(&format!(
                "{} joined ({}) with a single-use join token",
                self.nodes[at].name, self.nodes[at].address
            ));
        }
        // Continue like a remote client, with TLS and the administrator's token.
        let mut connection = self.connect(0).await?;
        self.wait_until_up(&mut connection).await?;
        wait_tcp(self.nfs.address).await?;
        let url = self.volume_url();
        let tls_ca = if self.plan.nfs_tls && self.plan.volume.is_none() {
            std::fs::read_to_string(self.nfs_tls_directory().join("ca.pem"))?
        } else {
            String::new()
        };
        let request = proto::admin::VolumeAddRequest {
            change: change(),
            protected_cache: true,
            name: "vol-a".into(),
            url: url.clone(),
            tls_ca,
            ..Default::default()
        };
        let volume = connection.api.volume_add(request).await?.into_inner();
        progress(&format!(
            "volume vol-a at {url}, fence class {}",
            volume.fence_class
        ));
        Ok(())
    }

    /// Waits until every node is up and up to five have a vote.
    async fn wait_until_up(&self, connection: &mut Connection) -> Result<(), CliError> {
        let deadline = Instant::now() + START_TIMEOUT;
        loop {
            let status = connection
                .api
                .cluster_status(proto::admin::ClusterStatusRequest {})
                .await?
                .into_inner();
            // An odd number of votes: two nodes have one, four have three.
            let voters = (self.nodes.len().min(5) - 1) / 2 * 2 + 1;
            if status.nodes_up as usize == self.nodes.len() && status.voters.len() >= voters {
                return Ok(());
            }
            if Instant::now() > deadline {
                return Err(CliError::Local(format!(
                    "after {} s only {} of {} nodes are up ({} voters)",
                    START_TIMEOUT.as_secs(),
                    status.nodes_up,
                    self.nodes.len(),
                    status.voters.len()
                )));
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
}

/// Waits until the address accepts connections.
async fn wait_tcp(address: SocketAddr) -> Result<(), CliError> {
    let deadline = Instant::now() + START_TIMEOUT;
    while tokio::net::TcpStream::connect(address).await.is_err() {
        if Instant::now() > deadline {
            return Err(CliError::Local(format!(
                "nothing listens at {address} after {} s",
                START_TIMEOUT.as_secs()
            )));
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    Ok(())
}
