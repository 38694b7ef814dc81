//! Sends the cluster's alerts by mail.
//!
//! The webhook's tracker decides when an alert has been raised or resolved, and which node reports it. The outbox
//! batches these notifications and paces the mails.

mod outbox;

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use cluster_model::replicated::state::Mail;
use futures::future::join_all;
use host_util::lock::MutexExt;
use proto::peer::PingRequest;
use proto::peer::peer_client::PeerClient;

use self::outbox::Outbox;
use crate::admin::NodeBackend;
use crate::faults::OptionalPart;
use crate::member::{Member, NodeHandle};
use crate::smtp::{self, Recipients, SendError};
use crate::webhook::{self, tracker::Tracker};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// One answer is enough, so a node of a large cluster asks only the first ones.
const PINGS_MAX: usize = 32;
const PING_TIMEOUT: Duration = Duration::from_secs(2);
/// Fewer failed attempts, as during a restart of the server, are no fault.
const FAILURES_TOLERATED: u32 = 3;

/// Sends mail until it is dropped.
pub(crate) async fn run(node: NodeHandle) {
    let outbox = Mutex::new(Outbox::default());
    tokio::join!(watch(&node, &outbox), deliver(&node, &outbox));
}

/// The mail settings, if this node may have to send. Only such nodes have the key to the password.
fn settings(node: &NodeHandle) -> Option<(Arc<Member>, Arc<Mail>)> {
    let (member, state) = (node.member()?, node.state());
    let may_lead = state.nodes.get(&member.me.node)?.role.may_lead();
    Some((member, state.mail.clone().filter(|_| may_lead)?))
}

async fn watch(node: &NodeHandle, outbox: &Mutex<Outbox>) {
    let backend = NodeBackend::new(node.clone());
    let mut tracker = Tracker::default();
    loop {
        let Some((member, _)) = settings(node) else {
            tracker = Tracker::default();
            *outbox.locked() = Outbox::default();
            tokio::time::sleep(CHECK_INTERVAL).await;
            continue;
        };
        let (role, mut due) = webhook::observe(&backend, &member, &mut tracker).await;
        let reports_quorum = due.iter().any(|it| it.is_about_sender() && it.is_firing);
        if reports_quorum && reaches_earlier_voter(&member).await {
            due.retain(|it| !it.is_about_sender());
        }
        outbox.locked().add(role, due, Instant::now());
        drop(member);
        tokio::time::sleep(webhook::check_interval(role)).await;
    }
}

/// Of the voters that reach each other without a quorum, only the one with the lowest ID reports that.
async fn reaches_earlier_voter(member: &Member) -> bool {
    let state = member.state();
    let mut pings = Vec::new();
    let voters = state.nodes.values().filter(|it| it.role.may_lead());
    for voter in voters.filter(|it| it.id < member.me.node).take(PINGS_MAX) {
        if let Ok(channel) = member.dialer.channel(&voter.address) {
            pings.push(tokio::time::timeout(PING_TIMEOUT, async move {
                let mut client = PeerClient::new(channel);
                client.ping(PingRequest::default()).await.is_ok()
            }));
        }
    }
    join_all(pings).await.contains(&Ok(true))
}

async fn deliver(node: &NodeHandle, outbox: &Mutex<Outbox>) {
    let mut last_used: Option<Arc<Mail>> = None;
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let mail = settings(node).map(|(_, mail)| mail);
        if mail != last_used {
            let ca_pem = mail.as_ref().map(|it| it.ca_pem.as_str());
            node.faults().certificate("the mail server's CA", ca_pem);
            outbox.locked().retry_now();
            last_used.clone_from(&mail);
        }
        if outbox.locked().is_empty() {
            node.faults().set(OptionalPart::Mail, None);
        }
        let due = outbox.locked().due(node.name().as_str(), Instant::now());
        let (Some(mail), Some((last, letter))) = (mail, due) else {
            continue;
        };
        match smtp::send(node, &mail, &letter, Recipients::Any).await {
            Ok(()) => {
                metrics::counter!("clusterd_mail_sent_total").increment(1);
                outbox.locked().delivered(last, Instant::now());
                node.faults().set(OptionalPart::Mail, None);
            }
            Err(error) => {
                metrics::counter!("clusterd_mail_failures_total").increment(1);
                tracing::warn!(%error, "cannot send an alert by mail");
                let failures = outbox.locked().failed(Instant::now());
                let is_permanent = matches!(
                    error,
                    SendError::Server {
                        is_permanent: true,
                        ..
                    }
                );
                if is_permanent || failures > FAILURES_TOLERATED {
                    node.faults()
                        .set(OptionalPart::Mail, Some(error.to_string()));
                }
            }
        }
    }
}
