//! Polls the Ceph cluster of each RBD volume, and records which nodes carry its daemons.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cluster_model::VolumeId;
use cluster_model::ceph::hosts::{HostIdentity, locate_daemons};
use cluster_model::ceph::{CephAnswer, CephReport, CephRequest};
use futures::StreamExt;
use futures::stream::FuturesUnordered;

use super::propose;
use crate::member::Member;

/// The pause after a report.
const PAUSE: Duration = Duration::from_secs(5);
/// The pause after a poll without an answer, and the time in which a new volume or leadership is noticed.
const SHORT_PAUSE: Duration = Duration::from_secs(1);

/// Polls while this node leads. A silent Ceph cluster does not delay the reports of another.
pub(crate) async fn run(member: Arc<Member>) {
    let (mut polls, mut polled) = (FuturesUnordered::new(), BTreeSet::new());
    loop {
        let leadership = member.log.raft.leadership().borrow().clone();
        for volume in member.state().rbd_volumes() {
            if leadership.is_me && polled.insert(volume) {
                polls.push(poll(&member, leadership.term, volume));
            }
        }
        tokio::select! {
            Some(volume) = polls.next() => {
                polled.remove(&volume);
            }
            () = tokio::time::sleep(SHORT_PAUSE) => {}
        }
    }
}

/// Polls once, and returns the volume when its next poll is due.
async fn poll(member: &Member, term: u64, volume: VolumeId) -> VolumeId {
    let asked_ns = member.host.clock.boottime_ns();
    let pause = match member.ask_ceph(volume, &CephRequest::Report).await {
        CephAnswer::Report(report) => {
            let report = Arc::new(*report);
            (member.leader.ceph).insert(&member.state(), volume, asked_ns, report.clone());
            record(member, term, volume, &report).await;
            PAUSE
        }
        answer => {
            tracing::debug!(%volume, ?answer, "cannot get a report from Ceph");
            member.leader.ceph.note_silence(volume, asked_ns);
            SHORT_PAUSE
        }
    };
    tokio::time::sleep(pause).await;
    volume
}

async fn record(member: &Member, term: u64, volume: VolumeId, report: &CephReport) {
    let change = || {
        let (state, reports) = (member.state(), member.leader.reports().borrow().clone());
        let hosts = reports
            .iter()
            .map(|(id, it)| (*id, HostIdentity::clone(&it.host)));
        let command = locate_daemons(&state, &hosts.collect(), volume, report)?;
        state.may_write(&command).ok()?;
        Some((state, command))
    };
    // The command replaces the record, so it must build on everything that earlier leaders have committed.
    if change().is_some()
        && super::leads(&member.log, &mut 0).await
        && let Some((state, command)) = change()
    {
        propose(&member.log, term, &state, "ceph", command).await;
    }
}
