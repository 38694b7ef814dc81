//! Defines the accounts with which nodes sign in to SMB shares and RBD pools.

use serde::{Deserialize, Serialize};

use super::{ClusterState, Liveness, NodeRole};
use crate::ids::{NodeId, VolumeId};

/// The kind of an account's secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SignInMethod {
    Password,
    Keytab,
    CephKey,
}

/// An account with its encrypted secret. The key is never in the state: each node keeps it on its own disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Account {
    /// Empty if the keytab or keyring names the user.
    pub user: String,
    pub method: SignInMethod,
    /// The SHA-256 hash of the key, in hex. Each secret has its own key.
    pub key: String,
    /// The secret, encrypted with AES-256-GCM, in Base64.
    pub sealed: String,
}

/// A volume's account, and the server's verdict on it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AccountRecord {
    pub account: Account,
    /// The first node that the server has refused, and the reason.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refusal: Option<(NodeId, String)>,
}

impl ClusterState {
    /// Returns the refusal that keeps a node from signing in to a volume. Only one node tries again, so that the number
    /// of failed attempts does not grow with the cluster: the refused one, or another if that is gone.
    pub fn sign_in_suspension(&self, volume: VolumeId, node: NodeId) -> Option<&str> {
        let (refused, reason) = self.accounts.get(&volume)?.refusal.as_ref()?;
        let volume = self.volumes.get(&volume)?;
        let able = self.nodes.values().filter(|it| {
            it.liveness != Liveness::Lost && it.role != NodeRole::Witness && volume.reaches(it.id)
        });
        let retrying = able.map(|it| it.id).min_by_key(|it| it != refused);
        (retrying != Some(node)).then_some(reason)
    }
}
