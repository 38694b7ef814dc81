//! Provides an example of every command, for exhaustive tests.

use std::collections::BTreeSet;

use crate::ids::{Incarnation, MigrationId, Name, NodeId, SnapshotId, Token, VmId, VolumeId};
use crate::remote::RemoteCommand;
use crate::replicated::command::replicas::{ReplicaCommand, ReplicaStep};
use crate::replicated::command::{
    Command, ReleaseReason, SchedulingCommand, SignInCommand, TrashCommand,
};
use crate::replicated::event::{AlertKind, Severity, Why};
use crate::replicated::settings::Settings;
use crate::replicated::state::{
    Desired, FenceClass, ImageChange, MigrationCause, MigrationOptions, NodeRole, SnapshotChange,
    SnapshotKind, VmChange,
};
use crate::replicated::trust::{Authority, Issuing, Role, Root, TrustedCluster};
use crate::testing::{facts, hash, join, join_token, name, spec};

/// Returns the name of the image that a node imports.
pub(crate) fn image_of(node: NodeId) -> Name {
    name(&format!("image-{}", node.0))
}

/// Returns every command, for the given node, VM and migration.
pub(crate) fn every_command(node: NodeId, vm: VmId, migration: MigrationId) -> Vec<Command> {
    let host_step = |step| Command::Scheduling(SchedulingCommand::HostShutdown { node, step });
    let authority = Authority {
        roots: vec![Root {
            certificate_pem: String::new(),
            fingerprint: hash("root"),
            ends_at_ms: 1,
            sealed_key: String::new(),
        }],
        issuing: Issuing {
            generation: 1,
            key: hash("issuing"),
            ends_at_ms: 1,
            made_by: node,
        },
    };
    let (incarnation, token, snapshot) = (Incarnation(1), Token(1), SnapshotId(1));
    let text = String::new;
    let image = |change| Command::Image {
        name: image_of(node),
        change,
    };
    let id = || "id".to_owned();
    let why = Why::default;
    let desired = |desired| Command::SetDesired {
        vm,
        desired,
        forced: false,
        on: None,
    };
    let queue = |cause| Command::QueueMigration {
        vm,
        to: node,
        options: MigrationOptions::default(),
        cause,
        why: why(),
    };
    let mut tagged = spec(64);
    tagged.tags.insert(name(&format!("of-{node}")));
    let node_facts = crate::NodeFacts {
        cpu_features: crate::replicated::cpu::CpuFeatures::read(|word| word.leaf.0),
        migration_transport: Some(crate::Transport::Tcp),
        link_mbit_s: 25_000,
        ..facts(64)
    };
    let packed = MigrationOptions {
        transport: Some(crate::Transport::Compression),
        ..MigrationOptions::default()
    };
    vec![
        Command::InitCluster {
            id: id(),
            name: name("c"),
            broker_uid: 1,
            node_name: name("n1"),
            address: text(),
            level: crate::LEVELS.newest,
        },
        join("l9"),
        Command::RemoveNode { node },
        Command::RenameNode {
            node,
            name: name("renamed"),
            frees_old_names: false,
        },
        Command::Voters {
            voters: BTreeSet::from([node]),
        },
        Command::RegisterNode {
            node,
            incarnation,
            replaces: incarnation,
            address: text(),
            facts: facts(64),
        },
        Command::RegisterNode {
            node,
            incarnation,
            replaces: incarnation,
            address: text(),
            facts: node_facts,
        },
        Command::Absent {
            node,
            incarnation,
            duration_ms: 1,
        },
        Command::Returned {
            node,
            incarnation,
            absence: crate::ids::LogIndex(1),
        },
        Command::NodeLost {
            node,
            incarnation,
            why: why(),
        },
        Command::StartDrain {
            node,
            reason: text(),
            with_storage: false,
        },
        Command::DrainTrouble {
            node,
            vm,
            reason: text(),
            stuck: true,
        },
        Command::EndDrain { node },
        Command::Uncordon {
            node,
            failback: true,
        },
        Command::StayAway {
            node,
            vm,
            reason: text(),
        },
        Command::EndFailback { node },
        Command::AddVolume {
            name: name("v"),
            url: text(),
            uuid: text(),
            fence: FenceClass::None,
            settle_ms: 1,
            size_bytes: 1,
            nodes: BTreeSet::new(),
            tls_ca: None,
        },
        Command::RemoveVolume {
            volume: VolumeId(1),
        },
        Command::DefineVm {
            vm,
            expects: crate::ids::LogIndex(0),
            name: name("anew"),
            spec: tagged.clone(),
            disks: Vec::new(),
        },
        Command::StopVm { vm, timeout_s: 600 },
        Command::Wish {
            vm,
            wish: crate::replicated::state::PowerAction::Reset,
        },
        Command::from(crate::replicated::command::ConditionalCommand::DeleteVm {
            vm,
            expects: crate::ids::LogIndex(1),
            keep_disks: false,
            purge: false,
        }),
        Command::SetMail { mail: None },
        Command::SetTeam {
            tag: name("shop"),
            team: Some(Default::default()),
        },
        Command::SetQuota {
            tag: name("shop"),
            quota: Some(crate::replicated::state::Quota {
                vcpus: Some(8),
                ..Default::default()
            }),
        },
        Command::SetNetwork {
            name: name("lan"),
            network: Some(crate::testing::network(Some(7))),
        },
        Command::CreateVm {
            name: name("new"),
            spec: tagged,
            disks: Vec::new(),
            desired: Desired::Stopped,
        },
        Command::ChangeVm {
            vm,
            change: VmChange {
                priority: Some(7),
                ..VmChange::default()
            },
        },
        Command::ChangeVm {
            vm,
            change: VmChange {
                accept_disks: true,
                hot_guest: Some(crate::HotGuest::Leave),
                migration_transport: Some(crate::Transport::Multichannel),
                cpu_model: Some(crate::replicated::cpu::CpuModel::Host),
                ..VmChange::default()
            },
        },
        Command::DeleteVm {
            vm,
            keep_disks: false,
        },
        // The volume of a new `World`.
        Command::LeaveFile {
            volume: VolumeId(3),
            path: "f.raw".into(),
            size_bytes: 1,
            token,
            keep: true,
        },
        Command::VolumeMeasured {
            volume: VolumeId(3),
            larger: [("f.raw".to_owned(), 1 << 20)].into(),
            comparison: None,
        },
        Command::EndExport {
            vm,
            export: crate::ids::LogIndex(1),
        },
        Command::FileGone {
            volume: VolumeId(3),
            path: "f.raw".into(),
            token,
        },
        desired(Desired::Running),
        desired(Desired::Stopped),
        Command::StartVm {
            vm,
            node,
            expects: token,
            why: why(),
        },
        Command::DisksMade { vm, token },
        Command::Activated { vm, node, token },
        Command::Rebooted {
            vm,
            node,
            token,
            reboots: 1,
        },
        Command::Release {
            vm,
            node,
            expects: token,
            reason: ReleaseReason::Stopped,
        },
        Command::Rekey {
            vm,
            node,
            expects: token,
            above: None,
            settle: true,
            reason: text(),
        },
        Command::Snapshot {
            vm,
            change: SnapshotChange::Take {
                name: name("s"),
                keeps: SnapshotKind::Contents,
            },
        },
        Command::Snapshot {
            vm,
            change: SnapshotChange::Delete { snapshot },
        },
        Command::Snapshot {
            vm,
            change: SnapshotChange::Revert { snapshot },
        },
        Command::Snapshot {
            vm,
            change: SnapshotChange::Stay,
        },
        Command::Snapshot {
            vm,
            change: SnapshotChange::Made {
                token,
                until: crate::ids::LogIndex(1),
            },
        },
        Command::Snapshot {
            vm,
            change: SnapshotChange::Kept {
                token,
                snapshots: vec![snapshot],
                saved: None,
                quiesce: None,
            },
        },
        Command::Snapshot {
            vm,
            change: SnapshotChange::Reverted { token },
        },
        Command::Snapshot {
            vm,
            change: SnapshotChange::TakeWithMemory { name: name("m") },
        },
        Command::Snapshot {
            vm,
            change: SnapshotChange::TakeTemporary { name: name("t") },
        },
        Command::Snapshot {
            vm,
            change: SnapshotChange::Resume { snapshot },
        },
        Command::Snapshot {
            vm,
            change: SnapshotChange::Resumed { token },
        },
        Command::Snapshot {
            vm,
            change: SnapshotChange::Refused {
                token,
                snapshot,
                why: "too large".into(),
            },
        },
        Command::Prepare {
            vm,
            step: crate::PreparationStep::Request,
        },
        Command::Prepare {
            vm,
            step: crate::PreparationStep::Begin {
                node,
                expects: token,
                above: None,
            },
        },
        Command::GrowDisk {
            vm,
            disk: 0,
            size_bytes: 1 << 30,
        },
        Command::ExportDisks {
            vm,
            on: Some(node),
            ends: false,
        },
        Command::Hotplug {
            vm,
            token,
            step: crate::replicated::state::HotplugStep::Attached,
        },
        Command::SwitchDisks {
            migration,
            expects: token,
        },
        Command::DisksGrown {
            vm,
            token,
            sizes: vec![1 << 30],
            told: false,
        },
        image(ImageChange::Begin {
            volume: VolumeId(1),
            size_bytes: 1 << 20,
            through: node,
            kind: Default::default(),
        }),
        image(ImageChange::Whole {
            token,
            content: hash("content"),
        }),
        image(ImageChange::Leave { token, keep: true }),
        image(ImageChange::Delete),
        image(ImageChange::Retire),
        Command::Volume {
            volume: VolumeId(1),
            change: crate::replicated::command::VolumeChange::SetNodes {
                nodes: Default::default(),
            },
        },
        Command::Lun {
            volume: VolumeId(3),
            node,
            key: crate::storage::lun::HostKey(1),
            step: crate::storage::lun::LunStep::Keep,
        },
        Command::SetAccount {
            volume: VolumeId(1),
            account: crate::testing::account("00"),
        },
        Command::SignedIn {
            volume: VolumeId(3),
            node,
            key: "00".into(),
            refusal: None,
        },
        Command::Trash(TrashCommand::PurgeVm { vm }),
        Command::Trash(TrashCommand::RestoreVm {
            deletion: crate::ids::LogIndex(1),
            name: name("restored"),
        }),
        Command::Trash(TrashCommand::RestoreFile {
            volume: VolumeId(1),
            path: "old.raw".into(),
        }),
        Command::Trash(TrashCommand::Empty {
            volume: VolumeId(1),
            through: crate::ids::LogIndex(1),
            path: None,
        }),
        Command::Trash(TrashCommand::Reclaim {
            volume: VolumeId(3),
            through: crate::ids::LogIndex(1),
        }),
        Command::Trash(TrashCommand::Age {
            since: crate::ids::LogIndex(1),
            elapsed_s: 1,
        }),
        Command::RelocateVolume {
            volume: VolumeId(1),
            url: "nfs://10.0.0.2/baton".into(),
            tls_ca: None,
            fence: FenceClass::GidToken,
            settle_ms: 1_000,
        },
        Command::CertifyVolume {
            volume: VolumeId(1),
            fence: FenceClass::None,
            settle_ms: 1_000,
        },
        Command::HostOff {
            node,
            incarnation,
            says: text(),
        },
        queue(MigrationCause::Asked),
        Command::QueueMigration {
            vm,
            to: node,
            options: packed,
            cause: MigrationCause::Asked,
            why: why(),
        },
        queue(MigrationCause::Drain(node)),
        queue(MigrationCause::Balance),
        queue(MigrationCause::Failback(node)),
        Command::StartMigration {
            migration,
            expects: token,
            ticket: text(),
        },
        Command::RenewMigrationToken {
            migration,
            burnt: token,
        },
        Command::Cutover {
            migration,
            expects: token,
            claimed: token,
            post_copy: true,
        },
        Command::EndPostCopy {
            migration,
            lost: None,
        },
        Command::LeaveCopies { migration },
        Command::AbortMigration {
            migration,
            reason: text(),
        },
        Command::LimitMigration {
            migration,
            bandwidth_max_bytes_s: 1,
        },
        Command::ReportMigration {
            migration,
            summary: crate::MigrationSummary::default(),
        },
        Command::SetSettings {
            settings: Settings::default(),
        },
        Command::LongerLeasesEnded {
            since: crate::ids::LogIndex(1),
        },
        Command::SetRule {
            name: name("r"),
            rule: None,
        },
        Command::FoundTrust {
            authority: authority.clone(),
            first_node_key: hash("key"),
        },
        join_token("l9", NodeRole::Voter),
        Command::RevokeJoinToken { id: id() },
        Command::CreateAccessToken {
            id: id(),
            user: name("eve"),
            role: Role::Admin,
            tags: BTreeSet::new(),
            secret_hash: hash("secret"),
            expires_at_ms: u64::MAX,
        },
        Command::RevokeAccessToken { id: id() },
        SignInCommand::RemoveUser { name: id() }.into(),
        SignInCommand::CloseSessions { ids: vec![id()] }.into(),
        SignInCommand::SetDirectory(None).into(),
        Command::RotateAuthority {
            expects: 1,
            roots: authority.roots,
            issuing: authority.issuing,
        },
        Command::RetireRoot {
            fingerprint: hash("root"),
        },
        Command::TrustCluster {
            name: name("b"),
            cluster: TrustedCluster {
                root_pem: text(),
                fingerprint: hash("b"),
            },
        },
        Command::DistrustCluster { name: name("b") },
        Command::GiveUp {
            vm,
            expects: token,
            why: why(),
        },
        Command::Redirect {
            volume: VolumeId(1),
            node,
            through: None,
            ticket: String::new(),
            why: why(),
        },
        Command::SetAlert {
            kind: AlertKind::RootEnds,
            says: None,
        },
        Command::Operation(Box::new(
            crate::replicated::command::operations::OperationCommand::Start {
                task: Box::new(crate::replicated::state::operations::Task::Backup {
                    vm,
                    to: None,
                    full: false,
                }),
                client_key: None,
                resume: false,
            },
        )),
        Command::Scheduling(SchedulingCommand::StartDrains {
            nodes: BTreeSet::from([node]),
            reason: text(),
            with_storage: false,
            deadline: None,
        }),
        Command::Scheduling(SchedulingCommand::Cordon { node }),
        Command::Scheduling(SchedulingCommand::ShutDownCluster),
        Command::Scheduling(SchedulingCommand::StopForShutdown { vms: [vm].into() }),
        Command::Scheduling(SchedulingCommand::ResumeCluster { since: None }),
        Command::Scheduling(SchedulingCommand::Silence {
            kind: String::new(),
            duration_s: 1,
        }),
        Command::Scheduling(SchedulingCommand::SetLabels {
            node,
            set: [("rack".into(), "a".into())].into(),
            remove: BTreeSet::new(),
        }),
        Command::Scheduling(SchedulingCommand::MissingBridges {
            node,
            bridges: BTreeSet::new(),
        }),
        Command::Scheduling(SchedulingCommand::SetAddresses {
            node,
            addresses: Vec::new(),
        }),
        Command::Scheduling(SchedulingCommand::NodeIsolated {
            node,
            incarnation: crate::Incarnation(1),
            is_alive: true,
            keep: BTreeSet::new(),
            why: crate::Why::rule("test"),
        }),
        Command::Scheduling(SchedulingCommand::UpdateIsolation {
            node,
            since: crate::LogIndex(1),
            is_alive: false,
            release: [vm].into(),
            why: crate::Why::rule("test"),
        }),
        Command::Scheduling(SchedulingCommand::LeaseRevoked { vm, node, token }),
        Command::Scheduling(SchedulingCommand::UpdateAlert {
            kind: crate::AlertKind::LinksDown,
            says: String::new(),
        }),
        Command::Scheduling(SchedulingCommand::Restart {
            vm,
            expects: token,
            why: why(),
        }),
        Command::Scheduling(SchedulingCommand::Admit { vm }),
        Command::Scheduling(SchedulingCommand::ReleaseQuarantine { node }),
        Command::Scheduling(SchedulingCommand::Disarm { duration_s: 1 }),
        Command::Scheduling(SchedulingCommand::Arm { since: None }),
        Command::Scheduling(SchedulingCommand::CloseFailover {
            index: Default::default(),
        }),
        host_step(crate::HostStep::Drain),
        host_step(crate::HostStep::Uncordon),
        host_step(crate::HostStep::Stop { vm }),
        host_step(crate::HostStep::Start { vm }),
        RemoteCommand::Complete { migration }.into(),
        RemoteCommand::Forget { migration }.into(),
        RemoteCommand::ForgetVm { vm }.into(),
        RemoteCommand::AcquireVm { vm, above: token }.into(),
        RemoteCommand::Export {
            vm,
            target: Default::default(),
            options: MigrationOptions::default(),
            cause: MigrationCause::Asked,
        }
        .into(),
        RemoteCommand::Resolve {
            migration,
            keep: true,
            force: false,
        }
        .into(),
        ReplicaCommand::Switch { vms: vec![vm] }.into(),
        ReplicaCommand::Delete { vms: vec![vm] }.into(),
        ReplicaCommand::FailOver {
            vms: vec![(vm, None)],
        }
        .into(),
        ReplicaCommand::AdvanceSwitch {
            group: Default::default(),
        }
        .into(),
        ReplicaCommand::Step {
            vm,
            node,
            step: ReplicaStep::Restored { role: None },
        }
        .into(),
        Command::RaiseLevel { to: 2 },
        Command::Recover {
            gone: BTreeSet::from([node]),
            heir: None,
            leaves_out: 0,
            says: text(),
        },
        Command::ReportActivity {
            node,
            reports: Vec::new(),
        },
        Command::Note {
            objects: Vec::new(),
            severity: Severity::Info,
            kind: text(),
            detail: text(),
            why: why(),
        },
    ]
}
