//! Lists every call of the admin API with the role that it requires.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::replicated::trust::Role;

/// The scope of a call, which decides whether a token that is limited to tags may make it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    /// Reads data that every viewer may see. A limited token sees only its own VMs.
    Look,
    /// Acts on one VM.
    Machine,
    /// Concerns nodes, the whole cluster or data for administrators. Denied to a limited token.
    Cluster,
}

/// Whether a call may write to the Raft log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Effect {
    Reads,
    Changes,
}

macro_rules! calls {
    ($($call:ident: $role:ident, $reach:ident, $effect:ident;)*) => {
        /// A call of the admin API, by its name in `service Admin`.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        pub enum Call {
            $(#[doc = concat!("`", stringify!($call), "`.")] $call,)*
        }

        impl Call {
            pub const ALL: &[Call] = &[$(Call::$call),*];

            /// Returns the gRPC method name.
            pub fn as_str(self) -> &'static str {
                match self {
                    $(Call::$call => stringify!($call),)*
                }
            }

            /// Returns the lowest role that may make the call.
            pub fn role(self) -> Role {
                match self {
                    $(Call::$call => Role::$role,)*
                }
            }

            pub(super) fn scope(self) -> Scope {
                match self {
                    $(Call::$call => Scope::$reach,)*
                }
            }

            /// Whether the call may write to the Raft log, and is therefore audited. See also [`Call::is_recorded`].
            pub fn changes(self) -> bool {
                match self {
                    $(Call::$call => matches!(Effect::$effect, Effect::Changes),)*
                }
            }
        }
    };
}

