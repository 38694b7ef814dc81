//! Tests that the API shows stored messages in words.

use cluster_model::cluster::alert::{Unrestricted, for_reader};
use proto::admin::{AuditListRequest, MigrationListRequest, WhyRequest};

use super::*;

fn is_worded(value: &impl std::fmt::Debug) -> bool {
    !format!("{value:?}").contains("\\u{fdd0}")
}

#[tokio::test]
async fn events_holds_aborts_and_refusals_are_shown_in_words() {
    let mut state = cluster();
    state.level = cluster_model::LEVELS.newest;
    let vm = state.vm_named(&name("web-1")).unwrap().id;
    state.vms.get_mut(&vm).unwrap().spec.failover = false;
    let queue = Command::QueueMigration {
        vm,
        to: NodeId(2),
        options: Default::default(),
        cause: MigrationCause::Asked,
        why: Why::default(),
    };
    let lose = Command::NodeLost {
        node: FIRST_NODE,
        incarnation: Incarnation(1),
        why: Why::default(),
    };
    for command in [queue.clone(), lose, queue] {
        let index = LogIndex(state.applied.0 + 1);
        let envelope = Envelope {
            request: RequestId(index.to_string()),
            actor: "test".into(),
            at_ms: 1_000_000,
            asked: Some(cluster_model::AuditContext {
                content: 1,
                ..Default::default()
            }),
            command,
        };
        assert!(is_worded(&state.apply(index, &envelope)));
    }
    assert!(!is_worded(&state.vms[&vm].held) && !is_worded(&state.migrations));
    assert!(!is_worded(&state.events) && !is_worded(&state.trust.audit));

    let alerts = for_reader(&state, &Unrestricted, 0);
    assert!(is_worded(&alerts));
    let api = api(state, unknown());
    let why = WhyRequest {
        object: "vm/web-1".into(),
        ..WhyRequest::default()
    };
    let migrations = MigrationListRequest {
        all: true,
        ..MigrationListRequest::default()
    };
    let replies = (
        Admin::why(&api, local(why)).await.unwrap(),
        Admin::vm_list(&api, local(VmListRequest::default()))
            .await
            .unwrap(),
        Admin::migration_list(&api, local(migrations))
            .await
            .unwrap(),
        Admin::audit_list(&api, local(AuditListRequest::default()))
            .await
            .unwrap(),
    );
    assert!(is_worded(&replies), "{replies:?}");
}
