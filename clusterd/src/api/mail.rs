//! Sends the cluster's alerts by mail.
//!
//! The webhook's tracker decides when an alert has been raised or resolved, and which node reports it. Each recipient's outbox
//! batches these notifications and paces the mails.

mod deliveries;
mod outbox;

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use cluster_model::replicated::state::Mail;
use futures::future::join_all;
use host_util::lock::MutexExt;
use proto::peer::PingRequest;
use proto::peer::peer_client::PeerClient;

use self::deliveries::Deliveries;
use crate::api::admin::NodeBackend;
use crate::api::webhook::{self, tracker::Tracker};
use crate::base::faults::OptionalPart;
use crate::clients::smtp::{self, Recipients};
use crate::member::{Member, NodeHandle};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// One answer is enough, so a node of a large cluster asks only the first ones.
const PINGS_MAX: usize = 32;
const PING_TIMEOUT: Duration = Duration::from_secs(2);

/// Sends mail until it is dropped.
pub(crate) async fn run(node: NodeHandle) {
    let deliveries = Mutex::new(Deliveries::default());
    tokio::join!(watch(&node, &deliveries), deliver(&node, &deliveries));
}

/// The mail settings, if this node may have to send. Only such nodes have the key to the password.
fn settings(node: &NodeHandle) -> Option<(Arc<Member>, Arc<Mail>)> {
    let (member, state) = (node.member()?, node.state());
    let may_lead = state.nodes.get(&member.me.node)?.role.may_lead();
    Some((member, state.mail.clone().filter(|_| may_lead)?))
}

async fn watch(node: &NodeHandle, deliveries: &Mutex<Deliveries>) {
    let backend = NodeBackend::new(node.clone());
    let mut tracker = Tracker::default();
    loop {
        let Some((member, mail)) = settings(node) else {
            tracker = Tracker::default();
            *deliveries.locked() = Deliveries::default();
            tokio::time::sleep(CHECK_INTERVAL).await;
            continue;
        };
        deliveries.locked().set_recipients(&mail.recipients);
        let (role, mut due) = webhook::observe(&backend, &member, &mut tracker).await;
        let reports_quorum = due.iter().any(|it| it.is_about_sender() && it.is_firing);
        if reports_quorum && reaches_earlier_voter(&member).await {
            due.retain(|it| !it.is_about_sender());
        }
        deliveries.locked().add(role, &due, Instant::now());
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

async fn deliver(node: &NodeHandle, deliveries: &Mutex<Deliveries>) {
    let mut last_used: Option<Arc<Mail>> = None;
    loop {
        let fault = deliveries.locked().fault();
        node.faults().set(OptionalPart::Mail, fault);
        tokio::time::sleep(CHECK_INTERVAL).await;
        let mail = settings(node).map(|(_, mail)| mail);
        if let Some(mail) = &mail {
            deliveries.locked().set_recipients(&mail.recipients);
        }
        if mail != last_used {
            let ca_pem = mail.as_ref().map(|it| it.ca_pem.as_str());
            node.faults().certificate("the mail server's CA", ca_pem);
            deliveries.locked().retry_now();
            last_used.clone_from(&mail);
        }
        let due = deliveries
            .locked()
            .due(node.name().as_str(), Instant::now());
        let (Some(mail), Some(due)) = (mail, due) else {
            continue;
        };
        let sent = smtp::send(node, &mail, &due.letter, Recipients::AnyOf(&due.recipients)).await;
        deliveries.locked().finish(&due, &sent, Instant::now());
        if sent
            .as_ref()
            .is_ok_and(|refusals| refusals.len() < due.recipients.len())
        {
            metrics::counter!("clusterd_mail_sent_total").increment(1);
        }
        let errors = match sent {
            Ok(refusals) => refusals.into_values().collect::<Vec<_>>(),
            Err(error) => vec![error],
        };
        for error in errors {
            metrics::counter!("clusterd_mail_failures_total").increment(1);
            tracing::warn!(%error, "cannot send an alert by mail");
        }
    }
}
