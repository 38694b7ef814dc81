//! Keeps a node's trust current: applies the cluster's trusted roots, renews the certificate and, on a voter, fetches
//! the issuing key.
//!
//! Each pass compares the actual state with the desired one. A certificate is renewed at two thirds of its lifetime,
//! and immediately when the issuing key changes; established connections keep the old one. The leader replaces the
//! issuing key itself.

use std::net::SocketAddr;
use std::time::Duration;

use cluster_model::access::{Authority, MemberStatus};
use cluster_model::{ClusterState, NodeId};
use proto::peer::peer_client::PeerClient;
use proto::peer::{IssuingKeyRequest, RenewRequest};

use super::rotation;
use crate::base::clock::Clock;
use crate::base::log::Log;
use crate::base::option_types::tls_names;
use crate::resources::certificates::authority::{
    AuthorityError, BACKDATED, Certified, IntermediateCa, IssuingKey, NODE_LIFE,
};
use crate::resources::certificates::{CertificateStore, CertificateStoreError};
use crate::resources::lease::report::Reports;
use crate::resources::net::{AddressError, Dialer, TlsListener};

const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// A root rotation advances on the nodes' reports, which must be polled.
const ROTATION_INTERVAL: Duration = Duration::from_millis(500);
/// The initial retry delay, which doubles up to [`POLL_INTERVAL`].
const PAUSE: Duration = Duration::from_millis(250);
const ASK_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
enum RenewalError {
    #[error("the voter that answered has an older release or key, or a wrong clock")]
    UnsuitableSigner,
    #[error("this node has no certificates")]
    NoCertificates,
    #[error("the issued certificate is expired or not yet valid; check the nodes' clocks")]
    WrongValidity,
    #[error("no answer in time")]
    TimedOut,
    #[error("no voter provided the issuing key: {}", .0.join("; "))]
    NoIssuingKey(Vec<String>),
    #[error("no voter renewed the certificate: {}", .0.join("; "))]
    NotRenewed(Vec<String>),
    #[error("{}", .0.message())]
    Call(Box<tonic::Status>),
    #[error(transparent)]
    Address(#[from] AddressError),
    #[error(transparent)]
    Store(#[from] CertificateStoreError),
    #[error(transparent)]
    Authority(#[from] AuthorityError),
}

/// Whether a certificate has at most a third of its lifetime left, has an outdated issuer, or is not valid yet.
pub fn is_due(ends_at_ms: u64, generation: u64, authority: &Authority, now_ms: u64) -> bool {
    let third_ms = u64::try_from(NODE_LIFE.as_millis() / 3).unwrap_or(u64::MAX);
    let left_ms = ends_at_ms.saturating_sub(now_ms);
    generation < authority.issuing.generation
        || left_ms <= third_ms
        || !validity_has_begun(ends_at_ms, now_ms)
}

/// Assumes the default lifetime. False for a certificate from a signer whose clock is far ahead.
fn validity_has_begun(ends_at_ms: u64, now_ms: u64) -> bool {
    let longest = (NODE_LIFE + BACKDATED).as_millis();
    u128::from(ends_at_ms.saturating_sub(now_ms)) <= longest
}

/// The resources that certificate renewal uses.
#[derive(Debug)]
pub struct RenewalContext {
    pub node: NodeId,
    pub log: Log,
    pub keeper: CertificateStore,
    pub clock: Clock,
    pub dialer: Dialer,
}

/// Keeps this node's certificates current until the task is dropped. `reports` fetches the nodes' rotation progress
/// from the leader.
pub async fn keep_current<R: Future<Output = Option<Reports>>>(
    context: RenewalContext,
    tls_listener: TlsListener,
    reports: impl Fn() -> R,
) {
    let mut state = context.log.raft.state();
    let mut pause = PAUSE;
    let mut names_due = tokio::time::Instant::now();
    loop {
        state.mark_unchanged();
        let now = context.log.state();
        if let Err(error) = context.keeper.believe(&now) {
            tracing::error!(%error, "cannot apply the cluster's trust configuration");
        }
        let addresses = now.nodes.values().map(|node| node.address.parse());
        tls_listener.expect(addresses.flatten().map(|address: SocketAddr| address.ip()));
        tls_listener.break_removed(|node| now.peer_standing(node) == MemberStatus::Removed);
        let wait = match reconcile(&context).await {
            Ok(()) => {
                if names_due.elapsed() > Duration::ZERO && now.nodes.contains_key(&context.node) {
                    if let Err(why) = add_names(&context, &now).await {
                        tracing::info!(
                            why = why.to_string(),
                            "this node's certificate lacks host names"
                        );
                    }
                    names_due = tokio::time::Instant::now() + POLL_INTERVAL;
                }
                pause = PAUSE;
                if rotates(&now) {
                    if let Some(reports) = reports().await {
                        rotation::advance(&context.keeper, &context.log, &now, &reports).await;
                    }
                    ROTATION_INTERVAL
                } else {
                    POLL_INTERVAL
                }
            }
            Err(why) => {
                tracing::info!(
                    why = why.to_string(),
                    "this node's certificates are not up to date yet"
                );
                pause = (pause * 2).min(POLL_INTERVAL);
                pause
            }
        };
        tokio::select! {
            changed = state.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(wait) => {}
        }
    }
}

/// Renews a certificate that lacks names: one from an older release, or from before a change of address or `tls-names`.
async fn add_names(context: &RenewalContext, state: &ClusterState) -> Result<(), RenewalError> {
    let (Some(own), Some(current)) = (state.nodes.get(&context.node), context.keeper.papers())
    else {
        return Ok(());
    };
    let wanted = tls_names::of(own, context.keeper.extra_names());
    if tls_names::are_in(&current.chain_pem, &wanted) {
        return Ok(());
    }
    let certified = renew(context).await?;
    let now_ms = context.clock.wall_ms();
    let is_valid =
        certified.ends_at_ms > now_ms && validity_has_begun(certified.ends_at_ms, now_ms);
    if !is_valid
        || certified.generation < current.generation
        || !tls_names::are_in(&certified.chain_pem, &wanted)
    {
        return Err(RenewalError::UnsuitableSigner);
    }
    context.keeper.renewed(certified)?;
    tracing::info!(names = ?wanted, "added host names to this node's certificate");
    Ok(())
}

/// Whether a rotation of the root is under way.
fn rotates(state: &ClusterState) -> bool {
    let authority = state.trust.authority.as_ref();
    authority.is_some_and(|authority| authority.roots.len() > 1)
}

async fn reconcile(context: &RenewalContext) -> Result<(), RenewalError> {
    let state = context.log.state();
    let (Some(authority), Some(own)) = (&state.trust.authority, state.nodes.get(&context.node))
    else {
        return Ok(());
    };

    let held = context.keeper.issuing();
    let mut key_fetch = Ok(());
    if !own.role.may_lead() {
        if held.is_some() {
            context.keeper.forget_issuing()?;
        }
    } else if held.is_none_or(|held| held.issuing != authority.issuing)
        && !context.keeper.promote_next(&authority.issuing)?
    {
        match ask_for_issuing_key(context, authority).await {
            Ok(key) => {
                context.keeper.keep_issuing(key)?;
                tracing::info!(
                    generation = authority.issuing.generation,
                    "received the issuing key"
                );
            }
            // The key's creator may be permanently gone. The previous key can still sign until it expires.
            Err(why) => key_fetch = Err(why),
        }
    }
    let certificates = context
        .keeper
        .papers()
        .ok_or(RenewalError::NoCertificates)?;
    let now_ms = context.clock.wall_ms();
    let generation = match key_fetch {
        Ok(()) => certificates.generation,
        // Renewing with the old key would not advance the generation.
        Err(_) => authority.issuing.generation,
    };
    if is_due(certificates.ends_at_ms, generation, authority, now_ms) {
        let certified = renew(context).await?;
        // A certificate from a signer with a wrong clock would lock this node out. One that is no newer is ignored.
        let from_now_ms = certified.ends_at_ms.saturating_sub(now_ms);
        if !validity_has_begun(certified.ends_at_ms, now_ms) || from_now_ms == 0 {
            return Err(RenewalError::WrongValidity);
        }
        if certified.ends_at_ms > certificates.ends_at_ms
            || certified.generation > certificates.generation
            || !validity_has_begun(certificates.ends_at_ms, now_ms)
        {
            context.keeper.renewed(certified)?;
            tracing::info!("renewed this node's certificate");
        }
    }
    let leads = context.log.raft.leadership().borrow().is_me;
    let next = rotation::succession(&context.keeper, context.node, leads, &state, now_ms);
    if let Some(command) = next? {
        match context.log.propose_own(command).await {
            Ok((entry, _)) => tracing::info!(%entry, "replaced the issuing key"),
            // Another node was faster, or the next pass will retry.
            Err(error) => tracing::info!(%error, "cannot replace the issuing key yet"),
        }
    }
    key_fetch
}

/// Nodes that may hold the issuing key, likeliest first.
fn signers(context: &RenewalContext, first: NodeId) -> Vec<String> {
    let state = context.log.state();
    let mut signers: Vec<_> = state
        .nodes
        .values()
        .filter(|node| node.role.may_lead() && node.id != context.node)
        .collect();
    signers.sort_by_key(|node| (node.id != first, node.id));
    signers
        .into_iter()
        .map(|node| node.address.clone())
        .collect()
}

async fn ask_for_issuing_key(
    context: &RenewalContext,
    authority: &Authority,
) -> Result<IssuingKey, RenewalError> {
    let mut refusals = Vec::new();
    for address in signers(context, authority.issuing.made_by) {
        let request = IssuingKeyRequest {
            generation: authority.issuing.generation,
        };
        let answer = ask(context, &address, |mut client| async move {
            client.issuing_key(request).await
        })
        .await;
        let refused = match answer {
            Ok(reply) if reply.refused.is_empty() => {
                let above = IntermediateCa {
                    key_der: reply.intermediate_key_der,
                    certificate_pem: reply.intermediate_pem,
                    ends_at_ms: reply.intermediate_ends_at_ms,
                    root_pem: reply.root_pem,
                };
                let key = IssuingKey::from_parts(authority.issuing.clone(), reply.key_der, above);
                return Ok(key?);
            }
            Ok(reply) => reply.refused,
            Err(error) => error.to_string(),
        };
        refusals.push(format!("{address}: {refused}"));
    }
    Err(RenewalError::NoIssuingKey(refusals))
}

async fn renew(context: &RenewalContext) -> Result<Certified, RenewalError> {
    let key = context.keeper.public_key()?;
    let request = RenewRequest {
        node_id: context.node.0,
        public_key: key.bytes().to_vec(),
        names: context.keeper.extra_names().to_vec(),
    };
    let own = super::exchange::answer_renew(
        &context.keeper,
        &context.log.state(),
        context.clock.wall_ms(),
        &request,
    );
    if let Some(certificate) = own.certificate {
        return Ok(certificate.into());
    }
    let mut refusals = Vec::new();
    for address in signers(context, context.log.raft.leader().unwrap_or_default()) {
        let request = request.clone();
        let answer = ask(context, &address, |mut client| async move {
            client.renew(request).await
        })
        .await;
        let refused = match answer {
            Ok(reply) => match reply.certificate {
                Some(certificate) => return Ok(certificate.into()),
                None => reply.refused,
            },
            Err(error) => error.to_string(),
        };
        refusals.push(format!("{address}: {refused}"));
    }
    Err(RenewalError::NotRenewed(refusals))
}

async fn ask<T, F>(
    context: &RenewalContext,
    address: &str,
    call: impl FnOnce(PeerClient<tonic::transport::Channel>) -> F,
) -> Result<T, RenewalError>
where
    F: Future<Output = Result<tonic::Response<T>, tonic::Status>>,
{
    let channel = context.dialer.channel(address)?;
    match tokio::time::timeout(ASK_TIMEOUT, call(PeerClient::new(channel))).await {
        Ok(Ok(reply)) => Ok(reply.into_inner()),
        Ok(Err(status)) => Err(RenewalError::Call(Box::new(status))),
        Err(_) => Err(RenewalError::TimedOut),
    }
}
