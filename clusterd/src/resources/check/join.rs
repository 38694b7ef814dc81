//! Checks a host before it joins: locally, and against the cluster if there is a join token. It needs no daemon,
//! changes nothing and does not consume the token.

use std::net::IpAddr;
use std::time::Duration;

use cluster_model::NodeRole;
use proto::broker::VolumeProbe;
use proto::peer::peer_client::PeerClient;
use proto::peer::{JoinCheckReply, JoinCheckRequest, JoinVolume};
use proto::tls::{self, Expect};
use proto::token::JoinToken;
use storage_disk::dialer::Dialer;
use storage_disk::store::{Store, VolumeRef};

use super::Finding;
use super::host::{Cpu, HostFacts};
use super::node::timed;
use crate::base::clock::Clock;
use crate::base::config::Config;
use crate::resources::net;

const VOLUME_TIMEOUT: Duration = Duration::from_secs(10);

/// Checks this host, and compares it with the cluster if there is a token.
pub async fn check(config: &Config, token: Option<&JoinToken>) -> Vec<Finding> {
    let host = HostFacts::read(config).await;
    let answer = match token {
        None => None,
        Some(token) => Some(ask(config, token).await),
    };
    let role = answer
        .as_ref()
        .and_then(|answer| answer.as_ref().ok())
        .and_then(|answer| NodeRole::parse(&answer.reply.role));
    let mut findings = host.judged_alone(config, role, None);
    match answer {
        None => {
            findings.push(super::mtu(&host.link, &[]));
            findings.push(Finding::ok(
                "cluster",
                "not compared with a cluster: checking the clock, CPUs and volumes requires a join token (clusterctl node add)",
            ));
        }
        Some(Err(finding)) => {
            findings.push(super::mtu(&host.link, &[]));
            findings.push(finding);
        }
        Some(Ok(answer)) => findings.extend(compared(config, &host, &answer).await),
    }
    findings
}

/// A member's reply.
struct Answer {
    reply: JoinCheckReply,
    address: String,
    /// The member's clock minus ours.
    ahead_ms: i64,
}

/// Runs the checks that compare this host with the cluster.
async fn compared(config: &Config, host: &HostFacts, answer: &Answer) -> Vec<Finding> {
    let reply = &answer.reply;
    let others: Vec<(String, Cpu)> = reply
        .cpus
        .iter()
        .map(|cpu| {
            let of_it = Cpu {
                vendor: cpu.vendor.clone(),
                model: cpu.model.clone(),
            };
            (cpu.node.clone(), of_it)
        })
        .collect();
    let mtus: Vec<(String, u32)> = reply
        .host
        .iter()
        .map(|facts| (answer.address.clone(), facts.mtu))
        .collect();
    let mut findings = vec![
        Finding::ok(
            "cluster",
            format!(
                "{} accepts this host as {}, according to {}",
                reply.cluster_name, reply.role, answer.address
            ),
        ),
        super::mtu(&host.link, &mtus),
        super::clock(Some(answer.ahead_ms), &answer.address),
    ];
    if reply.role != NodeRole::Witness.as_str() {
        findings.push(super::cpu(&host.cpu, &others));
        findings.extend(volumes(config.storage_source(), reply).await);
    }
    findings
}

async fn volumes(source: IpAddr, reply: &JoinCheckReply) -> Vec<Finding> {
    if reply.volumes.is_empty() {
        return vec![Finding::ok("volumes", "the cluster has none yet")];
    }
    let dialer = Dialer {
        source: (!source.is_unspecified()).then_some(source),
        ..Dialer::default()
    };
    let store = Store::new(dialer);
    let looks = reply.volumes.iter().map(|volume| {
        let store = &store;
        async move {
            let probe = tokio::time::timeout(VOLUME_TIMEOUT, probe(store, reply, volume)).await;
            let probe = probe.unwrap_or_else(|_| {
                Err(format!("no answer within {} s", VOLUME_TIMEOUT.as_secs()))
            });
            super::volume(&volume.name, &volume.url, &reply.cluster_id, &probe)
        }
    });
    futures::future::join_all(looks).await
}

