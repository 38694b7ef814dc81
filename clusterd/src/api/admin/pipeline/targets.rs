//! Says which object each request concerns, for the scope check and the audit log.

use cluster_model::{ClusterState, Object};
use prost::Message;
use proto::admin::*;

use crate::api::admin::views;

/// The longest name of an object that is audited. The request has not been validated yet when its role is refused.
const LABEL_BYTES_MAX: usize = 128;

/// The object that a request concerns, as the client wrote it.
#[derive(Clone, Copy)]
pub(in crate::api::admin) enum Target<'r> {
    /// The cluster, or a list that the handler filters.
    None,
    /// An object of this kind that has no tags, such as a node.
    Shared(&'static str, &'r str),
    Vm(&'r str),
    /// A VM that may be gone or renamed when the request is repeated.
    ChangedVm(&'r str, Option<&'r Change>),
    /// A list of one VM's records, or of all if the name is empty.
    VmFilter(&'r str),
    NewVm(&'r str, Option<&'r VmSpec>),
    /// A new VM that existed elsewhere before.
    ImportedVm(&'r str, Option<&'r VmSpec>),
    /// A VM that is changed if it exists, and created otherwise.
    AppliedVm(&'r str, Option<&'r VmSpec>),
    Migration(&'r str),
    /// An operation, migration or drain.
    Operation(&'r str),
    /// An operation whose data the client transfers.
    Transfer(&'r str),
    /// A VM's backup. Its tags are in its manifest, which only the handler can read.
    Backup(&'r str),
    /// An object of any kind, such as `vm/db`.
    Object(&'r str),
}

impl<'r> Target<'r> {
    /// Finds an existing object that has several spellings, and returns it with the client's.
    pub(super) fn resolve(self, state: &ClusterState) -> Option<(&'r str, Object)> {
        let (text, vm) = match self {
            Target::Vm(text) | Target::ChangedVm(text, _) | Target::VmFilter(text) => {
                let name = text.strip_prefix("vm/").unwrap_or(text);
                (text, views::vm_named(state, name)?)
            }
            Target::AppliedVm(text, _) => (text, views::vm_with_name_or_uuid(state, text)?),
            Target::None
            | Target::Object("")
            | Target::Shared(..)
            | Target::NewVm(..)
            | Target::ImportedVm(..)
            | Target::Migration(_)
            | Target::Operation(_)
            | Target::Transfer(_)
            | Target::Backup(_) => return None,
            Target::Object(text) => return Some((text, views::parse_object(state, text).ok()?)),
        };
        Some((text, Object::Vm(vm.id)))
    }

    /// Formats the object for the audit log, or returns nothing if no object can have that name.
    pub(super) fn label(self) -> String {
        let (kind, name) = match self {
            Target::None => return String::new(),
            Target::Shared(kind, name) => (kind, name),
            Target::Vm(name)
            | Target::ChangedVm(name, _)
            | Target::VmFilter(name)
            | Target::NewVm(name, _)
            | Target::ImportedVm(name, _)
            | Target::AppliedVm(name, _) => ("vm", name),
            Target::Migration(id) => ("migration", id),
            Target::Operation(id) | Target::Transfer(id) => ("operation", id),
            Target::Backup(name) => ("backup", name),
            Target::Object(text) => text.split_once('/').unwrap_or(("vm", text)),
        };
        let prefix = name.strip_prefix(kind);
        let name = prefix.and_then(|it| it.strip_prefix('/')).unwrap_or(name);
        let is_plain = |text: &str| {
            let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
            (1..=LABEL_BYTES_MAX).contains(&text.len()) && text.bytes().all(is_allowed)
        };
        if is_plain(kind) && is_plain(name) {
            format!("{kind}/{name}")
        } else {
            String::new()
        }
    }
}

/// A request of the API.
pub(in crate::api::admin) trait Targeted: Send + Sync + 'static {
    fn target(&self) -> Target<'_>;
    fn encoded(&self) -> Vec<u8>;
}

macro_rules! targets {
    ($($($request:ident),+ => |$it:pat_param| $target:expr;)*) => {$($(
        impl Targeted for $request {
            fn target(&self) -> Target<'_> {
                let $it = self;
                $target
            }

            fn encoded(&self) -> Vec<u8> {
                self.encode_to_vec()
            }
        }
    )+)*};
}

targets! {
    VmCreateRequest => |it| Target::NewVm(&it.name, it.spec.as_ref());
    VmImportRequest => |it| Target::ImportedVm(&it.name, it.spec.as_ref());
    VmApplyRequest => |it| Target::AppliedVm(&it.name, it.spec.as_ref());
    VmSetRequest, VmStartRequest, VmStopRequest, VmDeleteRequest, VmMigrateRequest, VmForgetRequest
        => |it| Target::ChangedVm(&it.name, it.change.as_ref());
    VmCloneRequest, VmBackupCreateRequest => |it| Target::ChangedVm(&it.vm, it.change.as_ref());
    VmSnapshotRequest, VmResizeRequest, VmPrepareRequest, VmExportRequest, VmWishRequest,
    VmBackupRequest, VmLoadRequest, VmConsoleInput, VmDisksInput => |it| Target::Vm(&it.name);
    VmShutdownRequest, VmMoveDisksRequest, VmUnlinkRequest => |it| Target::Vm(&it.vm);
    // The name belongs to backups or to a deleted VM.
    VmBackupPruneRequest, TrashRestoreRequest => |it| Target::Shared("vm", &it.vm);
    VmMigrateRemoteRequest
        => |it| it.migration.as_ref().map_or(Target::None, |migration| migration.target());
    VmDiskListRequest, VmDiskSetRequest => |it| Target::Vm(&it.vm);
    ReplicaListRequest => |it| Target::VmFilter(&it.vm);
    ReplicaCreateRequest, ReplicaSetRequest, ReplicaDeleteRequest, ReplicaTestRequest, ReplicaSwitchRequest,
    ReplicaFailoverRequest, ReplicaVerifyRequest => |it| match it.selection.as_ref().map(|it| &it.vms[..]) {
        Some([vm]) => Target::Shared("vm", vm),
        _ => Target::None,
    };
    VmListRequest => |it| Target::VmFilter(&it.name);
    LeaseListRequest, MigrationListRequest => |it| Target::VmFilter(&it.vm);

    MigrationWatchRequest, MigrationCancelRequest, MigrationLimitRequest, MigrationResolveRequest
        => |it| Target::Migration(&it.migration);
    OperationWatchRequest, OperationCancelRequest => |it| Target::Operation(&it.id);
    OperationUploadRequest, OperationReportRequest => |it| Target::Transfer(&it.id);
    VmRestoreRequest, VmBackupListRequest, VmBackupVerifyRequest, VmBackupDeleteRequest
        => |it| Target::Backup(&it.backup);
    BackupFilesOpenRequest, BackupFilesListRequest, BackupFilesReadRequest
        => |it| Target::Backup(&it.backup);
    EventsRequest, WhyRequest => |it| Target::Object(&it.object);

    NodeCheckRequest, NodeConfirmOffRequest, NodeRemoveRequest, NodeRenameRequest, NodeDrainRequest,
    NodeDrainStatusRequest, NodeCordonRequest, NodeUncordonRequest, NodeLabelRequest, NodeDrainRemoteRequest
        => |it| Target::Shared("node", &it.node);
    NodeAddRequest => |it| Target::Shared("node", &it.name);
    VolumeAddRequest, VolumeCheckRequest, VolumeSetRequest, VolumeRemoveRequest, VolumeFilesRequest
        => |it| Target::Shared("volume", &it.name);
    VolumeFileLeaveRequest, VolumeShareRequest, RemoteTakeOverRequest, TrashListRequest,
    TrashEmptyRequest => |it| Target::Shared("volume", &it.volume);
    VolumeAddSharedRequest => |it| it.volume.as_ref().map_or(Target::None, |volume| volume.target());
    ImageImportRequest, ImageVerifyRequest, ImageDeleteRequest => |it| Target::Shared("image", &it.name);
    ImagePart => |it| it.begins.as_ref().map_or(Target::None, |image| Target::Shared("image", &image.name));
    NetworkSetRequest
        => |it| it.network.as_ref().map_or(Target::None, |network| Target::Shared("network", &network.name));
    RuleSetRequest => |it| it.rule.as_ref().map_or(Target::None, |rule| Target::Shared("rule", &rule.name));
    ScheduleSetRequest => |it| Target::Shared("schedule", &it.name);
    RemoteAddRequest, RemoteSetRequest, RemoteRemoveRequest => |it| Target::Shared("remote", &it.name);
    UserAddRequest, UserSetRequest, UserRemoveRequest => |it| Target::Shared("user", &it.name);
    VmBackupUndeleteRequest => |it| Target::Backup(&it.backup);
    BackupKeyUseRequest, VmBackupPurgeRequest => |it| Target::Shared("volume", &it.volume);
    VmHistoryRequest => |it| Target::Vm(&it.name);
    NodeHistoryRequest => |it| Target::Shared("node", &it.name);
    VolumeHistoryRequest => |it| Target::Shared("volume", &it.name);
    MailGetRequest, MailSetRequest, MailTestRequest => |_| Target::None;
    ImageCreateRequest, ImageDownloadRequest, ImageMoveRequest => |it| Target::Shared("image", &it.name);
    SnapshotDescribeRequest => |it| Target::Vm(&it.vm);
    SnapshotScheduleSetRequest => |it| Target::Shared("snapshot-schedule", &it.name);
    SnapshotScheduleListRequest => |_| Target::None;
    QuotaSetRequest => |it| Target::Shared("quota", &it.tag);
    TeamSetRequest => |it| Target::Shared("team", &it.tag);
    TeamListRequest => |_| Target::None;
    BackupReadRequest, BackupVerifyRequest => |it| Target::Shared("backup", &it.name);

    // The handler admits only the node that runs the operation.
    OperationReadRequest => |_| Target::None;
    // A user may paste a key in place of its ID.
    BackupKeyAddRequest, BackupKeyRemoveRequest, BackupKeyListRequest => |_| Target::None;
    // A user may paste a whole token in place of its ID, which must not reach the audit log.
    TokenRevokeRequest, JoinTokenRevokeRequest => |_| Target::None;
    VersionRequest, ClusterInitRequest, ClusterStatusRequest, SettingsGetRequest, SettingsSetRequest,
    NodeListRequest, NodeJoinRequest, JoinTokenListRequest, NetworkListRequest, VolumeListRequest,
    ImageListRequest, BalanceRunRequest, BalanceStatusRequest, BalanceRemoteRequest, RuleListRequest,
    CpuReportRequest, HaStatusRequest, HaSimulateRequest, HaDisarmRequest, HaArmRequest, CapacityRequest,
    ClusterShutdownRequest, ClusterResumeRequest, AlertSilenceRequest,
    PlanExportRequest, TokenCreateRequest, TokenListRequest, AuditListRequest, CaShowRequest,
    CaRotateRequest, UpgradeStatusRequest, UpgradeFinalizeRequest, BackupCreateRequest, BackupListRequest,
    BackupRestoreRequest, TrustAddRequest, TrustListRequest, TrustRemoveRequest, ValidationStartRequest,
    ScheduleListRequest, OperationListRequest, RemoteListRequest, SessionGetRequest,
    SignInLinkCreateRequest, SignOutRequest, UserListRequest, SignInSettingsGetRequest,
    DirectorySetRequest, DirectoryCheckRequest, OidcSetRequest, QuotaListRequest => |_| Target::None;
}
