//! Rotates the issuing key and the root CA.
//!
//! ```text
//!  issuing key    created and stored here ──RotateAuthority──► every node renews its certificate
//!                 (by the leader, after a third of its lifetime; or by an administrator, with the recovery key)
//!  root           created and stored here ──RotateAuthority(old + new root)──► every node trusts both
//!                 ──RotateAuthority(issuing CA under the new root)──► every node renews ──RetireRoot(old)──► done
//! ```
//! Each step is proposed when all nodes' reports show that it is safe. The Raft log and the key on the creating node's
//! disk record the progress, so a rotation survives any crash. No step breaks a connection.

use std::sync::Arc;

use cluster_model::access::{Authority, Issuing, Root, Sha256};
use cluster_model::{ClusterState, Command, NodeId};

use crate::base::log::Log;
use crate::resources::certificates::authority::{ISSUING_LIFE, IssuingKey, RootKey};
use crate::resources::certificates::{CertificateStore, CertificateStoreError, RecoveryKey};
use crate::resources::lease::report::{Reports, TrustReport};

/// A rotation that is ready to be proposed.
#[derive(Debug)]
pub struct Prepared {
    /// Roots to trust from then on.
    pub roots: Vec<Root>,
    /// The issuing CA after this step. A root rotation keeps the old one at first.
    pub issuing: Issuing,
    /// Decrypts the new root's key, if there is one.
    pub recovery_key: Option<RecoveryKey>,
    /// The newest root's fingerprint.
    pub fingerprint: Sha256,
}

/// Creates an issuing key under the current root or a new one, and stores it until the log activates it.
///
/// If the current CA has expired, this node signs with the new key at once, which lets the cluster recover.
pub fn prepare_rotation(
    cert_store: &CertificateStore,
    node: NodeId,
    now_ms: u64,
    authority: &Authority,
    recovery: &RecoveryKey,
    new_root: bool,
) -> Result<Prepared, CertificateStoreError> {
    let newest = authority
        .roots
        .last()
        .ok_or(CertificateStoreError::NoPapers)?;
    // Even a new root requires the current recovery key.
    let present = RootKey::open(newest, recovery)?;
    let generation = authority.issuing.generation + 1;
    if !new_root {
        let next = present.issue(generation, node, now_ms)?;
        let issuing = next.issuing.clone();
        cert_store.keep_next(&Arc::new(next))?;
        return Ok(Prepared {
            roots: authority.roots.clone(),
            issuing,
            recovery_key: None,
            fingerprint: newest.fingerprint,
        });
    }
    let new_recovery = RecoveryKey::new()
        .map_err(crate::resources::certificates::authority::AuthorityError::from)?;
    let root = RootKey::make(&new_recovery, now_ms)?;
    cert_store.keep_next(&Arc::new(root.issue(generation, node, now_ms)?))?;
    Ok(Prepared {
        roots: vec![newest.clone(), root.root.clone()],
        issuing: authority.issuing.clone(),
        recovery_key: Some(new_recovery),
        fingerprint: root.root.fingerprint,
    })
}

/// Reports this node's progress in a rotation.
pub fn report(cert_store: &CertificateStore) -> TrustReport {
    TrustReport {
        generation: cert_store
            .papers()
            .map_or(0, |installed| installed.generation),
        newest_root: newest_root_believed(cert_store),
    }
}

/// Returns the fingerprint of the newest trusted root.
fn newest_root_believed(cert_store: &CertificateStore) -> Option<Sha256> {
    let installed = cert_store.papers()?;
    let certificates = proto::tls::certificates(installed.roots.last()?).ok()?;
    Some(Sha256(proto::tls::fingerprint(certificates.first()?)))
}

/// Returns the next step of a root rotation, if this node holds the key for it and the other nodes are ready.
pub fn next_step(
    cert_store: &CertificateStore,
    state: &ClusterState,
    reports: &Reports,
) -> Option<Command> {
    let authority = state.trust.authority.as_ref()?;
    let [old, new] = authority.roots.as_slice() else {
        return None;
    };
    let all = |ready: &dyn Fn(&TrustReport) -> bool| {
        // Nodes that are off count too. One that had never seen the new root would refuse all the others on its return.
        state.nodes.values().all(|node| {
            reports
                .get(&node.id)
                .is_some_and(|report| ready(&report.trust))
        })
    };
    let next = cert_store.next();
    if let Some(next) = next
        && next.issuing.generation == authority.issuing.generation + 1
        && next.root_pem() == new.certificate_pem
    {
        return all(&|trust| trust.newest_root == Some(new.fingerprint)).then(|| {
            Command::RotateAuthority {
                expects: authority.issuing.generation,
                roots: authority.roots.clone(),
                issuing: next.issuing.clone(),
            }
        });
    }
    // The old root may be retired only after every certificate chains to the new one.
    let signs_under_new = cert_store.issuing().is_some_and(|held| {
        held.issuing == authority.issuing && held.root_pem() == new.certificate_pem
    });
    let done = signs_under_new && all(&|trust| trust.generation == authority.issuing.generation);
    done.then_some(Command::RetireRoot {
        fingerprint: old.fingerprint,
    })
}

/// Returns the command that activates the next issuing key, if it is due. Stores the key first.
///
/// The leader replaces the key after a third of its lifetime. If its CA has expired, the key from `clusterd
/// recover-trust` replaces it as soon as there is a quorum.
pub fn succession(
    cert_store: &CertificateStore,
    node: NodeId,
    leads: bool,
    state: &ClusterState,
    now_ms: u64,
) -> Result<Option<Command>, CertificateStoreError> {
    let Some(authority) = &state.trust.authority else {
        return Ok(None);
    };
    let [root] = authority.roots.as_slice() else {
        return Ok(None);
    };
    let held = cert_store.issuing();
    let Some(held) = held.filter(|held| held.issuing == authority.issuing) else {
        return Ok(None);
    };
    let fits = |next: &Arc<IssuingKey>| {
        next.issuing.generation == held.issuing.generation + 1
            && next.root_pem() == root.certificate_pem
            && !next.has_ended(now_ms)
    };
    let ready = cert_store.next().filter(fits);
    let left_ms = held.issuing.ends_at_ms.saturating_sub(now_ms);
    let due = u128::from(left_ms) <= ISSUING_LIFE.as_millis() * 2 / 3;
    let next = match ready {
        Some(next) if held.has_ended(now_ms) || (leads && due) => next,
        None if leads && due && held.has_intermediate() && !held.has_ended(now_ms) => {
            let next = Arc::new(held.successor(node, now_ms)?);
            cert_store.keep_next(&next)?;
            next
        }
        _ => return Ok(None),
    };
    Ok(Some(Command::RotateAuthority {
        expects: held.issuing.generation,
        roots: authority.roots.clone(),
        issuing: next.issuing.clone(),
    }))
}

/// Proposes [`next_step`], if there is one.
pub(super) async fn advance(
    cert_store: &CertificateStore,
    log: &Log,
    state: &ClusterState,
    reports: &Reports,
) {
    if let Some(command) = next_step(cert_store, state, reports) {
        match log.propose_own(command).await {
            Ok((index, _)) => tracing::info!(entry = %index, "advanced the root CA rotation"),
            // Another node was faster, or the next pass will retry.
            Err(error) => tracing::info!(%error, "cannot advance the root CA rotation yet"),
        }
    }
}
