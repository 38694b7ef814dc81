//! Tests the role of each call, tokens that are limited to tags, and the information that a denial reveals.

use super::*;
use crate::ids::VmId;
use crate::replicated::command::Command;
use crate::replicated::state::{DiskSource, DiskSpec};
use crate::testing::{World, disk, hash, name, spec};

fn bearer(role: Role, tags: &[&str]) -> CallerIdentity {
    CallerIdentity::Bearer(Bearer {
        token: "t".into(),
        user: name("ann"),
        role,
        tags: tags.iter().map(|tag| name(tag)).collect(),
    })
}

/// Returns a cluster with a VM that has these tags.
fn tagged(tags: &[&str]) -> (World, VmId) {
    let mut world = World::new(1, 1_024);
    let mut spec = spec(64);
    spec.tags = tags.iter().map(|tag| name(tag)).collect();
    let vm = world.create_with("a", spec);
    (world, vm)
}

/// The calls that a viewer may make. Each following list has the calls that its role adds.
const VIEWER: &[&str] = &[
    "SnapshotScheduleList",
    "SessionGet",
    "SignOut",
    "SignInLinkCreate",
    "VmLoad",
    "VmHistory",
    "NodeHistory",
    "VolumeHistory",
    "RemoteList",
    "ReplicaList",
    "VmBackupList",
    "ScheduleList",
    "OperationList",
    "OperationWatch",
    "OperationRead",
    "Version",
    "ClusterStatus",
    "SettingsGet",
    "NodeList",
    "NodeCheck",
    "NodeDrainStatus",
    "VmList",
    "VolumeList",
    "LeaseList",
    "VmDiskList",
    "MigrationList",
    "MigrationWatch",
    "Events",
    "Why",
    "BalanceStatus",
    "Capacity",
    "CpuReport",
    "HaStatus",
    "HaSimulate",
    "PlanExport",
    "RuleList",
    "QuotaList",
    "TeamList",
    "BackupKeyList",
    "CaShow",
    "UpgradeStatus",
    "TrustList",
    "ImageList",
    "NetworkList",
];
const OPERATOR: &[&str] = &[
    "ImageCreate",
    "SnapshotDescribe",
    "SnapshotScheduleSet",
    "VmMigrateRemote",
    "NodeDrainRemote",
    "BalanceRemote",
    "ReplicaTest",
    "ReplicaSwitch",
    "ReplicaVerify",
    "VmClone",
    "VmApply",
    "VmDiskSet",
    "VmShutdown",
    "VmMoveDisks",
    "VmUnlink",
    "VmRestore",
    "VmImport",
    "VmBackupCreate",
    "VmBackupVerify",
    "VmBackupPrune",
    "VmBackupDelete",
    "VmBackupUndelete",
    "BackupFilesOpen",
    "BackupFilesList",
    "BackupFilesRead",
    "ImageImport",
    "ValidationStart",
    "ScheduleSet",
    "OperationCancel",
    "OperationUpload",
    "OperationReport",
    "ImagePut",
    "ImageVerify",
    "ImageDelete",
    "NodeConfirmOff",
    "NodeDrain",
    "NodeCordon",
    "NodeUncordon",
    "VmCreate",
    "VmSet",
    "VmStart",
    "VmStop",
    "VmWish",
    "VmScreen",
    "VmDelete",
    "VmMigrate",
    "VmConsole",
    "VmSnapshot",
    "VmResize",
    "VmPrepare",
    "VmBackup",
    "VmExport",
    "VmDisks",
    "VolumeCheck",
    "MigrationCancel",
    "MigrationLimit",
    "BalanceRun",
    "HaArm",
    "ClusterResume",
    "AlertSilence",
    "NodeLabel",
    "RuleSet",
    "VolumeFiles",
    "TrashList",
];
const ADMIN: &[&str] = &[
    "ImageDownload",
    "ImageMove",
    "RemoteAdd",
    "RemoteSet",
    "RemoteRemove",
    "VolumeShare",
    "VolumeAddShared",
    "MigrationResolve",
    "VmForget",
    "RemoteTakeOver",
    "ReplicaCreate",
    "ReplicaSet",
    "ReplicaDelete",
    "ReplicaFailover",
    "ClusterInit",
    "SettingsSet",
    "HaDisarm",
    "ClusterShutdown",
    "NodeAdd",
    "NodeJoin",
    "NodeRemove",
    "NodeRename",
    "VolumeAdd",
    "VolumeSet",
    "VolumeRemove",
    "VolumeFileLeave",
    "TrashRestore",
    "TrashEmpty",
    "JoinTokenList",
    "JoinTokenRevoke",
    "TokenCreate",
    "TokenList",
    "TokenRevoke",
    "AuditList",
    "CaRotate",
    "UpgradeFinalize",
    "BackupCreate",
    "BackupList",
    "BackupRead",
    "BackupVerify",
    "BackupRestore",
    "TrustAdd",
    "TrustRemove",
    "NetworkSet",
    "QuotaSet",
    "TeamSet",
    "MailGet",
    "MailSet",
    "MailTest",
    "VmBackupPurge",
    "BackupKeyAdd",
    "BackupKeyUse",
    "BackupKeyRemove",
    "UserAdd",
    "UserList",
    "UserSet",
    "UserRemove",
    "SignInSettingsGet",
    "DirectorySet",
    "DirectoryCheck",
    "OidcSet",
];
/// Read-only calls that need more than the viewer role.
const READS: &[&str] = &[
    "MailGet",
    "MailTest",
    "UserList",
    "SignInSettingsGet",
    "DirectoryCheck",
    "VmScreen",
    "VmConsole",
    "VmDisks",
    "VmBackup",
    "BackupFilesOpen",
    "BackupFilesList",
    "BackupFilesRead",
    "VolumeFiles",
    "TrashList",
    "ImageVerify",
    "JoinTokenList",
    "TokenList",
    "AuditList",
    "BackupCreate",
    "BackupList",
    "BackupRead",
    "BackupVerify",
];

