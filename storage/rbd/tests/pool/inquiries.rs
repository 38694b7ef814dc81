//! Questions about the cluster, with the key of earlier releases and with the advised one.

use std::collections::BTreeSet;

use cluster_model::ceph::{CephAnswer, CephReport, CephRequest, CephTopic};
use futures::future::join_all;
use rbd_store::{Inquirer, RbdConfig};

use crate::rig::{Rig, connect, eventually};

const OLD_CAPS: &str = r#"profile rbd, allow command "osd blocklist" with blocklistop=rm"#;
const POOL_CAPS: &str = "profile rbd pool=vms";

/// A loaded host can miss the deadline of a question.
async fn answer(ceph: &Inquirer, request: CephRequest) -> CephAnswer {
    let mut last = CephAnswer::Yes;
    eventually("Ceph's answer", async || {
        last = ceph.ask(request.clone()).await;
        let CephAnswer::Unknown(why) = &last else {
            return true;
        };
        println!("{request:?}: {why}");
        false
    })
    .await;
    last
}

async fn report(ceph: &Inquirer) -> CephReport {
    match answer(ceph, CephRequest::Report).await {
        CephAnswer::Report(report) => *report,
        other => panic!("{other:?}"),
    }
}

fn noout(report: &CephReport, set: bool) -> CephRequest {
    let crush_host = report.osds.as_ref().unwrap()[&0]
        .crush_host
        .clone()
        .unwrap();
    CephRequest::Noout { crush_host, set }
}

pub async fn an_old_key_asks_even_while_the_pool_is_blocked(rig: &mut Rig) {
    let ceph = Inquirer::new(rig.config_with_caps("old", OLD_CAPS, POOL_CAPS)).unwrap();
    rig.ceph.pause();
    let found = report(&ceph).await;
    rig.ceph.resume();
    assert_eq!(
        answer(&ceph, noout(&found, true)).await,
        CephAnswer::NotPermitted
    );
    let denied = [CephTopic::Managers, CephTopic::OsdMemory, CephTopic::Noout];
    assert_eq!(found.denied, BTreeSet::from(denied));
    assert!(found.monitors.unwrap()["a"].is_up);
    assert!(found.managers.unwrap()["a"].host.is_some());
    assert_eq!(found.pool.unwrap().osds, Some(BTreeSet::from([0])));
    for (monitor, osd, words) in [
        ("a", 9, "not enough monitors"),
        ("gone", 0, "unsafe to stop"),
    ] {
        let (monitors, osds) = (BTreeSet::from([monitor.to_owned()]), BTreeSet::from([osd]));
        let verdict = answer(&ceph, CephRequest::MayStop { monitors, osds }).await;
        assert!(
            matches!(&verdict, CephAnswer::No(why) if why.contains(words)),
            "{verdict:?}"
        );
    }
}

pub async fn the_advised_key_reads_everything_and_sets_noout(rig: &mut Rig) {
    let unsuitable = rig.config_with_caps("elsewhere", OLD_CAPS, "profile rbd pool=elsewhere");
    let advice = connect(unsuitable).await.err().unwrap().to_string();
    let caps = advice.split('\'').nth(1).unwrap();
    let ceph = Inquirer::new(rig.config_with_caps("advised", caps, POOL_CAPS)).unwrap();
    eventually("the memory target", async || {
        report(&ceph).await.osds.unwrap()[&0].memory_target_mib == Some(1024)
    })
    .await;
    let found = report(&ceph).await;
    assert!(
        found.denied.is_empty() && found.noout_hosts.is_empty(),
        "{found:?}"
    );
    for set in [true, true, false, false] {
        assert_eq!(answer(&ceph, noout(&found, set)).await, CephAnswer::Yes);
        let changed = report(&ceph).await;
        assert_eq!(changed.noout_hosts.len(), usize::from(set));
    }
}

pub async fn unanswered_questions_leave_threads_for_sessions(rig: &mut Rig) {
    let config = RbdConfig {
        monitors: vec!["127.0.0.1:3301".into()],
        ..rig.config("a")
    };
    let ceph = Inquirer::new(config).unwrap();
    // Tokio has 512 blocking threads.
    for answer in join_all((0..600).map(|_| ceph.ask(CephRequest::Report))).await {
        assert!(matches!(answer, CephAnswer::Unknown(_)), "{answer:?}");
    }
    rig.session("b").await;
}
