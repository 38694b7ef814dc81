//! Tests the refusals and single steps of a move. `tests/sim` tests whole moves under faults.

mod drains;
mod owners;
mod stale_records;
mod uuids;

use super::protocol::{self, own_identity};
use super::*;
use crate::ids::{MigrationId, NodeId, Token, VmId};
use crate::replicated::reply::Outcome;
use crate::replicated::state::{Boot, MigrationCause, MigrationOptions, NicSpec};
use crate::testing::{World, hash, name, spec};

const MAC: &str = "52:54:00:00:00:01";

/// Cluster `a`, which runs the VM `web`, and cluster `b`, which runs `db` on the volume that `a` shares.
struct Scene {
    a: World,
    b: World,
    web: VmId,
}

fn scene() -> Scene {
    let [mut a, mut b] = ["a", "b"].map(|id| {
        let mut world = World::new(2, 1_024);
        world.state.cluster.as_mut().unwrap().id = id.into();
        world
    });
    let allowance = Allowance {
        volumes: [name("shared")].into(),
        networks: ["br0".into()].into(),
        directories: ["/boot/guests".into()].into(),
        ..Allowance::default()
    };
    let (of_a, of_b) = (own_identity(&a.state), own_identity(&b.state));
    for (world, identity) in [(&mut a, of_b.unwrap()), (&mut b, of_a.unwrap())] {
        let (name, allowance) = (name(&identity.id), allowance.clone());
        world.done(
            RemoteCommand::Pair {
                name,
                identity,
                allowance,
            }
            .into(),
        );
    }
    let web = a.running("web", 64, NodeId(1));
    let mut db = spec(64);
    db.nics.push(nic("br0"));
    b.running_with("db", db, NodeId(1));
    // Give the two clusters' VMs different UUIDs, as random generation would.
    a.state.vms.get_mut(&web).unwrap().spec.uuid = Some(crate::VmUuid(7));
    a.state.vms.get_mut(&web).unwrap().disks[0].made = true;
    a.state
        .remotes
        .shares
        .insert(a.volume(), Share::Lent(["b".into()].into()));
    b.state
        .remotes
        .shares
        .insert(b.volume(), Share::Borrowed(VolumeOwner::default()));
    Scene { a, b, web }
}

fn nic(bridge: &str) -> NicSpec {
    NicSpec {
        bridge: bridge.into(),
        mac: MAC.into(),
        ..NicSpec::default()
    }
}

fn serve(world: &mut World, from: &str, request: &Request) -> Response {
    match protocol::effect(&world.state, from, request, &"1".repeat(64)) {
        Err(refusal) => return refusal,
        Ok(None) => {}
        Ok(Some(command)) => {
            if let Err(rejection) = world.ask(command).into_result() {
                return protocol::refusal(&world.state, &rejection);
            }
        }
    }
    protocol::answer(&world.state, from, request)
}

impl Scene {
    fn export(&mut self) -> (MigrationId, Offer) {
        let export = RemoteCommand::Export {
            vm: self.web,
            target: Target {
                cluster: "b".into(),
                ..Target::default()
            },
            options: MigrationOptions::default(),
            cause: MigrationCause::Asked,
        };
        let Outcome::Migration(id) = self.a.done(export.into()) else {
            panic!("no migration");
        };
        match protocol::requests(&self.a.state).pop().map(|it| it.request) {
            Some(Request::Offer(offer)) => (id, *offer),
            other => panic!("{other:?}"),
        }
    }

    /// Delivers the source's due requests and their responses.
    fn exchange(&mut self) {
        for outgoing in protocol::requests(&self.a.state) {
            let response = serve(&mut self.b, "a", &outgoing.request);
            let command = protocol::outcome(&self.a.state, &outgoing, Ok(response));
            self.a.done(command.unwrap());
        }
    }

    fn reserved(&self) -> Token {
        self.b
            .state
            .remotes
            .imports
            .values()
            .next()
            .unwrap()
            .reserved
    }
}

