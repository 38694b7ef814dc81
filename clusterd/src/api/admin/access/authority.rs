//! API calls for the certificate authority and for trust in other clusters.

use std::collections::BTreeMap;

use cluster_model::access::{Sha256, TrustedCluster};
use cluster_model::{Command, Node, NodeId};
use proto::admin::{
    CaRotateReply, CaRotateRequest, CaShowReply, CaShowRequest, Done, RootView, TrustAddRequest,
    TrustListReply, TrustListRequest, TrustRemoveRequest, TrustView,
};
use tonic::{Code, Status};

use crate::api::admin::error::{invalid, status};
use crate::api::admin::principal::Principal;
use crate::api::admin::service::{AdminService, name, parse_change};
use crate::resources::certificates::RecoveryKey;

impl AdminService {
    pub(in crate::api::admin) async fn ca_show(
        &self,
        _: &Principal,
        _: CaShowRequest,
    ) -> Result<CaShowReply, Status> {
        let state = self.cluster_state()?;
        let authority = state.trust.authority.as_ref().ok_or_else(no_authority)?;
        let certificates = self.backend.papers();
        let known: BTreeMap<NodeId, u64> = self
            .backend
            .certificate_generations()
            .await
            .into_iter()
            .collect();
        // A node without a report counts as outdated.
        let is_behind = |node: &&Node| {
            known
                .get(&node.id)
                .is_none_or(|generation| *generation < authority.issuing.generation)
        };
        let mut behind: Vec<String> = state
            .nodes
            .values()
            .filter(is_behind)
            .map(|node| node.name.to_string())
            .collect();
        behind.sort();
        Ok(CaShowReply {
            roots: authority
                .roots
                .iter()
                .map(|root| RootView {
                    sha256: root.fingerprint.to_string(),
                    certificate_pem: root.certificate_pem.clone(),
                    ends_at_ms: root.ends_at_ms,
                })
                .collect(),
            generation: authority.issuing.generation,
            issuing_ends_at_ms: authority.issuing.ends_at_ms,
            issuing_made_by: state.node_label(authority.issuing.made_by),
            certificate_ends_at_ms: certificates.as_ref().map_or(0, |it| it.ends_at_ms),
            certificate_generation: certificates.as_ref().map_or(0, |it| it.generation),
            behind,
        })
    }

    pub(in crate::api::admin) async fn ca_rotate(
        &self,
        principal: &Principal,
        request: CaRotateRequest,
    ) -> Result<CaRotateReply, Status> {
        let change = parse_change(principal, request.change)?;
        let state = self.cluster_state()?;
        let authority = state.trust.authority.as_ref().ok_or_else(no_authority)?;
        let recovery: RecoveryKey = request.recovery_key.parse().map_err(
            |error: crate::resources::certificates::RecoveryKeyError| invalid(error.to_string()),
        )?;
        if authority.roots.len() > 1 {
            return Err(status(
                Code::FailedPrecondition,
                "E-ROTATION",
                "a root CA rotation is in progress; see: clusterctl cluster ca show",
            ));
        }
        let prepared = self
            .backend
            .prepare_rotation(authority, &recovery, request.root)
            .await?;
        if request.recover {
            // This node signs with the key at once, and proposes it when the quorum returns.
            return Ok(CaRotateReply {
                generation: prepared.issuing.generation,
                recovery_key: String::new(),
                ca_sha256: prepared.fingerprint.to_string(),
            });
        }
        let command = Command::RotateAuthority {
            expects: authority.issuing.generation,
            roots: prepared.roots,
            issuing: prepared.issuing.clone(),
        };
        self.propose(&change, command).await?;
        Ok(CaRotateReply {
            generation: prepared.issuing.generation,
            recovery_key: prepared
                .recovery_key
                .map(|key| key.reveal())
                .unwrap_or_default(),
            ca_sha256: prepared.fingerprint.to_string(),
        })
    }

    pub(in crate::api::admin) async fn trust_add(
        &self,
        principal: &Principal,
        request: TrustAddRequest,
    ) -> Result<Done, Status> {
        let change = parse_change(principal, request.change)?;
        let certificates = proto::tls::certificates(&request.root_pem)
            .map_err(|error| invalid(format!("root certificate: {error}")))?;
        let [root] = certificates.as_slice() else {
            return Err(invalid(
                "root certificate: expected exactly one certificate, the other cluster's root; get it there with: clusterctl cluster ca show -o json",
            ));
        };
        proto::tls::root_store([request.root_pem.as_str()])
            .map_err(|error| invalid(format!("root certificate: {error}")))?;
        let command = Command::TrustCluster {
            name: name(&request.name)?,
            cluster: TrustedCluster {
                fingerprint: Sha256(proto::tls::fingerprint(root)),
                root_pem: request.root_pem,
            },
        };
        let (index, _) = self.propose(&change, command).await?;
        Ok(Done { log_index: index.0 })
    }

    pub(in crate::api::admin) async fn trust_list(
        &self,
        _: &Principal,
        _: TrustListRequest,
    ) -> Result<TrustListReply, Status> {
        let state = self.cluster_state()?;
        let clusters = state
            .trust
            .clusters
            .iter()
            .map(|(name, cluster)| TrustView {
                name: name.to_string(),
                sha256: cluster.fingerprint.to_string(),
            });
        let remotes = state.remotes.peers.iter().filter_map(|(name, peer)| {
            let root = proto::tls::certificates(peer.identity.roots.last()?).ok()?;
            Some(TrustView {
                name: format!("remote/{name}"),
                sha256: cluster_model::Sha256(proto::tls::fingerprint(root.first()?)).to_string(),
            })
        });
        Ok(TrustListReply {
            clusters: clusters.chain(remotes).collect(),
        })
    }

    pub(in crate::api::admin) async fn trust_remove(
        &self,
        principal: &Principal,
        request: TrustRemoveRequest,
    ) -> Result<Done, Status> {
        let change = parse_change(principal, request.change)?;
        let command = Command::DistrustCluster {
            name: name(&request.name)?,
        };
        let (index, _) = self.propose(&change, command).await?;
        Ok(Done { log_index: index.0 })
    }
}

fn no_authority() -> Status {
    status(
        Code::FailedPrecondition,
        "E-NOCLUSTER",
        "the cluster has no certificate authority yet; try: clusterctl cluster init",
    )
}
