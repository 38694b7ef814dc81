//! Tests which commands the leader accepts from each kind of node.

pub(crate) mod commands;

use std::collections::{BTreeMap, BTreeSet};
use std::mem::{Discriminant, discriminant};

use self::commands::{every_command, image_of};
use super::*;
use crate::SUMMARY_BYTES_MAX;
use crate::access::{Bearer, Needs};
use crate::ids::{Incarnation, RequestId};
use crate::replicated::audit::AuditContext;
use crate::replicated::event::{Severity, Why};
use crate::replicated::settings::Settings;
use crate::replicated::state::{ImageChange, NodeRole, SnapshotChange};
use crate::replicated::trust::Role;
use crate::testing::{World, name, spec};

/// Two learners, each with a VM tagged with its ID and an incoming migration.
struct Scene {
    world: World,
    /// Each learner, its VM and its incoming migration.
    sides: [(NodeId, VmId, MigrationId); 2],
    witness: NodeId,
    removed: NodeId,
}

fn scene() -> Scene {
    let mut world = World::new(1, 4_096);
    let mut add = |label: &str, role| {
        let node = world.let_in(label, role);
        world.register(node, Incarnation(1), 4_096);
        node
    };
    let learners = [add("l1", NodeRole::Learner), add("l2", NodeRole::Learner)];
    let (witness, removed) = (add("w", NodeRole::Witness), add("gone", NodeRole::Learner));
    world.done(Command::RemoveNode { node: removed });
    let sides = learners.map(|node| {
        let mut tagged = |label: String, on: NodeId| {
            let mut spec = spec(64);
            spec.tags.insert(name(&format!("of-{node}")));
            let vm = world.create_with(&label, spec);
            world.start(vm, on);
            world.activate(vm);
            vm
        };
        let (vm, coming) = (
            tagged(format!("{node}-a"), node),
            tagged(format!("{node}-b"), NodeId(1)),
        );
        let (migration, _) = world.migrate(coming, node);
        let volume = world.state.volumes.keys().next().copied();
        world.done(Command::Image {
            name: image_of(node),
            change: ImageChange::Begin {
                volume: volume.expect("a volume"),
                size_bytes: 1 << 20,
                through: node,
                kind: Default::default(),
            },
        });
        (node, vm, migration)
    });
    Scene {
        world,
        sides,
        witness,
        removed,
    }
}

/// The condition under which a learner may propose a command.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Rule {
    Own,
    /// The learner's own command, or a token with this role, which may be limited to the VM's tag.
    OwnOrMachine(Role),
    Machine(Role),
    Cluster(Role),
    Never,
}

