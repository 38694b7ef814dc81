//! Applies the log entries that pair this cluster with another (a *peer*), update the pairing and end it.
//!
//! One cluster issues a single-use pairing token, and the other presents it. Each records the other's root certificates
//! and nodes, and an *allowance*: the resources that the peer's VMs may use. Unless forced, a pairing cannot end while
//! a move, a shared volume or a recovery depends on it.

use std::collections::VecDeque;

use super::super::{Applied, Entry, name_taken};
use super::refuse;
use crate::ids::Name;
use crate::replicated::event::{Object, Severity};
use crate::replicated::rejection::Rejection;
use crate::replicated::reply::Outcome;
use crate::replicated::state::ClusterState;
use crate::replicated::state::remotes::{
    Allowance, ClusterIdentity, ExportState, Invitation, Peer, Share,
};
use crate::replicated::trust::Sha256;
use crate::text::text;

/// The limit on peers, and on pairing tokens. The leader polls every peer.
const PEERS_MAX: usize = 256;
/// The length limit of each list in an allowance.
const ALLOWED_MAX: usize = 256;
/// The longest address, path or network name.
const TEXT_BYTES_MAX: usize = 256;
/// The limit on a peer's nodes, and on the revoked keys of its removed nodes.
const NODES_MAX: usize = 2_048;
/// A cluster has two roots during a rotation.
const ROOTS_MAX: usize = 4;
const ROOT_BYTES_MAX: usize = 8 << 10;

pub(super) fn is_plain(text: &str) -> bool {
    (1..=TEXT_BYTES_MAX).contains(&text.len()) && !text.contains(char::is_control)
}

fn check_identity(identity: &ClusterIdentity) -> Result<(), Rejection> {
    let is_valid = is_plain(&identity.id)
        && identity.roots.len() <= ROOTS_MAX
        && identity
            .roots
            .iter()
            .all(|root| root.len() <= ROOT_BYTES_MAX)
        && (1..=NODES_MAX).contains(&identity.nodes.len())
        && identity.nodes.iter().all(|node| is_plain(&node.address));
    if is_valid {
        Ok(())
    } else {
        refuse(text!(InvalidIdentity))
    }
}

impl ClusterState {
    /// Checks that the cluster with this ID can be paired under this name. A peer can be paired again under its own name.
    pub fn may_pair(
        &self,
        name: &Name,
        cluster: Option<&str>,
        allowance: &Allowance,
    ) -> Result<(), Rejection> {
        let named = self.remotes.peers.get(name).map(|peer| &*peer.identity.id);
        let known = cluster.and_then(|cluster| self.remotes.peer(cluster));
        if cluster == Some(self.cluster_id()) {
            return refuse(text!(PairWithItself));
        }
        if let Some((other, _)) = known.filter(|(other, _)| *other != name) {
            return refuse(text!(AlreadyPaired, other));
        }
        if cluster.is_some() && named.is_some() && named != cluster {
            return Err(name_taken("remote", name));
        }
        if named.is_none() && self.remotes.peers.len() >= PEERS_MAX {
            return Err(Rejection::TooLarge {
                what: "remotes".into(),
                max: PEERS_MAX as u64,
            });
        }
        self.check_allowance(allowance)
    }

    fn check_allowance(&self, allowance: &Allowance) -> Result<(), Rejection> {
        let Allowance {
            volumes,
            networks,
            directories,
            ..
        } = allowance;
        if volumes.len().max(networks.len()).max(directories.len()) > ALLOWED_MAX {
            return Err(Rejection::TooLarge {
                what: text!(LimitAllowance).into(),
                max: ALLOWED_MAX as u64,
            });
        }
        for network in networks {
            let (name, vlan) = match network.split_once(':') {
                Some((name, vlan)) => (name, Some(vlan.parse().unwrap_or(0))),
                None => (network.as_str(), None),
            };
            super::super::specs::check_vlan("network", vlan)?;
            if self.network_named(name).is_none() {
                super::super::specs::check_bridge("network", name)?;
            }
        }
        if (directories.iter()).all(|path| path.starts_with('/') && is_plain(path)) {
            Ok(())
        } else {
            refuse(text!(InvalidDirectory))
        }
    }