#[test]
fn an_arriving_vm_must_fit_the_quota_of_its_tag() {
    let mut scene = scene();
    let (_, mut offer) = scene.export();
    offer.spec.tags.insert(name("shop"));
    let request = Request::Offer(Box::new(offer));
    for (vcpus, arrivals) in [(0, 0), (1, 1)] {
        let quota = Some(crate::replicated::state::Quota {
            vcpus: Some(vcpus),
            ..Default::default()
        });
        let tag = name("shop");
        scene.b.done(crate::Command::SetQuota { tag, quota });
        let response = serve(&mut scene.b, "a", &request);
        let is_refused = matches!(&response, Response::Refused(why) if why.contains("tag shop"));
        assert_eq!(is_refused, arrivals == 0, "{response:?}");
        assert_eq!(scene.b.state.remotes.imports.len(), arrivals);
    }
}

#[test]
fn invalid_offer_is_refused_without_effect() {
    fn linux(kernel: &str) -> Boot {
        Boot::Linux {
            kernel: kernel.into(),
            initrd: None,
            cmdline: String::new(),
        }
    }
    type Change = fn(&mut Offer);
    let cases: [(Change, &str); 17] = [
        (
            |it| it.spec.boot = linux("/etc/shadow"),
            "host file /etc/shadow",
        ),
        (
            |it| it.spec.boot = linux("/boot/guests/../vmlinuz"),
            "host file",
        ),
        (|it| it.spec.boot = linux("/boot/guests-2/x"), "host file"),
        (|it| it.disks[0].path = "db.raw".into(), "already in use"),
        (
            |it| it.disks[0].path = "../db.raw".into(),
            "outside its volume",
        ),
        (|it| it.disks.push(it.disks[0].clone()), "one file twice"),
        (|it| it.name = name("db"), "--new-name"),
        (|it| it.spec.nics.push(nic("br0")), "already used by db"),
        (|it| it.spec.nics.push(nic("mgmt")), "--map-network mgmt="),
        (
            |it| {
                it.spec.nics.push(NicSpec {
                    vlan: Some(9),
                    ..nic("br0")
                })
            },
            "network br0:9",
        ),
        (
            |it| it.node.facts.cpu_vendor = "Other".into(),
            "between CPU vendors",
        ),
        (
            |it| it.node.facts.version = "99.0.0".into(),
            "older than the source's",
        ),
        (|it| it.level += 1, "format level"),
        (|it| it.spec.memory_mib = 4_096, "insufficient memory"),
        (
            |it| it.qemu_cpu = Some("host,migratable=off".into()),
            "invalid",
        ),
        (|it| it.last_token = Token(Token::LIMIT - 9), "use up"),
        (
            |it| it.volumes.values_mut().for_each(|it| it.shared_uuid = None),
            "--with-storage",
        ),
    ];
    let mut scene = scene();
    let (_, offer) = scene.export();
    let before = scene.b.state.clone();
    for (change, words) in cases {
        let mut offer = Box::new(offer.clone());
        change(&mut offer);
        match serve(&mut scene.b, "a", &Request::Offer(offer)) {
            Response::Refused(why) => assert!(why.contains(words), "{why}"),
            other => panic!("{words}: {other:?}"),
        }
    }
    let stranger = serve(&mut scene.b, "c", &Request::Offer(Box::new(offer)));
    assert!(matches!(stranger, Response::Refused(why) if why.contains("not paired")));
    assert_eq!(scene.b.state, before);
}

#[test]
fn an_arriving_vm_loses_its_witness_file() {
    let mut scene = scene();
    let (_, mut offer) = scene.export();
    offer.spec.witness = Some("/boot/guests/vmlinux".into());
    offer.pending = Some(offer.spec.clone());
    let answer = serve(&mut scene.b, "a", &Request::Offer(Box::new(offer)));
    assert!(matches!(answer, Response::Prepared(_)), "{answer:?}");
    let arrived = scene.b.state.vm_named(&name("web")).unwrap();
    assert!(arrived.specs().all(|spec| spec.witness.is_none()));
}

