//! Tests that a request's VM is resolved once, for its handler and its audit record.

use super::*;
use crate::api::admin::service::vm_named;

fn start(vm: &str) -> VmStartRequest {
    VmStartRequest {
        change: change(),
        name: vm.into(),
        ..VmStartRequest::default()
    }
}

#[tokio::test]
async fn a_vm_that_takes_the_name_does_not_get_an_admitted_request() {
    let rig = Rig::new().await;
    let vm = rig.id("shop-1");
    let request = start(&vm.to_string());
    let call = rig.api.enter("VmStart", local(()), &request).await.unwrap();
    let decoy = local(creation(&request.name, &["hr"], ""));
    Admin::vm_create(&rig.api, decoy).await.unwrap();
    let found = || {
        vm_named(&call.principal, &rig.api.state(), &request.name)
            .ok()
            .map(|it| it.id)
    };
    assert_eq!(found(), Some(vm));
    let keep_disks = false;
    rig.apply(Command::DeleteVm { vm, keep_disks });
    assert_eq!(found(), None);
}

#[tokio::test]
async fn every_spelling_is_audited_as_the_same_vm() {
    let rig = Rig::new().await;
    let vm = rig.id("payroll-db");
    let uuid = rig.api.state().vms.get(&vm).unwrap().uuid();
    // One caller lacks the role, and the other the tag.
    for (token, text) in [("viewer", vm.to_string()), ("operator", uuid.to_string())] {
        let refused = Admin::vm_start(&rig.api, by(token, start(&text))).await;
        assert_eq!(code(&refused.unwrap_err()).1, "E-DENIED");
        let activity = rig.backend.recorded.lock().unwrap().pop().unwrap();
        assert_eq!(activity.object, "vm/payroll-db");
        assert_eq!(activity.target, Some(cluster_model::Object::Vm(vm)));
    }
}