calls! {
    Version:         Viewer,   Look,    Reads;
    ClusterInit:     Admin,    Cluster, Changes;
    ClusterStatus:   Viewer,   Look,    Reads;
    SettingsGet:     Viewer,   Look,    Reads;
    SettingsSet:     Admin,    Cluster, Changes;

    NodeList:        Viewer,   Look,    Reads;
    NodeAdd:         Admin,    Cluster, Changes;
    NodeJoin:        Admin,    Cluster, Changes;
    NodeCheck:       Viewer,   Look,    Reads;
    NodeRemove:      Admin,    Cluster, Changes;
    NodeRename:      Admin,    Cluster, Changes;
    NodeConfirmOff:  Operator, Cluster, Changes;
    NodeDrain:       Operator, Cluster, Changes;
    NodeDrainStatus: Viewer,   Look,    Reads;
    NodeCordon:      Operator, Cluster, Changes;
    NodeUncordon:    Operator, Cluster, Changes;

    VmCreate:        Operator, Machine, Changes;
    VmList:          Viewer,   Look,    Reads;
    VmSet:           Operator, Machine, Changes;
    VmStart:         Operator, Machine, Changes;
    VmStop:          Operator, Machine, Changes;
    VmDelete:        Operator, Machine, Changes;
    VmMigrate:       Operator, Machine, Changes;
    VmConsole:       Operator, Machine, Reads;
    VmSnapshot:      Operator, Machine, Changes;
    VmResize:        Operator, Machine, Changes;
    VmPrepare:       Operator, Machine, Changes;
    VmBackup:        Operator, Machine, Reads;
    VmExport:        Operator, Machine, Changes;
    VmDisks:         Operator, Machine, Reads;
    VmWish:          Operator, Machine, Changes;
    VmScreen:        Operator, Machine, Reads;

    VmClone:         Operator, Machine, Changes;
    VmApply:         Operator, Machine, Changes;
    VmDiskList:      Viewer,   Look,    Reads;
    VmDiskSet:       Operator, Machine, Changes;
    VmShutdown:      Operator, Machine, Changes;
    VmMoveDisks:     Operator, Machine, Changes;
    VmUnlink:        Operator, Machine, Changes;
    VmRestore:       Operator, Machine, Changes;
    VmImport:        Operator, Machine, Changes;
    VmBackupCreate:  Operator, Machine, Changes;
    VmBackupList:    Viewer,   Look,    Reads;
    VmBackupVerify:  Operator, Cluster, Changes;
    VmBackupPrune:   Operator, Cluster, Changes;
    VmBackupDelete:  Operator, Cluster, Changes;
    VmBackupUndelete: Operator, Cluster, Changes;
    VmBackupPurge:   Admin,    Cluster, Changes;
    BackupFilesOpen: Operator, Machine, Reads;
    BackupFilesList: Operator, Machine, Reads;
    BackupFilesRead: Operator, Machine, Reads;
    ImageImport:     Operator, Cluster, Changes;
    ValidationStart: Operator, Cluster, Changes;
    ScheduleSet:     Operator, Cluster, Changes;
    ScheduleList:    Viewer,   Look,    Reads;

    OperationList:   Viewer,   Look,    Reads;
    OperationWatch:  Viewer,   Look,    Reads;
    OperationCancel: Operator, Machine, Changes;
    OperationUpload: Operator, Machine, Changes;
    OperationReport: Operator, Machine, Changes;
    OperationRead:   Viewer,   Look,    Reads;

    RemoteAdd:        Admin,    Cluster, Changes;
    RemoteSet:        Admin,    Cluster, Changes;
    RemoteList:       Viewer,   Cluster, Reads;
    RemoteRemove:     Admin,    Cluster, Changes;
    VolumeShare:      Admin,    Cluster, Changes;
    VolumeAddShared:  Admin,    Cluster, Changes;
    VmMigrateRemote:  Operator, Cluster, Changes;
    NodeDrainRemote:  Operator, Cluster, Changes;
    BalanceRemote:    Operator, Cluster, Changes;
    MigrationResolve: Admin,    Cluster, Changes;
    VmForget:         Admin,    Cluster, Changes;
    RemoteTakeOver:   Admin,    Cluster, Changes;
    ReplicaCreate:    Admin,    Cluster, Changes;
    ReplicaSet:       Admin,    Cluster, Changes;
    ReplicaDelete:    Admin,    Cluster, Changes;
    ReplicaList:      Viewer,   Look,    Reads;
    ReplicaTest:      Operator, Cluster, Changes;
    ReplicaSwitch:    Operator, Cluster, Changes;
    ReplicaVerify:    Operator, Cluster, Changes;
    ReplicaFailover:  Admin,    Cluster, Changes;

    NetworkSet:      Admin,    Cluster, Changes;
    NetworkList:     Viewer,   Look,    Reads;

    VolumeAdd:       Admin,    Cluster, Changes;
    VolumeList:      Viewer,   Look,    Reads;
    VolumeCheck:     Operator, Cluster, Changes;
    VolumeSet:       Admin,    Cluster, Changes;
    VolumeRemove:    Admin,    Cluster, Changes;
    VolumeFiles:     Operator, Cluster, Reads;
    VolumeFileLeave: Admin,    Cluster, Changes;
    TrashList:       Operator, Cluster, Reads;
    TrashRestore:    Admin,    Cluster, Changes;
    TrashEmpty:      Admin,    Cluster, Changes;
    LeaseList:       Viewer,   Look,    Reads;

    ImagePut:        Operator, Cluster, Changes;
    ImageList:       Viewer,   Look,    Reads;
    ImageVerify:     Operator, Cluster, Reads;
    ImageDelete:     Operator, Cluster, Changes;

    MigrationList:   Viewer,   Look,    Reads;
    MigrationWatch:  Viewer,   Look,    Reads;
    MigrationCancel: Operator, Machine, Changes;
    MigrationLimit:  Operator, Machine, Changes;

    Events:          Viewer,   Look,    Reads;
    Why:             Viewer,   Look,    Reads;

    BalanceRun:      Operator, Cluster, Changes;
    BalanceStatus:   Viewer,   Look,    Reads;

    HaStatus:        Viewer,   Cluster, Reads;
    HaSimulate:      Viewer,   Cluster, Reads;
    HaDisarm:        Admin,    Cluster, Changes;
    HaArm:           Operator, Cluster, Changes;
    ClusterShutdown: Admin,    Cluster, Changes;
    ClusterResume:   Operator, Cluster, Changes;
    AlertSilence:    Operator, Cluster, Changes;
    Capacity:        Viewer,   Look,    Reads;
    PlanExport:      Viewer,   Cluster, Reads;
    NodeLabel:       Operator, Cluster, Changes;

    SessionGet:       Viewer,  Look,    Reads;
    SignInLinkCreate: Viewer,  Look,    Reads;
    VmLoad:           Viewer,  Look,    Reads;
    VmHistory:        Viewer,  Look,    Reads;
    NodeHistory:      Viewer,  Cluster, Reads;
    VolumeHistory:    Viewer,  Cluster, Reads;

    MailGet:         Admin,    Cluster, Reads;
    MailSet:         Admin,    Cluster, Changes;
    MailTest:        Admin,    Cluster, Reads;

    SignOut:           Viewer, Look,    Changes;
    UserAdd:           Admin,  Cluster, Changes;
    UserList:          Admin,  Cluster, Reads;
    UserSet:           Admin,  Cluster, Changes;
    UserRemove:        Admin,  Cluster, Changes;
    SignInSettingsGet: Admin,  Cluster, Reads;
    DirectorySet:      Admin,  Cluster, Changes;
    DirectoryCheck:    Admin,  Cluster, Reads;
    OidcSet:           Admin,  Cluster, Changes;

    BackupKeyAdd:    Admin,    Cluster, Changes;
    BackupKeyUse:    Admin,    Cluster, Changes;
    BackupKeyRemove: Admin,    Cluster, Changes;
    BackupKeyList:   Viewer,   Look,    Reads;

    ImageCreate:          Operator, Cluster, Changes;
    ImageDownload:        Admin,    Cluster, Changes;
    ImageMove:            Admin,    Cluster, Changes;
    SnapshotDescribe:     Operator, Machine, Changes;
    SnapshotScheduleSet:  Operator, Cluster, Changes;
    SnapshotScheduleList: Viewer,   Look,    Reads;

    QuotaSet:        Admin,    Cluster, Changes;
    QuotaList:       Viewer,   Look,    Reads;
    TeamSet:         Admin,    Cluster, Changes;
    TeamList:        Viewer,   Look,    Reads;

    RuleSet:         Operator, Cluster, Changes;
    RuleList:        Viewer,   Look,    Reads;

    JoinTokenList:   Admin,    Cluster, Reads;
    JoinTokenRevoke: Admin,    Cluster, Changes;
    TokenCreate:     Admin,    Cluster, Changes;
    TokenList:       Admin,    Cluster, Reads;
    TokenRevoke:     Admin,    Cluster, Changes;
    AuditList:       Admin,    Cluster, Reads;
    CaShow:          Viewer,   Look,    Reads;
    CaRotate:        Admin,    Cluster, Changes;
    UpgradeStatus:   Viewer,   Look,    Reads;
    UpgradeFinalize: Admin,    Cluster, Changes;
    BackupCreate:    Admin,    Cluster, Reads;
    BackupList:      Admin,    Cluster, Reads;
    BackupRead:      Admin,    Cluster, Reads;
    BackupVerify:    Admin,    Cluster, Reads;
    BackupRestore:   Admin,    Cluster, Changes;
    TrustAdd:        Admin,    Cluster, Changes;
    TrustList:       Viewer,   Look,    Reads;
    TrustRemove:     Admin,    Cluster, Changes;

    CpuReport:       Viewer,   Cluster, Reads;
}

impl Call {
    /// Whether the call acts on one VM. A limited token is then checked once the VM is known.
    pub fn concerns_vm(self) -> bool {
        self.scope() == Scope::Machine
    }

    /// Whether the call is audited although it changes nothing, because it opens a guest or copies data.
    pub fn is_recorded(self) -> bool {
        matches!(
            self,
            Call::VmConsole
                | Call::VmScreen
                | Call::VmDisks
                | Call::VmBackup
                | Call::BackupFilesOpen
                | Call::BackupFilesRead
                | Call::BackupCreate
                | Call::BackupRead
        )
    }

    /// Parses a method name (`VmCreate`) or a gRPC path (`/baton.admin.v1.Admin/VmCreate`).
    pub fn parse(text: &str) -> Option<Call> {
        let name = text.rsplit('/').next().unwrap_or(text);
        Call::ALL.iter().copied().find(|call| call.as_str() == name)
    }
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}
