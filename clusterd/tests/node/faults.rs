//! Tests that a node's broken optional parts reach the leader and `node check`.

use cluster_model::{AlertKind, ClusterState, NodeRole};
use clusterd::base::fencing::FenceAgent;
use clusterd::base::option_types::OwnCertificate;
use clusterd::node::Node;
use proto::admin::NodeCheckRequest;
use proto::admin::admin_client::AdminClient;

use crate::rig::{Rig, long_leases};

fn failing_parts(state: &ClusterState) -> Vec<&str> {
    let alerts = state.alerts.iter();
    let of_parts = alerts.filter(|alert| matches!(alert.kind, AlertKind::PartFailing(..)));
    of_parts.map(|alert| alert.says.as_str()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_learner_reports_its_broken_parts_without_their_secrets() {
    let mut rig = Rig::without_machines();
    rig.cluster(1, long_leases()).await;
    rig.join(2, NodeRole::Learner).await;
    rig.take(2).stop().await;

    let mut config = rig.config(2);
    config.web.certificate = Some(OwnCertificate {
        chain: rig.folder.path().join("missing-chain"),
        key: rig.folder.path().join("missing-key"),
    });
    let command = ["/bin/sh", "-c", "echo refused $0; exit 1", "hunter2"].map(String::from);
    let command = command.into();
    (config.fence).insert("n1".into(), FenceAgent::Command { command });
    let node = Node::start(config, clusterd::api::admin::serve)
        .await
        .unwrap();
    rig.nodes[1] = Some(node);
    rig.until(1, "web-certificate is failing", |state| {
        // This rig has no storage broker, which is reported too.
        let mut parts = failing_parts(state);
        parts.retain(|says| !says.contains("broker is failing"));
        matches!(parts[..], [says] if says.starts_with("web-certificate is failing on n2: cannot read"))
    })
    .await;

    let channel = proto::unix::channel(rig.handle(2).config().admin_socket());
    let request = NodeCheckRequest::default();
    let reply = AdminClient::new(channel).node_check(request).await.unwrap();
    let detail = |name: &str| {
        let found = reply.get_ref().checks.iter().find(|it| it.name == name);
        found.map_or("", |it| it.detail.as_str())
    };
    assert!(
        detail("web-certificate").contains("missing-chain"),
        "{reply:#?}"
    );
    assert!(
        detail("fence agent for n1").ends_with("refused ***"),
        "{reply:#?}"
    );
}
