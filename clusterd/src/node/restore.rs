//! Creates a cluster on this node from a backup.

use std::path::Path;
use std::sync::Arc;

use cluster_model::cluster::recovery::{RecoveryNode, suspend_access};
use cluster_model::{ClusterState, Command, NodeId, NodeRole};

use super::identity::{StoredIdentity, put_log_aside};
use super::{run_to_completion, takeover};
use crate::member::{BEGIN_TIMEOUT, BeginError, NodeError, NodeHandle};
use crate::raft::{self, GroupMember, StartError};
use crate::resources::certificates::authority::{self, RootKey};
use crate::resources::certificates::{NodeCertificates, RecoveryKey};
use crate::resources::{backup, net};

impl NodeHandle {
    /// Restores a backup, with this node replacing all its nodes. `recovery` decrypts the root key, which signs a new
    /// issuing CA.
    pub async fn restore(
        &self,
        file: &Path,
        recovery: &RecoveryKey,
        reason: &str,
        hosts_are_off: bool,
    ) -> Result<Arc<ClusterState>, BeginError> {
        let (node, file, reason) = (self.clone(), file.to_owned(), reason.to_owned());
        let recovery = recovery.clone();
        run_to_completion(async move {
            node.restore_now(&file, &recovery, &reason, hosts_are_off)
                .await
        })
        .await
    }

    async fn restore_now(
        &self,
        file: &Path,
        recovery: &RecoveryKey,
        reason: &str,
        hosts_are_off: bool,
    ) -> Result<Arc<ClusterState>, BeginError> {
        let _one = self.shared.initialization.lock().await;
        if let Some(member) = self.member() {
            return Err(BeginError::AlreadyMember {
                node: member.me.node,
            });
        }
        let (config, cert_store) = (self.shared.config.clone(), &self.shared.cert_store);
        let path = file.to_owned();
        let read = host_util::spawn_blocking(move || backup::read(&path));
        let mut state = read.await.map_err(ended)??;
        suspend_access(&mut state);
        let others = state.nodes.values().map(|node| node.address.clone());
        let others = others.filter(|address| *address != config.advertise);
        let answering = net::listening(config.source_address(), others).await;
        if !answering.is_empty() {
            return Err(BeginError::StillThere(answering));
        }
        let unfinished = || BeginError::Unfinished(file.to_owned());
        let cluster = state.cluster.clone().ok_or_else(unfinished)?;
        let authority = state.trust.authority.clone().ok_or_else(unfinished)?;
        let root = authority.roots.last().ok_or_else(unfinished)?;
        let root = RootKey::open(root, recovery)?;
        let node = NodeId(state.applied.0 + 1);
        let now_ms = self.shared.clock.wall_ms();
        let issuing = root.issue(authority.issuing.generation + 1, node, now_ms)?;
        let key = cert_store.public_key().map_err(NodeError::from)?;
        let identity = authority::identity(&cluster.id, node, NodeRole::Voter);
        let certified =
            issuing.certify_named(&identity, &self.config().certificate_names(), &key, now_ms)?;
        let heir = RecoveryNode {
            name: config.name.clone(),
            address: config.advertise.clone(),
            key: key.hash(),
            issuing: issuing.issuing.clone(),
        };
        cert_store.keep_issuing(issuing).map_err(NodeError::from)?;
        let pem = |root: &cluster_model::access::Root| root.certificate_pem.clone();
        let certificates = NodeCertificates {
            cluster: cluster.id,
            chain_pem: certified.chain_pem,
            ends_at_ms: certified.ends_at_ms,
            generation: certified.generation,
            roots: authority.roots.iter().map(pem).collect(),
            foreign: Default::default(),
        };
        cert_store.install(certificates).map_err(NodeError::from)?;
        // Until the old leases expire, VMs may still run on hosts that this one cannot reach.
        tokio::time::sleep(takeover::leases(&state, hosts_are_off)).await;
        let says = format!(
            "{} replaced all nodes, from a backup of entry {}; later changes are lost",
            config.name, state.applied
        );
        let recover = Command::Recover {
            gone: Default::default(),
            heir: Some(heir),
            leaves_out: takeover::leaves_out(),
            says,
        };
        let envelope = takeover::entry(reason, recover);
        let member = GroupMember {
            name: config.name.to_string(),
            address: config.advertise.clone(),
        };
        let data_dir = config.data_dir.clone();
        let begun = host_util::spawn_blocking(move || {
            // An earlier attempt may have left a partial log.
            put_log_aside(&data_dir).map_err(|source| NodeError::DataDir {
                path: data_dir.clone(),
                source,
            })?;
            raft::create_log_from_state(&data_dir.join("raft"), &state, member, &envelope)
                .map_err(|error| NodeError::Raft(StartError::Store(error)))
        });
        let node = begun.await.map_err(ended)??;
        let member = self
            .become_member(StoredIdentity {
                node,
                name: config.name.clone(),
                has_log: true,
            })
            .await?;
        let mut state = member.log.raft.state();
        let there = state.wait_for(|state| state.nodes.contains_key(&node));
        let no_log = || BeginError::NoLog {
            address: config.advertise.clone(),
        };
        let state = tokio::time::timeout(BEGIN_TIMEOUT, there)
            .await
            .map_err(|_| no_log())?
            .map_err(|_| no_log())?;
        Ok(state.clone())
    }
}

fn ended(error: tokio::task::JoinError) -> BeginError {
    BeginError::Node(NodeError::Raft(StartError::Stopped {
        why: error.to_string(),
    }))
}
