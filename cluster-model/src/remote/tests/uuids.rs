//! Tests moves between upgraded clusters, whose VMs have derived the same UUID.

use super::*;
use crate::{Vm, VmUuid};

/// Returns a scene in which `web` and `db` have the same derived UUID.
fn twins() -> (Scene, VmUuid) {
    let mut scene = scene();
    scene.a.state.vms.get_mut(&scene.web).unwrap().spec.uuid = None;
    let uuid = scene.a.vm(scene.web).uuid();
    assert_eq!(named(&scene.b, "db").uuid(), uuid);
    scene.b.add_local_volume("local", NodeId(2));
    for peer in scene.b.state.remotes.peers.values_mut() {
        peer.allowance.volumes.insert(name("local"));
    }
    (scene, uuid)
}

fn named<'w>(world: &'w World, label: &str) -> &'w Vm {
    world.state.vm_named(&name(label)).unwrap()
}

/// Copies `web` to `b`, and returns its offer.
fn move_web(scene: &mut Scene) -> Offer {
    let (id, offer) = scene.export();
    let export = scene.a.state.remotes.exports.get_mut(&id).unwrap();
    export.target.volumes.insert(name("shared"), name("local"));
    scene.exchange();
    let (key, token) = (offer.key, scene.reserved());
    serve(&mut scene.a, "b", &Request::Commit { key, token });
    scene.exchange();
    offer
}

fn refusal(world: &mut World, offer: Offer) -> String {
    match serve(world, "a", &Request::Offer(Box::new(offer))) {
        Response::Refused(why) => why,
        other => panic!("{other:?}"),
    }
}

#[test]
fn twin_arrives_once_and_its_guest_keeps_the_uuid() {
    let (mut scene, uuid) = twins();
    let mut offer = move_web(&mut scene);
    let arrived = named(&scene.b, "web").uuid();
    assert!(arrived != uuid && arrived.in_guest() == uuid);
    assert_eq!(named(&scene.b, "db").uuid(), uuid);

    offer.key.epoch += 1;
    offer.target.name = Some(name("again"));
    let why = refusal(&mut scene.b, offer);
    assert!(why.contains("web has the same UUID"), "{why}");
}

#[test]
fn restored_source_recognizes_its_twin() {
    let (mut scene, _) = twins();
    let backup = scene.a.state.clone();
    move_web(&mut scene);
    scene.a.state = backup;
    scene.a.recover();
    scene.exchange();
    assert!(!scene.a.state.vms.contains_key(&scene.web));
}

#[test]
fn twin_needs_copied_disks_and_level_4_on_both_sides() {
    let (mut scene, _) = twins();
    let (_, mut offer) = scene.export();
    assert!(refusal(&mut scene.b, offer.clone()).contains("--map-volume shared="));
    offer.level = 3;
    assert!(refusal(&mut scene.b, offer.clone()).contains("upgrade finalize"));
    scene.b.state.level = 3;
    assert!(refusal(&mut scene.b, offer).contains("same UUID"));
}
