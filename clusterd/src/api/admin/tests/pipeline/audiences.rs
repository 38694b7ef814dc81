//! Tests who sees an alert or an event, and that the names of other VMs do not change it.

use cluster_model::{AlertKind, Object};

use super::*;
use crate::api::admin::pipeline::Recipient;
use crate::api::admin::soft_state::NodeSoftState;
use crate::base::faults::OptionalPart;
use crate::resources::host::retries::Retry;

fn alerts(rig: &Rig, soft: &SoftState, caller: &Principal) -> Vec<proto::admin::Alert> {
    let state = rig.api.state();
    let recipient = Recipient::new(&state, caller.who());
    let listed = crate::api::admin::alerts::current(&state, soft, &soft.observed(), &recipient, 0);
    listed.into_iter().map(|it| recipient.alert(it)).collect()
}

#[tokio::test]
async fn a_team_gets_its_own_part_of_each_alert() {
    let rig = Rig::with_decoys(&["node", "waiting", "keeps"]).await;
    let vms = ["payroll-db", "shop-1"].map(|vm| rig.id(vm));
    rig.edit(|state| {
        let rule = cluster_model::Rule::Affinity { vms: vms.into() };
        state.rules.insert(name("near"), rule);
    });
    for vm in vms {
        rig.apply(Command::SetDesired {
            vm,
            desired: Desired::Running,
            forced: false,
            on: None,
        });
    }
    for kind in [
        AlertKind::RuleViolated(name("near")),
        AlertKind::FailoverCapacity,
    ] {
        let says = Some("payroll-db on n1".to_owned());
        rig.apply(Command::SetAlert { kind, says });
    }
    let retries = vms.map(|vm| Retry {
        vm: Some(vm),
        error: "in use by payroll-db".into(),
    });
    let node = NodeSoftState {
        retries: retries.into(),
        ..NodeSoftState::default()
    };
    let soft = SoftState {
        nodes: [(FIRST_NODE, node)].into(),
        unknown: None,
    };
    let own = alerts(&rig, &soft, &creator(Role::Viewer, &["shop"]));
    assert_eq!(
        Vec::from_iter(own.iter().map(|it| it.text.as_str())),
        [
            "rule `near` is violated; see: clusterctl rule list",
            "VM shop-1 is waiting for a node that can run it; see: clusterctl why vm/shop-1",
            "n1 keeps retrying 1 operation; VM shop-1: in use by [another VM]",
        ]
    );
    assert_eq!(own[2].objects, ["node/n1", "vm/shop-1"]);
    assert_eq!(alerts(&rig, &soft, &creator(Role::Viewer, &["web"])), []);
    assert_eq!(alerts(&rig, &soft, &creator(Role::Viewer, &[])).len(), 5);
}

#[tokio::test]
async fn only_admins_read_the_errors_of_outside_servers() {
    use OptionalPart::{Broker, Directory, Mail, Oidc, Tracing, Webhook};

    let rig = Rig::with_decoys(&[]).await;
    rig.edit(|state| state.events.clear());
    let set_all = |says: Option<&str>| {
        for part in [Broker, Directory, Mail, Oidc, Tracing, Webhook] {
            let kind = AlertKind::PartFailing(FIRST_NODE, part.name().into());
            let says = says.map(String::from);
            rig.apply(Command::SetAlert { kind, says });
        }
    };
    let callers = [
        creator(Role::Admin, &[]),
        creator(Role::Operator, &[]),
        creator(Role::Admin, &["shop"]),
    ];
    set_all(Some("192.0.2.7 refused"));
    let count = |caller: &Principal| alerts(&rig, &SoftState::default(), caller).len();
    assert_eq!(callers.each_ref().map(count), [6, 1, 1]);
    set_all(None);
    let state = rig.api.state();
    let count = |caller: &Principal| {
        let recipient = Recipient::new(&state, caller.who());
        state
            .events
            .iter()
            .filter_map(|it| recipient.event(it))
            .count()
    };
    assert_eq!(callers.each_ref().map(count), [12, 2, 0]);

    rig.edit(|state| state.level = 4);
    set_all(Some("192.0.2.7 refused"));
    assert_eq!(rig.api.state().events.back().unwrap().least_role, None);
}

#[tokio::test]
async fn an_event_keeps_its_wording() {
    let rig = Rig::with_decoys(&["resolved", "alert"]).await;
    for says in [Some("payroll-db".to_owned()), None] {
        let kind = AlertKind::LinksDown;
        rig.apply(Command::SetAlert { kind, says });
    }
    let mut event = cluster_model::Event::clone(rig.api.state().events.back().unwrap());
    event.objects = vec![Object::Vm(rig.id("shop-1"))];
    rig.edit(|state| {
        state.events.clear();
        state.events.push_back(event.into());
    });
    let events = Admin::events(&rig.api, by("viewer", EventsRequest::default())).await;
    let event = events.unwrap().into_inner().next().await.unwrap().unwrap();
    assert_eq!(event.detail, "resolved: [another VM]");
}
