//! Creates a new cluster with this node as its first member.

use std::sync::Arc;

use cluster_model::access::{Authority, Role, Sha256};
use cluster_model::{Command, FIRST_NODE, Name, NodeRole, RequestId, Settings};
use proto::token::{AccessToken, Secret};

use super::predecessor::Predecessor;
use super::run_to_completion;
use crate::base::log::CommandError;
use crate::base::option_types::BROKER_UIDS;
use crate::member::{BeginError, Member, NewCluster, NodeError, NodeHandle, OldVolume};
use crate::resources::certificates::authority::{self, AuthorityError, RootKey};
use crate::resources::certificates::{self, NodeCertificates, RecoveryKey};
use crate::resources::trust;

/// The lifetime of the first administrator's token.
const FIRST_TOKEN_MS: u64 = 90 * 24 * 3_600 * 1_000;

/// The certificate authority that the first node creates before it has a log.
struct NewAuthority {
    cluster: String,
    /// The fingerprint of its root's certificate.
    root: Sha256,
    /// The entry that gives the cluster its authority.
    founding: Command,
}

fn first_user() -> Name {
    Name::new("admin").unwrap_or_else(|_| unreachable!("`admin` is a name"))
}

impl NodeHandle {
    /// Creates a cluster of this node alone, with a new certificate authority. With `takes_over`, it replaces the
    /// cluster that owned that volume, which must be permanently gone.
    pub async fn init_cluster(
        &self,
        actor: &str,
        name: Name,
        settings: Settings,
        takes_over: Option<&OldVolume>,
    ) -> Result<NewCluster, BeginError> {
        let (node, actor, takes_over) = (self.clone(), actor.to_owned(), takes_over.cloned());
        run_to_completion(async move {
            let takes_over = takes_over.as_ref();
            node.init_now(&actor, name, settings, takes_over).await
        })
        .await
    }

    async fn init_now(
        &self,
        actor: &str,
        name: Name,
        settings: Settings,
        takes_over: Option<&OldVolume>,
    ) -> Result<NewCluster, BeginError> {
        settings.validate()?;
        let _one = self.shared.initialization.lock().await;
        self.may_found()?;
        let predecessor = match takes_over {
            Some(volume) => Some(self.predecessor(volume).await?),
            None => None,
        };
        self.record_takeover(predecessor.as_ref())?;
        let recovery_key = RecoveryKey::new().map_err(AuthorityError::from)?;
        let NewAuthority {
            cluster,
            root,
            founding,
        } = self.make_authority(&recovery_key, predecessor.as_ref())?;
        let member = self.lead_alone().await?;
        let propose = async |what: &str, command| {
            let request = RequestId(format!("init/{cluster}/{what}"));
            member.log.propose(actor, request, command).await
        };
        if member.state().cluster.is_none() {
            let uid = predecessor.as_ref().and_then(|old| old.broker_uid);
            propose("cluster", self.first_entry(&cluster, name.clone(), uid)).await?;
        }
        if let Some(predecessor) = &predecessor {
            propose("predecessor", predecessor.entry(&name)).await?;
        }
        propose("trust", founding).await?;
        if settings != Settings::default() {
            propose("settings", Command::SetSettings { settings }).await?;
        }
        let (access_token, entry) = self.first_token(root)?;
        propose("token", entry).await?;
        self.finish_takeover();
        let state = member.state();
        let cluster = state.cluster.clone().ok_or(CommandError::Rejected(
            cluster_model::Rejection::NotInitialised,
        ))?;
        Ok(NewCluster {
            cluster,
            recovery_key,
            access_token,
        })
    }

    /// Refuses a node that is already in a cluster. An interrupted attempt that left a log without an authority may be
    /// repeated, and gets a new certificate.
    fn may_found(&self) -> Result<(), BeginError> {
        match self.member() {
            Some(member)
                if member.state().trust.authority.is_some() || member.me.node != FIRST_NODE =>
            {
                Err(BeginError::AlreadyMember {
                    node: member.me.node,
                })
            }
            _ => Ok(()),
        }
    }

    /// Creates and stores the certificate authority and this node's first certificate.
    fn make_authority(
        &self,
        recovery: &RecoveryKey,
        predecessor: Option<&Predecessor>,
    ) -> Result<NewAuthority, BeginError> {
        let cert_store = &self.shared.cert_store;
        let now_ms = self.shared.clock.wall_ms();
        let earlier = cert_store.papers().map(|it| it.cluster);
        let cluster = match (predecessor.map(|old| old.cluster.clone()), earlier) {
            (Some(old), Some(earlier)) if old != earlier => {
                return Err(BeginError::HalfWay(earlier));
            }
            (Some(cluster), _) | (None, Some(cluster)) => cluster,
            (None, None) => uuid::Uuid::new_v4().to_string(),
        };
        let root = RootKey::make(recovery, now_ms)?;
        let issuing = root.issue(1, FIRST_NODE, now_ms)?;
        let key = cert_store.public_key().map_err(NodeError::from)?;
        let identity = authority::identity(&cluster, FIRST_NODE, NodeRole::Voter);
        let certified =
            issuing.certify_named(&identity, &self.config().certificate_names(), &key, now_ms)?;
        let own = NewAuthority {
            cluster: cluster.clone(),
            root: root.root.fingerprint,
            founding: Command::FoundTrust {
                authority: Authority {
                    roots: vec![root.root.clone()],
                    issuing: issuing.issuing.clone(),
                },
                first_node_key: key.hash(),
            },
        };
        cert_store.keep_issuing(issuing).map_err(NodeError::from)?;
        let certificates = NodeCertificates {
            cluster,
            chain_pem: certified.chain_pem,
            ends_at_ms: certified.ends_at_ms,
            generation: certified.generation,
            roots: vec![root.root.certificate_pem],
            foreign: Default::default(),
        };
        cert_store.install(certificates).map_err(NodeError::from)?;
        Ok(own)
    }

    /// Begins a log of which this node is the only voter.
    async fn lead_alone(&self) -> Result<Arc<Member>, BeginError> {
        let member = match self.member() {
            Some(member) => member,
            None => self.become_member(self.identity(FIRST_NODE)).await?,
        };
        let config = &self.shared.config;
        let raft = &member.log.raft;
        raft.bootstrap(config.name.as_str(), &config.advertise)
            .await
            .map_err(CommandError::from)?;
        Ok(member)
    }

    /// Builds the entry that creates the cluster. Disk files belong to `uid`, or to a random one.
    fn first_entry(&self, cluster: &str, name: Name, uid: Option<u32>) -> Command {
        let config = &self.shared.config;
        Command::InitCluster {
            id: cluster.to_owned(),
            name,
            broker_uid: uid.unwrap_or_else(|| rand::random_range(BROKER_UIDS)),
            node_name: config.name.clone(),
            address: config.advertise.clone(),
            level: cluster_model::LEVELS.newest,
        }
    }

    /// Creates the first administrator's token, and the entry that registers it.
    fn first_token(&self, root: Sha256) -> Result<(AccessToken, Command), AuthorityError> {
        let token = AccessToken {
            ca_sha256: root.to_string(),
            id: trust::new_id()?,
            secret: Secret::new(&certificates::random()?),
        };
        let now_ms = self.shared.clock.wall_ms();
        let entry = Command::CreateAccessToken {
            id: token.id.clone(),
            user: first_user(),
            role: Role::Admin,
            tags: Default::default(),
            secret_hash: Sha256(token.secret.hash()),
            expires_at_ms: now_ms.saturating_add(FIRST_TOKEN_MS),
        };
        Ok((token, entry))
    }
}