    pub(super) fn invite(
        &mut self,
        entry: &mut Entry<'_>,
        name: &Name,
        (secret_hash, expires_at_ms): (Sha256, u64),
        allowance: &Allowance,
    ) -> Applied {
        self.may_pair(name, None, allowance)?;
        let invitations = &mut self.remotes.invitations;
        let is_valid = |invitation: &Invitation| invitation.expires_at_ms > entry.at_ms;
        if invitations.values().filter(|it| is_valid(it)).count() >= PEERS_MAX {
            return Err(Rejection::TooLarge {
                what: text!(LimitPairingTokens).into(),
                max: PEERS_MAX as u64,
            });
        }
        invitations.retain(|_, invitation| is_valid(invitation));
        let invitation = Invitation {
            secret_hash,
            expires_at_ms,
            allowance: allowance.clone(),
            used_by: None,
        };
        invitations.insert(name.clone(), invitation);
        self.note_peer(entry, "remote.invited", text!(PairingTokenIssued, name))
    }

    /// Checks a pairing token that the cluster with this ID presents.
    ///
    /// # Errors
    /// If the token is unknown, used or expired.
    pub fn invitation(
        &self,
        name: &Name,
        secret_hash: &Sha256,
        cluster: &str,
        now_ms: u64,
    ) -> Result<&Invitation, Rejection> {
        let again = text!(HintNewPairingToken);
        let invitation = self.remotes.invitations.get(name);
        match invitation.filter(|it| it.secret_hash.matches(secret_hash)) {
            None => refuse(text!(PairingTokenUnknown, again)),
            Some(it) if it.used_by.as_ref().is_some_and(|user| user != cluster) => {
                refuse(text!(PairingTokenUsed, again))
            }
            Some(it) if it.expires_at_ms <= now_ms => refuse(text!(PairingTokenExpired, again)),
            Some(invitation) => Ok(invitation),
        }
    }

    pub(super) fn accept_peer(
        &mut self,
        entry: &mut Entry<'_>,
        name: &Name,
        secret_hash: &Sha256,
        identity: &ClusterIdentity,
    ) -> Applied {
        let invitation = self.invitation(name, secret_hash, &identity.id, entry.at_ms)?;
        // Only the first use counts, so that a copy of a used token cannot replace the peer's keys.
        if invitation.used_by.is_some() {
            return Ok(Outcome::Nothing);
        }
        let allowance = invitation.allowance.clone();
        self.pair(entry, name, identity, &allowance)?;
        if let Some(invitation) = self.remotes.invitations.get_mut(name) {
            invitation.used_by = Some(identity.id.clone());
        }
        Ok(Outcome::Nothing)
    }

    pub(super) fn pair(
        &mut self,
        entry: &mut Entry<'_>,
        name: &Name,
        identity: &ClusterIdentity,
        allowance: &Allowance,
    ) -> Applied {
        check_identity(identity)?;
        self.may_pair(name, Some(&identity.id), allowance)?;
        let peer = self.remotes.peers.entry(name.clone()).or_insert(Peer {
            identity: identity.clone(),
            allowance: Allowance::default(),
            revoked_keys: VecDeque::new(),
            receipts: VecDeque::new(),
            must_ask: false,
        });
        // Pairing again only to update the addresses keeps the allowance.
        if *allowance != Allowance::default() {
            peer.allowance = allowance.clone();
        }
        self.update_peer(identity)?;
        let detail = text!(Paired, name, id = identity.id);
        self.note_peer(entry, "remote.paired", detail)
    }