/// Probes a volume as the storage broker would.
async fn probe(
    store: &Store,
    reply: &JoinCheckReply,
    volume: &JoinVolume,
) -> Result<VolumeProbe, String> {
    let parsed = VolumeRef::parse(
        &volume.url,
        &volume.tls_ca,
        &reply.cluster_id,
        reply.broker_uid,
    )
    .map_err(|error| error.to_string())?;
    let probe = match store.probe(&parsed).await {
        Ok(probe) => probe,
        // Like the broker, report an unreachable volume in the result.
        Err(error) => {
            return Ok(VolumeProbe {
                error: error.to_string(),
                ..VolumeProbe::default()
            });
        }
    };
    let identity = probe.identity;
    Ok(VolumeProbe {
        reachable: true,
        owner_cluster_id: identity.map_or_else(String::new, |identity| identity.cluster_id),
        free_bytes: probe.free_bytes,
        writable: probe.writable,
        ..VolumeProbe::default()
    })
}

/// Asks the members that the token names, one after the other.
async fn ask(config: &Config, token: &JoinToken) -> Result<Answer, Finding> {
    let name = "cluster";
    if token.node != config.name.as_str() {
        return Err(Finding::failed(
            name,
            format!(
                "the join token is for a node named {}, but this node is {}",
                token.node, config.name
            ),
            format!(
                "set name = \"{}\" in clusterd.toml, or create a token for this name: clusterctl node add {}",
                token.node, config.name
            ),
        ));
    }
    let failed = |why: String| {
        Finding::failed(
            name,
            why,
            "check that this host can reach the members' port (7440); if a certificate is expired or not yet valid, check this host's clock",
        )
    };
    let root = token.root().map_err(|error| failed(error.to_string()))?;
    let tls = tls::client(Expect::Root(root), None).map_err(|error| failed(error.to_string()))?;
    let clock = Clock::default();
    let mut said = Vec::new();
    for address in &token.addresses {
        let channel = net::stranger(config.source_address(), address, tls.clone())
            .map_err(|error| failed(error.to_string()))?;
        let request = JoinCheckRequest {
            name: token.node.clone(),
            token_id: token.id.clone(),
            secret: token.secret.expose().to_owned(),
        };
        let mut client = PeerClient::new(channel).max_decoding_message_size(net::MESSAGE_BYTES_MAX);
        let mut why = "no answer".to_owned();
        // The first request includes the handshake, which would distort the clock offset.
        let asked = timed(&clock, async {
            match client.join_check(request.clone()).await {
                Ok(reply) => Some((0, reply.into_inner())),
                Err(status) => {
                    why = crate::resources::trust::deepest(&status);
                    None
                }
            }
        });
        let Some((reply, _)) = asked.await else {
            said.push(format!("{address}: {why}"));
            continue;
        };
        if reply.used {
            return Err(Finding::warning(
                name,
                reply.refused,
                "if this host used the token and the reply was lost, run clusterd join again with the same token",
            ));
        }
        if !reply.refused.is_empty() {
            return Err(Finding::failed(
                name,
                reply.refused,
                format!("create a new token: clusterctl node add {}", config.name),
            ));
        }
        if reply.cluster_id != token.cluster {
            said.push(format!(
                "{address}: this node is not in the cluster that issued the token"
            ));
            continue;
        }
        let again = timed(&clock, async {
            let reply = client.join_check(request).await.ok()?.into_inner();
            Some((reply.host.as_ref()?.wall_ms, reply))
        });
        return match again.await {
            Some((reply, ahead_ms)) => Ok(Answer {
                reply,
                address: address.clone(),
                ahead_ms,
            }),
            None => Err(failed(format!("{address} stopped answering"))),
        };
    }
    let mut finding = failed(said.join("; "));
    if let Some(cause) = super::loopback(config) {
        finding.detail = format!("{}; {}", finding.detail, cause.detail);
        finding.advice = cause.advice;
    }
    Err(finding)
}