#[test]
fn every_call_requires_its_listed_role() {
    let tables = [
        (Role::Viewer, VIEWER),
        (Role::Operator, OPERATOR),
        (Role::Admin, ADMIN),
    ];
    let mut named = 0;
    for (least, calls) in tables {
        for text in calls {
            named += 1;
            let call = Call::parse(text).expect("a call");
            for role in [Role::Viewer, Role::Operator, Role::Admin] {
                let may = authorise(&bearer(role, &[]), call, None);
                assert_eq!(may.is_ok(), role >= least, "{call} by {role:?}");
                if let Err(denied) = may {
                    assert_eq!(denied.needs, Needs::Role(least));
                }
            }
            let changes = (least > Role::Viewer && !READS.contains(text)) || call == Call::SignOut;
            assert_eq!(call.changes(), changes, "{call}");
        }
    }
    assert_eq!(named, Call::ALL.len());
}

#[test]
fn call_parses_from_name_or_grpc_path() {
    for &call in Call::ALL {
        assert_eq!(Call::parse(call.as_str()), Some(call));
        let path = format!("/baton.admin.v1.Admin/{call}");
        assert_eq!(Call::parse(&path), Some(call));
    }
    for wrong in ["", "/", "vmcreate", "VmCreate ", "VmCreate/", "VmDestroy"] {
        assert_eq!(Call::parse(wrong), None, "{wrong}");
    }
}

#[test]
fn callers_without_tokens_have_fixed_roles() {
    let local = CallerIdentity::Local { uid: 0 };
    let node = CallerIdentity::Node(NodeId(2));
    let foreign = CallerIdentity::Foreign(name("b"));
    for &call in Call::ALL {
        assert!(authorise(&local, call, None).is_ok(), "{call}");
        let looks = authorise(&node, call, None).is_ok();
        assert_eq!(looks, call.role() == Role::Viewer, "{call}");
        assert!(authorise(&foreign, call, None).is_err(), "{call}");
        assert!(
            authorise(&CallerIdentity::Nobody, call, None).is_err(),
            "{call}"
        );
    }
}

#[test]
fn scoped_token_reaches_only_tagged_vms() {
    let (world, vm) = tagged(&["web", "eu"]);
    let vm = world.vm(vm);
    for role in [Role::Viewer, Role::Operator, Role::Admin] {
        let (mine, others) = (bearer(role, &["db", "web"]), bearer(role, &["db"]));
        assert!(mine.sees(vm) && !others.sees(vm));
        for &call in Call::ALL {
            let role_will_do = role >= call.role();
            let of_machine = OPERATOR.contains(&call.as_str())
                && (call.as_str().starts_with("Vm")
                    || call.as_str().starts_with("Operation")
                    || call.as_str().starts_with("BackupFiles")
                    || call == Call::SnapshotDescribe
                    || [Call::MigrationCancel, Call::MigrationLimit].contains(&call))
                && ![
                    Call::VmBackupVerify,
                    Call::VmBackupPrune,
                    Call::VmBackupDelete,
                    Call::VmBackupUndelete,
                    Call::VmMigrateRemote,
                ]
                .contains(&call);
            // These name the VMs of the whole cluster.
            let names_all = [
                Call::NodeHistory,
                Call::VolumeHistory,
                Call::CpuReport,
                Call::HaStatus,
                Call::HaSimulate,
                Call::PlanExport,
            ]
            .contains(&call);
            let looks = VIEWER.contains(&call.as_str()) && !names_all && call != Call::RemoteList;
            let may = |who: &CallerIdentity, on| authorise(who, call, on).is_ok();
            let touches = role_will_do && (of_machine || looks);
            assert_eq!(may(&mine, Some(vm)), touches, "{call} on its own");
            assert!(!may(&others, Some(vm)), "{call} on another's");
            assert_eq!(may(&mine, None), role_will_do && looks, "{call} on none");
        }
    }
}