    pub(super) fn allow(
        &mut self,
        entry: &mut Entry<'_>,
        name: &Name,
        allowance: &Allowance,
    ) -> Applied {
        self.check_allowance(allowance)?;
        let peer = self.remotes.peers.get_mut(name);
        peer.ok_or_else(|| unknown(name))?.allowance = allowance.clone();
        self.note_peer(entry, "remote.changed", text!(AllowanceChanged, name))
    }

    pub(super) fn update_peer(&mut self, identity: &ClusterIdentity) -> Applied {
        check_identity(identity)?;
        if let Some(peer) = self.peer_mut(&identity.id) {
            let is_current = |key: &Sha256| identity.nodes.iter().any(|it| it.key == Some(*key));
            let before = peer.identity.nodes.iter().filter_map(|node| node.key);
            peer.revoked_keys.extend(before);
            peer.revoked_keys.retain(|key| !is_current(key));
            let surplus = peer.revoked_keys.len().saturating_sub(NODES_MAX);
            peer.revoked_keys.drain(..surplus);
            peer.identity = identity.clone();
        }
        Ok(Outcome::Nothing)
    }

    pub(super) fn remove_peer(
        &mut self,
        entry: &mut Entry<'_>,
        name: &Name,
        force: bool,
    ) -> Applied {
        let Some(peer) = self.remotes.peers.get(name) else {
            self.remotes
                .invitations
                .remove(name)
                .ok_or_else(|| unknown(name))?;
            let detail = text!(PairingTokenRevoked, name);
            return self.note_peer(entry, "remote.removed", detail);
        };
        let (remotes, cluster) = (&self.remotes, &peer.identity.id);
        let exports = remotes
            .exports
            .iter()
            .filter(|(_, it)| it.target.cluster == *cluster);
        let imports = remotes
            .imports
            .iter()
            .filter(|(_, it)| it.cluster == *cluster);
        let moves: Vec<_> =
            (exports.map(|(id, _)| *id).chain(imports.map(|(id, _)| *id))).collect();
        if !force && let Some(first) = moves.first() {
            return refuse(text!(RemoteHasMoves, first, name));
        }
        if !force && peer.must_ask {
            return refuse(text!(RemoteHasNotConfirmed, name));
        }
        let mut shares = remotes.shares.iter().filter(|(_, share)| match share {
            Share::Lent(borrowers) => borrowers.contains(cluster),
            Share::Borrowed(owner) => owner.cluster == *cluster,
        });
        if !force && let Some((volume, _)) = shares.next() {
            return refuse(text!(
                RemoteSharesVolume,
                volume = self.volume_label(*volume),
                name
            ));
        }
        let why = text!(PairingRemoved, name);
        for id in moves {
            self.end_migration_aborted(entry, id, &why);
            match self.remotes.exports.get(&id).map(|export| &export.state) {
                Some(ExportState::Aborted) => self.forget_export(entry, id, true)?,
                _ => self.stall(entry, id, &why)?,
            };
        }
        self.remotes.peers.remove(name);
        self.remotes.invitations.remove(name);
        self.release_confirmed();
        self.note_peer(entry, "remote.removed", why)
    }

    pub(super) fn peer_mut(&mut self, cluster: &str) -> Option<&mut Peer> {
        let mut peers = self.remotes.peers.values_mut();
        peers.find(|peer| peer.identity.id == cluster)
    }

    pub(super) fn paired(&self, cluster: &str) -> Result<&Peer, Rejection> {
        match self.remotes.peer(cluster) {
            Some((_, peer)) => Ok(peer),
            None => refuse(text!(NotPaired)),
        }
    }

    fn note_peer(&mut self, entry: &mut Entry<'_>, kind: &str, detail: String) -> Applied {
        self.note(
            entry,
            Severity::Info,
            vec![Object::Cluster],
            kind,
            detail,
            None,
        );
        Ok(Outcome::Nothing)
    }
}

fn unknown(name: &Name) -> Rejection {
    Rejection::Unknown {
        kind: "remote".into(),
        what: name.to_string(),
    }
}