#[test]
fn first_decision_wins_and_replay_is_refused() {
    for commits_first in [true, false] {
        let mut scene = scene();
        let (id, offer) = scene.export();
        scene.exchange();
        let (key, token) = (offer.key, scene.reserved());
        assert!(token > offer.last_token && scene.a.state.token_last >= token);
        if !commits_first {
            scene.a.abort(id);
            assert!(scene.a.rekey(scene.web, false) > token);
        }
        let answer = serve(&mut scene.a, "b", &Request::Commit { key, token });
        assert_eq!(
            answer == Response::Decision(Decision::Committed(token)),
            commits_first
        );
        let reason = String::new();
        assert_eq!(
            serve(&mut scene.a, "b", &Request::Abort { key, reason }),
            answer
        );
        scene.exchange();
        let has_it = [&scene.a, &scene.b].map(|it| it.state.vm_named(&name("web")).is_some());
        assert_eq!(has_it, [!commits_first, commits_first]);
        let audited = scene.b.state.trust.audit.iter().filter(|it| {
            [&*it.actor, &*it.asked.method, &*it.object] == ["remote/a", "VmArrive", "vm/web"]
        });
        assert_eq!(audited.count(), usize::from(commits_first));
        assert!(
            scene.a.state.remotes.exports.is_empty() && scene.b.state.remotes.imports.is_empty()
        );
        assert!(scene.a.state.leftovers.is_empty() && scene.b.state.leftovers.is_empty());
        let replayed = serve(&mut scene.b, "a", &Request::Offer(Box::new(offer)));
        assert_eq!(
            replayed,
            Response::Refused("this move has already ended".into())
        );
    }
}

#[test]
fn prepared_import_only_reserves_memory() {
    let mut scene = scene();
    scene.export();
    let free_mib = |world: &World| protocol::own_load(&world.state).spare_memory_mib;
    let before = free_mib(&scene.b);
    scene.exchange();
    assert!(free_mib(&scene.b) + 64 <= before);
    let b = &mut scene.b;
    let vm = b.state.vm_named(&name("web")).unwrap().id;
    let mut supervisor = crate::migration::supervisor::Supervisor::default();
    for now_ms in [0, u64::MAX / 2] {
        assert_eq!(supervisor.aborts(&b.state, now_ms, now_ms), []);
    }
    b.lose(b.state.open_migration(vm).unwrap().to);
    b.refused(crate::Command::DeleteVm {
        vm,
        keep_disks: false,
    });
    assert!(b.state.remotes.import_of(vm).is_some() && b.state.vms.unowned().all(|it| it.id != vm));
}

#[test]
fn remotes_reach_their_documented_limit() {
    let Scene { mut a, b, .. } = scene();
    let pair = |number: usize| -> crate::Command {
        let id = format!("peer{number}");
        let command = RemoteCommand::Pair {
            name: name(&id),
            identity: ClusterIdentity {
                id,
                ..own_identity(&b.state).unwrap()
            },
            allowance: Allowance::default(),
        };
        command.into()
    };
    for number in a.state.remotes.peers.len()..256 {
        a.state.suppose(&pair(number)).unwrap();
    }
    let refused = a.refused(pair(256));
    assert!(matches!(
        refused,
        crate::Rejection::TooLarge { max: 256, .. }
    ));
}

#[test]
fn used_tokens_and_removed_keys_are_invalid() {
    let Scene { mut a, b, .. } = scene();
    let secret_hash = hash("secret");
    a.done(
        RemoteCommand::Invite {
            name: name("c"),
            secret_hash,
            expires_at_ms: u64::MAX,
            allowance: Allowance::default(),
        }
        .into(),
    );
    let identity = |id: &str| ClusterIdentity {
        id: id.into(),
        ..own_identity(&b.state).unwrap()
    };
    let accept = |secret_hash, id: &str| {
        let (name, identity) = (name("c"), identity(id));
        RemoteCommand::Accept {
            name,
            secret_hash,
            identity,
        }
        .into()
    };
    a.refused(accept(hash("guess"), "c"));
    a.refused(accept(secret_hash, "b"));
    a.done(accept(secret_hash, "c"));
    a.refused(accept(secret_hash, "d"));
    let mut identity = identity("c");
    let removed = identity.nodes.pop().unwrap().key.unwrap();
    a.done(RemoteCommand::Update { identity }.into());
    assert_eq!(a.state.remotes.peers[&name("c")].revoked_keys, [removed]);
}