#[test]
fn scoped_token_creates_only_tagged_vms() {
    let who = bearer(Role::Operator, &["web", "eu"]);
    let mut new = spec(64);
    assert!(authorise_new(&who, &new, &[]).is_err());
    new.tags.insert(name("db"));
    assert!(authorise_new(&who, &new, &[]).is_err());
    new.tags.insert(name("eu"));
    assert!(authorise_new(&who, &new, &[]).is_ok());
    let kept = DiskSpec {
        source: DiskSource::Existing,
        ..disk("x")
    };
    let refused = authorise_new(&who, &new, &[kept]).expect_err("it may be anybody's");
    assert!(matches!(refused.needs, Needs::Unnarrowed(_)), "{refused}");
    assert!(authorise_new(&bearer(Role::Viewer, &["eu"]), &new, &[]).is_err());
    assert!(authorise_new(&bearer(Role::Operator, &[]), &spec(64), &[]).is_ok());
}

#[test]
fn denial_does_not_reveal_existing_vms() {
    let (world, vm) = tagged(&["hidden"]);
    let who = bearer(Role::Operator, &["web"]);
    let there = authorise(&who, Call::VmStop, Some(world.vm(vm))).expect_err("another's");
    let nowhere = authorise(&who, Call::VmStop, None).expect_err("none");
    assert_eq!(there, nowhere);
    let text = there.to_string();
    assert!(text.starts_with("ann (operator) may not call VmStop: "));
    assert!(text.contains("tagged web") && !text.contains("hidden"));
    let text = authorise(&bearer(Role::Viewer, &[]), Call::VmStop, None)
        .expect_err("a viewer")
        .to_string();
    assert!(text.contains("role operator"), "{text}");
    let text = authorise(&who, Call::NodeDrain, None)
        .expect_err("narrowed")
        .to_string();
    assert!(text.contains("without tags"), "{text}");
}

#[test]
fn token_works_until_expired_or_revoked() {
    let mut world = World::new(1, 64);
    let end = world.now_ms + 1_000;
    world.done(Command::CreateAccessToken {
        id: "t".into(),
        user: name("ann"),
        role: Role::Operator,
        tags: [name("web")].into(),
        secret_hash: hash("secret"),
        expires_at_ms: end,
    });
    let shown = |world: &World, token: &str, secret: &str, now_ms: u64| {
        world.state.bearer(token, &hash(secret), now_ms)
    };
    let ann = bearer(Role::Operator, &["web"]);
    assert_eq!(shown(&world, "t", "secret", end - 1), Ok(ann));
    let unknown = Err(TokenRefusal::Unknown);
    assert_eq!(shown(&world, "t", "guess", end - 1), unknown);
    assert_eq!(shown(&world, "u", "secret", end - 1), unknown);
    assert_eq!(
        shown(&world, "t", "secret", end),
        Err(TokenRefusal::Expired)
    );
    assert_eq!(shown(&world, "t", "guess", end), unknown);
    world.done(Command::RevokeAccessToken { id: "t".into() });
    assert_eq!(shown(&world, "t", "secret", end - 1), unknown);
}

#[test]
fn hashes_compare_exactly_and_round_trip() {
    let one = hash("one");
    assert!(one.matches(&one));
    for byte in 0..32 {
        for bit in 0..8 {
            let mut other = one;
            other.0[byte] ^= 1 << bit;
            assert!(!one.matches(&other));
        }
    }
    assert_eq!(Sha256::try_from(one.to_string()), Ok(one));
    let digits = one.to_string();
    for wrong in [
        "",
        &digits[1..],
        &format!("{digits}0"),
        &"g".repeat(64),
        &"ä".repeat(32),
    ] {
        assert!(Sha256::try_from(wrong.to_owned()).is_err(), "{wrong}");
    }
}

#[test]
fn scoped_token_cannot_add_device_or_untag() {
    use crate::testing::{World, disk, name, spec};
    let mut world = World::new(1, 1_024);
    let red = CallerIdentity::Bearer(Bearer {
        token: "t".into(),
        user: name("red"),
        role: Role::Operator,
        tags: [name("red")].into(),
    });
    let tagged = |tags: &[&str]| VmSpec {
        tags: tags.iter().copied().map(name).collect(),
        ..spec(64)
    };
    let (own, shared) = (tagged(&["red"]), tagged(&["red", "blue"]));
    let state = &world.state;
    assert!(
        state
            .authorize_spec(&red, Some(&shared), &shared, &[disk("a")])
            .is_ok()
    );
    assert!(
        state
            .authorize_spec(&red, Some(&shared), &own, &[])
            .is_err()
    );
    for volume in world.state.volumes.values_mut() {
        volume.url = "dev:/dev/lun".into();
    }
    let create = |who| world.state.authorize_spec(who, None, &own, &[disk("a")]);
    assert!(create(&red).is_err() && create(&CallerIdentity::Local { uid: 0 }).is_ok());
}