/// Restates the rules independently of the production code.
fn rule(command: &Command) -> Rule {
    match command {
        // The VMs of the scene run, so no node prepares their disks.
        Command::Prepare { step, .. } => match step.node() {
            Some(_) => Rule::Never,
            None => Rule::Machine(Role::Operator),
        },
        Command::RegisterNode { .. }
        | Command::Absent { .. }
        | Command::Returned { .. }
        | Command::DisksMade { .. }
        | Command::DisksGrown { .. }
        | Command::Hotplug { .. }
        | Command::SwitchDisks { .. }
        | Command::Activated { .. }
        | Command::Rebooted { .. }
        | Command::Release { .. }
        | Command::Rekey { .. }
        | Command::RenewMigrationToken { .. }
        | Command::Cutover { .. }
        | Command::EndPostCopy { .. }
        | Command::LeaveCopies { .. }
        | Command::ReportMigration { .. }
        | Command::FileGone { .. }
        | Command::VolumeMeasured { .. }
        | Command::ReportActivity { .. }
        | Command::Note { .. } => Rule::Own,
        // The listed command is a user's; reports are tested with the operations.
        Command::Scheduling(command) => match command {
            SchedulingCommand::MissingBridges { .. } | SchedulingCommand::SetAddresses { .. } | SchedulingCommand::HostShutdown { .. } => {
                Rule::Own
            }
            SchedulingCommand::StartDrains { .. }
            | SchedulingCommand::Cordon { .. }
            | SchedulingCommand::ResumeCluster { .. }
            | SchedulingCommand::Silence { .. }
            | SchedulingCommand::SetLabels { .. }
            | SchedulingCommand::Arm { .. } => Rule::Cluster(Role::Operator),
            SchedulingCommand::Disarm { .. } | SchedulingCommand::ShutDownCluster | SchedulingCommand::Admit { .. } => {
                Rule::Cluster(Role::Admin)
            }
            SchedulingCommand::Restart { .. }
            | SchedulingCommand::ReleaseQuarantine { .. }
            | SchedulingCommand::NodeIsolated { .. }
            | SchedulingCommand::UpdateIsolation { .. }
            // A voter reaches the listed VM's disks, so no learner may revoke its lease.
            | SchedulingCommand::LeaseRevoked { .. }
            | SchedulingCommand::UpdateAlert { .. }
            | SchedulingCommand::StopForShutdown { .. }
            | SchedulingCommand::CloseFailover { .. } => Rule::Never,
        },
        Command::Remote(command) => match **command {
            RemoteCommand::Complete { .. } => Rule::Own,
            RemoteCommand::Export { .. } => Rule::Cluster(Role::Operator),
            RemoteCommand::Resolve { .. }
            | RemoteCommand::ForgetVm { .. }
            | RemoteCommand::AcquireVm { .. } => Rule::Cluster(Role::Admin),
            _ => Rule::Never,
        },
        Command::Replica(command) => match **command {
            ReplicaCommand::Switch { .. } => Rule::Cluster(Role::Operator),
            ReplicaCommand::Delete { .. } | ReplicaCommand::FailOver { .. } => {
                Rule::Cluster(Role::Admin)
            }
            // The scene's VMs have no replica, so no node reports on one.
            _ => Rule::Never,
        },
        Command::Trash(command) => match command {
            TrashCommand::PurgeVm { .. } => Rule::Machine(Role::Operator),
            TrashCommand::RestoreVm { .. }
            | TrashCommand::RestoreFile { .. }
            | TrashCommand::Empty { .. } => Rule::Cluster(Role::Admin),
            TrashCommand::Reclaim { .. } => Rule::Own,
            TrashCommand::Age { .. } => Rule::Never,
        },
        Command::Lun { .. } | Command::SignedIn { .. } => Rule::Own,
        Command::Operation(_) => Rule::Machine(Role::Operator),
        Command::AbortMigration { .. } => Rule::OwnOrMachine(Role::Operator),
        Command::Snapshot { change, .. } => match change {
            SnapshotChange::Made { .. }
            | SnapshotChange::Kept { .. }
            | SnapshotChange::Resumed { .. }
            | SnapshotChange::Merge(_)
            | SnapshotChange::Refused { .. }
            | SnapshotChange::Reverted { .. } => Rule::Own,
            SnapshotChange::Take { .. }
            | SnapshotChange::Delete { .. }
            | SnapshotChange::TakeTemporary { .. }
            | SnapshotChange::TakeWithMemory { .. }
            | SnapshotChange::Resume { .. }
            | SnapshotChange::Revert { .. }
            | SnapshotChange::Describe { .. }
            | SnapshotChange::Stay => Rule::Machine(Role::Operator),
        },
        Command::Image { change, .. } => match change {
            ImageChange::Whole { .. } | ImageChange::Leave { .. } => Rule::Own,
            ImageChange::Begin { .. } | ImageChange::Delete | ImageChange::Retire => {
                Rule::Cluster(Role::Operator)
            }
        },
        Command::Conditional(command) => rule(&command.unconditional()),
        Command::CreateVm { .. }
        | Command::ChangeVm { .. }
        | Command::DefineVm { .. }
        | Command::Wish { .. }
        | Command::GrowDisk { .. }
        | Command::ExportDisks { .. }
        | Command::EndExport { .. }
        | Command::DeleteVm { .. }
        | Command::LimitMigration { .. }
        | Command::StopVm { .. }
        | Command::SetDesired { .. } => Rule::Machine(Role::Operator),
        Command::QueueMigration { cause, .. } => match cause {
            MigrationCause::Asked => Rule::Machine(Role::Operator),
            MigrationCause::Drain(_)
            | MigrationCause::Balance
            | MigrationCause::Failback(_)
            | MigrationCause::MakeRoom(_)
            | MigrationCause::Repair => Rule::Cluster(Role::Operator),
        },
        Command::StartDrain { .. }
        | Command::HostOff { .. }
        | Command::CertifyVolume { .. }
        | Command::Uncordon { .. }
        | Command::SetRule { .. } => Rule::Cluster(Role::Operator),
        Command::InitCluster { .. }
        | Command::RemoveNode { .. }
        | Command::RenameNode { .. }
        | Command::AddVolume { .. }
        | Command::RelocateVolume { .. }
        | Command::Volume { .. }
        | Command::SetAccount { .. }
        | Command::RemoveVolume { .. }
        | Command::LeaveFile { .. }
        | Command::SetSettings { .. }
        | Command::SetNetwork { .. }
        | Command::SetMail { .. }
        | Command::SetQuota { .. }
        | Command::SetTeam { .. }
        | Command::CreateJoinToken { .. }
        | Command::RevokeJoinToken { .. }
        | Command::CreateAccessToken { .. }
        | Command::RevokeAccessToken { .. }
        | Command::SignIn(_)
        | Command::RotateAuthority { .. }
        | Command::RaiseLevel { .. }
        | Command::RetireRoot { .. }
        | Command::TrustCluster { .. }
        | Command::DistrustCluster { .. } => Rule::Cluster(Role::Admin),
        Command::JoinNode { .. }
        | Command::GiveUp { .. }
        | Command::Redirect { .. }
        | Command::SetAlert { .. }
        | Command::Recover { .. }
        | Command::Voters { .. }
        | Command::NodeLost { .. }
        | Command::LongerLeasesEnded { .. }
        | Command::DrainTrouble { .. }
        | Command::EndDrain { .. }
        | Command::StayAway { .. }
        | Command::EndFailback { .. }
        | Command::StartVm { .. }
        | Command::StartMigration { .. }
        | Command::FoundTrust { .. } => Rule::Never,
    }
}