#[test]
fn shared_volume_file_names_never_collide() {
    let Scene { a, b, .. } = scene();
    let names =
        |generated: &str| [&a, &b].map(|it| it.state.file_name(it.volume(), generated.into()));
    for generated in [
        "web-8-0.raw",
        "b0000000_web-8-0.m9.raw",
        "abcdefgh_b0000000_x.m9.raw",
    ] {
        let [of_a, of_b] = names(generated);
        assert!(
            of_b.starts_with("b0000000_") && !of_a.contains('_'),
            "{of_a} {of_b}"
        );
    }
}

#[test]
fn a_vm_arrives_on_a_node_that_reaches_the_volume_of_the_same_name() {
    let mut scene = scene();
    // This node has less free memory than the other.
    let local = scene.b.add_local_volume("local", NodeId(1));
    for peer in scene.b.state.remotes.peers.values_mut() {
        peer.allowance.volumes.insert(name("local"));
    }
    let (_, mut offer) = scene.export();
    offer.target.with_storage = true;
    for volume in offer.volumes.values_mut() {
        (volume.name, volume.shared_uuid) = (name("local"), None);
    }
    let response = serve(&mut scene.b, "a", &Request::Offer(Box::new(offer)));
    assert!(matches!(response, Response::Prepared(_)), "{response:?}");
    let web = scene.b.state.vm_named(&name("web")).unwrap();
    assert_eq!(web.disks[0].volume, local);
}

#[test]
fn volume_keeps_its_address_while_a_vm_arrives() {
    let mut scene = scene();
    let local = scene.b.add_local_volume("local", NodeId(2));
    for peer in scene.b.state.remotes.peers.values_mut() {
        peer.allowance.volumes.insert(name("local"));
    }
    let (_, mut offer) = scene.export();
    offer.target.volumes.insert(name("shared"), name("local"));
    let key = offer.key;
    let response = serve(&mut scene.b, "a", &Request::Offer(Box::new(offer)));
    assert!(matches!(response, Response::Prepared(_)), "{response:?}");
    let refused = scene.b.refused(scene.b.relocation(local));
    assert!(refused.to_string().contains("in use by web"), "{refused}");
    let decision = Decision::Aborted(String::new());
    serve(&mut scene.b, "a", &Request::Decided { key, decision });
    scene.b.done(scene.b.relocation(local));
}

#[test]
fn move_waits_for_a_fill_and_refuses_a_linked_disk() {
    use crate::operations::control::Controller;
    use crate::operations::{OperationCommand, Report};
    use crate::replicated::command::Command;
    use crate::replicated::state::Backing;

    let Scene { mut a, web, .. } = scene();
    let target = Target {
        cluster: "b".into(),
        ..Target::default()
    };
    let export = RemoteCommand::Export {
        vm: web,
        target,
        options: MigrationOptions::default(),
        cause: MigrationCause::Asked,
    };
    let back = |world: &mut World, linked| {
        world.state.vms.get_mut(&web).unwrap().disks[0].backing = Some(Box::new(Backing {
            image: name("base"),
            image_bytes: 1 << 20,
            digest: "0123456789abcdef".into(),
            linked,
        }));
        world.state.vms.reindex();
    };
    let control = |world: &mut World| {
        for _ in 0..3 {
            for command in Controller::default().look(&world.state, &Default::default(), 0, 0) {
                world.done(command);
            }
        }
    };
    back(&mut a, true);
    let refused = a.refused(export.clone().into());
    assert!(refused.to_string().contains("is linked"), "{refused}");

    back(&mut a, false);
    a.done(export.into());
    control(&mut a);
    assert!(protocol::requests(&a.state).is_empty());
    let fill = a.state.fill_of(web).expect("an open fill");
    let report = OperationCommand::Report {
        id: fill.id,
        attempt: fill.attempt,
        report: Report::Filled {
            disk: a.vm(web).disks[0].id,
            token: a.token(web),
        },
    };
    a.done(Command::Operation(Box::new(report)));
    control(&mut a);
    assert_eq!(protocol::requests(&a.state).len(), 1);
}

#[test]
fn move_does_not_wait_for_a_fill_that_will_not_continue() {
    use crate::replicated::command::{Command, PreparationStep, ReleaseReason};
    use crate::replicated::state::{Backing, Desired, FenceClass};

    let Scene { mut a, web: vm, .. } = scene();
    a.desire(vm, Desired::Stopped);
    a.done(Command::Release {
        vm,
        node: NodeId(1),
        expects: a.token(vm),
        reason: ReleaseReason::Stopped,
    });
    a.state.vms.get_mut(&vm).unwrap().disks[0].backing = Some(Box::new(Backing {
        image: name("base"),
        image_bytes: 1 << 20,
        digest: "0123456789abcdef".into(),
        linked: false,
    }));
    a.state.vms.reindex();
    let export = RemoteCommand::Export {
        vm,
        target: Target {
            cluster: "b".into(),
            ..Target::default()
        },
        options: MigrationOptions::default(),
        cause: MigrationCause::Asked,
    };
    a.done(export.clone().into());
    let mut unfenced = World {
        state: a.state.clone(),
        ..World::default()
    };
    unfenced.done(Command::CertifyVolume {
        volume: a.volume(),
        fence: FenceClass::None,
        settle_ms: 1_000,
    });
    assert!(unfenced.state.open_migration(vm).is_none());

    while let Some(node) = a.state.preparing_node(a.vm(vm)) {
        assert!(a.state.is_export_queued(vm));
        let step = PreparationStep::Abandon {
            node,
            expects: a.token(vm),
            failure: Some("the volume is full".into()),
        };
        a.done(Command::Prepare { vm, step });
    }
    assert!(a.state.open_migration(vm).is_none());
    let refused = a.refused(export.clone().into());
    assert!(refused.to_string().contains("is full"), "{refused}");

    let volume = a.volume();
    a.state.volumes.get_mut(&volume).unwrap().fence = FenceClass::None;
    let refused = a.refused(export.into());
    assert!(refused.to_string().contains("start the VM"), "{refused}");
}

#[test]
fn an_offer_omits_the_cordon_of_its_source() {
    let mut scene = scene();
    let node = scene.a.vm(scene.web).ownership.owner.unwrap();
    let cordon = crate::SchedulingCommand::Cordon { node };
    scene.a.done(crate::Command::Scheduling(cordon));
    assert!(!scene.export().1.node.cordoned);
}

#[test]
fn departure_says_what_becomes_of_each_rule() {
    use crate::replicated::state::{GeneralRule, Rule, RuleEffect};

    let Scene { mut a, web, .. } = scene();
    let [db, app] = [101, 102].map(VmId);
    a.state.level = 5;
    a.state.vms.get_mut(&web).unwrap().spec.tags = [name("shop")].into();
    for (vms, tags, expected) in [
        (vec![web, db], vec![], "rule apart will be removed, "),
        (vec![web, db, app], vec![], "add the VM again if it returns"),
        (vec![web], vec![name("shop")], "rule apart stays behind\n"),
    ] {
        let rule = Rule::from(GeneralRule {
            effect: RuleEffect::AntiAffinity,
            soft: false,
            vms: vms.into_iter().collect(),
            tags: tags.into_iter().collect(),
            nodes: Default::default(),
            labels: Default::default(),
        });
        a.state.rules.insert(name("apart"), rule);
        let warnings = a.state.departure_warnings(a.vm(web), &Default::default());
        let text = warnings.join("\n") + "\n";
        assert!(text.contains(expected), "{text}");
    }
}