fn bearer(role: Role, tags: &[&str]) -> CallerIdentity {
    CallerIdentity::Bearer(Bearer {
        token: "t".into(),
        user: name("ann"),
        role,
        tags: tags.iter().map(|tag| name(tag)).collect(),
    })
}

impl Scene {
    fn hands(
        &self,
        from: NodeId,
        actor: &str,
        credential: Option<&CallerIdentity>,
        command: &Command,
    ) -> Result<(), ProposalDenied> {
        let envelope = Envelope {
            actor: actor.into(),
            asked: credential.map(|_| AuditContext::default()),
            request: RequestId(match credential {
                Some(_) => "api/1".into(),
                None => format!("{from}/1"),
            }),
            ..self.world.envelope(command.clone())
        };
        self.world.state.may_propose(from, credential, &envelope)
    }

    /// Commands about one of the two learners.
    fn about(&self, side: usize) -> Vec<Command> {
        let (node, vm, migration) = self.sides[side];
        every_command(node, vm, migration)
    }
}

#[test]
fn the_list_of_commands_is_complete() {
    let kinds: BTreeMap<String, Discriminant<Command>> =
        every_command(NodeId(1), VmId(1), MigrationId(1))
            .iter()
            .map(|command| {
                let json = serde_json::to_value(command).expect("a command");
                let kind = json
                    .as_object()
                    .and_then(|fields| fields.keys().next().cloned());
                (kind.expect("a kind"), discriminant(command))
            })
            .collect();
    // The error for an unknown variant lists all known variants.
    let error = crate::json::decode::<Command>(br#"{"no-such-command":{}}"#)
        .expect_err("no such command")
        .to_string();
    let known: BTreeSet<&str> = error.split('`').skip(3).step_by(2).collect();
    let listed: BTreeSet<&str> = kinds.keys().map(String::as_str).collect();
    assert_eq!(known, listed);
    assert!(listed.len() > 35, "{}", listed.len());
}

#[test]
fn learner_proposes_only_its_own_changes() {
    let scene = scene();
    let me = scene.sides[0].0;
    for command in scene.about(0) {
        let own = matches!(rule(&command), Rule::Own | Rule::OwnOrMachine(_));
        let taken = scene.hands(me, "node/l1", None, &command);
        assert_eq!(taken.is_ok(), own, "{command:?}: {taken:?}");
        // The learner may neither name another actor nor add an audit context.
        for actor in ["node/l2", "l1", "ann", "controller/failover", ""] {
            assert!(
                scene.hands(me, actor, None, &command).is_err(),
                "{command:?}"
            );
        }
        let request = Envelope {
            actor: "node/l1".into(),
            asked: Some(AuditContext::default()),
            ..scene.world.envelope(command.clone())
        };
        assert!(scene.world.state.may_propose(me, None, &request).is_err());
    }
    for command in scene.about(1) {
        // Any node may add a note under its own name, or report on a volume that it reaches.
        let own = matches!(
            command,
            Command::Note { .. }
                | Command::FileGone { .. }
                | Command::VolumeMeasured { .. }
                | Command::Trash(TrashCommand::Reclaim { .. })
        );
        let taken = scene.hands(me, "node/l1", None, &command);
        assert_eq!(taken.is_ok(), own, "{command:?}");
    }
}

#[test]
fn source_may_only_end_its_migration() {
    let mut scene = scene();
    let (me, vm, _) = scene.sides[0];
    let (migration, _) = scene.world.migrate(vm, NodeId(1));
    for command in every_command(me, vm, migration) {
        let of_migration = command.object(&scene.world.state).starts_with("migration/");
        if of_migration {
            let taken = scene.hands(me, "node/l1", None, &command).is_ok();
            assert_eq!(
                taken,
                matches!(command, Command::AbortMigration { .. }),
                "{command:?}"
            );
        }
    }
    // The source cannot know that all memory has arrived, but it can report the rest as lost.
    let lost = Command::EndPostCopy {
        migration,
        lost: Some("its monitor is gone".into()),
    };
    assert!(scene.hands(me, "node/l1", None, &lost).is_ok());
}

#[test]
fn lost_learner_cannot_change_former_vms() {
    let mut scene = scene();
    let (me, vm, migration) = scene.sides[0];
    scene.world.lose(me);
    for command in every_command(me, vm, migration) {
        let of_machine = command.object(&scene.world.state).starts_with("vm/");
        let taken = scene.hands(me, "node/l1", None, &command);
        assert!(!of_machine || taken.is_err(), "{command:?}");
    }
}

#[test]
fn voters_propose_anything_but_node_loss() {
    let scene = scene();
    let admin = bearer(Role::Admin, &[]);
    let unknown = NodeId(scene.world.state.applied.0 + 7);
    for command in scene.about(0) {
        for voter in [NodeId(1), scene.witness] {
            // A forwarded loss comes from a former leader, and the current one may have renewed that lease since.
            let of_a_leader = matches!(command, Command::NodeLost { .. });
            let handed = scene.hands(voter, "anybody", None, &command);
            assert_eq!(handed.is_err(), of_a_leader, "{command:?}: {handed:?}");
        }
        for stranger in [scene.removed, unknown] {
            assert_eq!(
                scene.hands(stranger, "ann", Some(&admin), &command),
                Err(ProposalDenied::NotAMember { node: stranger }),
                "{command:?}"
            );
        }
    }
}

#[test]
fn learner_has_the_rights_of_a_users_token() {
    let scene = scene();
    let me = scene.sides[0].0;
    // Each learner's VMs have a different tag.
    let (own_tag, other_tag) = (format!("of-{me}"), format!("of-{}", scene.sides[1].0));
    for command in scene.about(0) {
        for role in [Role::Viewer, Role::Operator, Role::Admin] {
            let hands = |who: &CallerIdentity| scene.hands(me, "ann", Some(who), &command).is_ok();
            let (whole, narrowed) = match rule(&command) {
                Rule::Own | Rule::Never => (false, false),
                Rule::OwnOrMachine(least) | Rule::Machine(least) => (role >= least, role >= least),
                Rule::Cluster(least) => (role >= least, false),
            };
            assert_eq!(hands(&bearer(role, &[])), whole, "{role:?} {command:?}");
            assert_eq!(
                hands(&bearer(role, &[&own_tag])),
                narrowed,
                "{role:?} {command:?}"
            );
            assert!(!hands(&bearer(role, &[&other_tag])), "{role:?} {command:?}");
        }
        // Only an access token counts as a credential.
        for who in [
            CallerIdentity::Local { uid: 0 },
            CallerIdentity::Node(NodeId(1)),
            CallerIdentity::Foreign(name("b")),
            CallerIdentity::Nobody,
        ] {
            assert!(scene.hands(me, "ann", Some(&who), &command).is_err());
        }
    }
}

#[test]
fn denial_explains_the_requirement() {
    let scene = scene();
    let (me, vm, _) = scene.sides[0];
    let command = Command::DeleteVm {
        vm,
        keep_disks: false,
    };
    let denial = |actor: &str, who: Option<&CallerIdentity>| {
        scene.hands(me, actor, who, &command).expect_err("refused")
    };
    let text = denial("node/l1", None).to_string();
    assert!(
        text.starts_with("l1 is a learner and may not change vm/"),
        "{text}"
    );
    assert!(matches!(
        denial("ann", Some(&bearer(Role::Viewer, &[]))),
        ProposalDenied::Denied(Denied {
            needs: Needs::Role(Role::Operator),
            ..
        })
    ));
    let other = denial("bob", Some(&bearer(Role::Operator, &[])));
    assert_eq!(
        other,
        ProposalDenied::OtherActor {
            node: name("l1"),
            user: name("ann"),
            actor: "bob".into(),
        }
    );
    let settings = Command::SetSettings {
        settings: Settings::default(),
    };
    let text = scene
        .hands(me, "node/l1", None, &settings)
        .expect_err("refused")
        .to_string();
    assert!(text.contains("may not change the cluster"), "{text}");
}

#[test]
fn removed_node_differs_from_unknown_node() {
    let scene = scene();
    let state = &scene.world.state;
    let member = |may_lead| MemberStatus::Member { may_lead };
    assert_eq!(state.peer_standing(NodeId(1)), member(true));
    assert_eq!(state.peer_standing(scene.witness), member(true));
    assert_eq!(state.peer_standing(scene.sides[0].0), member(false));
    assert_eq!(state.peer_standing(scene.removed), MemberStatus::Removed);
    assert_eq!(
        state.peer_standing(NodeId(state.applied.0)),
        MemberStatus::Removed
    );
    let ahead = NodeId(state.applied.0 + 1);
    assert_eq!(state.peer_standing(ahead), MemberStatus::NotYetKnown);
}

#[test]
fn user_change_needs_audit_context() {
    let scene = scene();
    let (me, vm, _) = scene.sides[0];
    let admin = bearer(Role::Admin, &[]);
    let mut envelope = Envelope {
        actor: "ann".into(),
        ..scene.world.envelope(Command::DeleteVm {
            vm,
            keep_disks: false,
        })
    };
    let propose = |envelope: &Envelope| scene.world.state.may_propose(me, Some(&admin), envelope);
    assert_eq!(
        propose(&envelope),
        Err(ProposalDenied::Unrecorded {
            node: name("l1"),
            user: name("ann"),
        })
    );
    envelope.asked = Some(AuditContext::default());
    // The request ID must also have the API's prefix.
    assert!(matches!(
        propose(&envelope),
        Err(ProposalDenied::OtherRequest { .. })
    ));
    envelope.request = RequestId("api/1".into());
    assert_eq!(propose(&envelope), Ok(()));
}

#[test]
fn a_learners_own_entries_are_small() {
    let scene = scene();
    let me = scene.sides[0].0;
    let note = |detail: usize, request: usize| {
        let envelope = scene.world.envelope(Command::Note {
            objects: Vec::new(),
            severity: Severity::Info,
            kind: "k".into(),
            detail: "x".repeat(detail),
            why: Why::default(),
        });
        let envelope = Envelope {
            actor: "node/l1".into(),
            request: RequestId(format!(
                "{me}/{:0>1$}",
                "",
                request.saturating_sub(format!("{me}/").len())
            )),
            ..envelope
        };
        scene.world.state.may_propose(me, None, &envelope)
    };
    assert_eq!(note(SUMMARY_BYTES_MAX, OWN_REQUEST_BYTES_MAX), Ok(()));
    let too_large = Err(ProposalDenied::TooLarge { node: name("l1") });
    assert_eq!(note(OWN_ENTRY_BYTES_MAX, 1), too_large);
    assert_eq!(note(1, OWN_REQUEST_BYTES_MAX + 1), too_large);
}

#[test]
fn learner_merges_stopped_vm_as_last_resort() {
    let mut scene = scene();
    let (me, vm, _) = scene.sides[0];
    let mut ownership = scene.world.vm(vm).ownership.clone();
    ownership.owner = None;
    scene.world.state.vms.give(vm, ownership);
    let change = SnapshotChange::Merge(crate::replicated::state::MergeChange::Copied {
        snapshot: crate::ids::SnapshotId(1),
        remaining: vec![0],
    });
    let command = Command::Snapshot { vm, change };
    assert!(scene.hands(me, "node/l1", None, &command).is_err());
    for volume in scene.world.state.volumes.values_mut() {
        volume.nodes = BTreeSet::from([me]);
    }
    assert!(scene.hands(me, "node/l1", None, &command).is_ok());
}
