//! Maps every REST route to a call of the gRPC API.
//!
//! Parameters, bodies and replies follow from the call's messages. Fields that a route neither binds nor fixes are
//! query parameters if it has no body, and members of the JSON body otherwise.

use super::route::Reply::{
    Collected, Download, EventStream, FirstOf, Found, Last, Upload, Waited, WebSocket,
};
use super::route::{Route, delete, get, patch, post, put};

/// Calls without a route of their own, each with the reason.
#[cfg(test)]
pub const NOT_ROUTED: &[(&str, &str)] = &[
    (
        "ClusterInit",
        "a node has no certificate until it is in a cluster",
    ),
    (
        "NodeJoin",
        "a node has no certificate until it is in a cluster",
    ),
    (
        "BackupRestore",
        "a node has no certificate until it is in a cluster",
    ),
    (
        "VmBackup",
        "a binary stream for clients that write backups themselves",
    ),
    ("VmDisks", "carries NBD"),
    ("VmExport", "of use only with VmDisks"),
    (
        "ImageImport",
        "the resumable form of PUT /v1/images/{image}",
    ),
    ("VmImport", "of use only with OperationUpload"),
    ("ValidationStart", "of use only with OperationUpload"),
    ("OperationUpload", "a resumable binary stream"),
    (
        "OperationReport",
        "for clients that write backups themselves",
    ),
    ("OperationRead", "only for nodes"),
    (
        "SignInLinkCreate",
        "a browser session must not be able to extend itself",
    ),
    ("SignIn", "POST /v1/session, which sets a cookie"),
    ("SignInMethods", "GET /v1/session/methods, without a token"),
    ("SignOut", "DELETE /v1/session, which clears the cookie"),
];

/// All routes that call the gRPC API.
#[rustfmt::skip]
pub fn routes() -> Vec<Route> {
    vec![
        get("/v1/session", "SessionGet"),
        get("/v1/version", "Version"),
        get("/v1/cluster", "ClusterStatus"),
        get("/v1/cluster/capacity", "Capacity"),
        post("/v1/cluster/cpu-report", "CpuReport"),
        get("/v1/cluster/plan", "PlanExport"),
        post("/v1/cluster/shutdown", "ClusterShutdown"),
        post("/v1/cluster/resume", "ClusterResume"),
        post("/v1/cluster/silence", "AlertSilence"),
        get("/v1/cluster/upgrade", "UpgradeStatus"),
        post("/v1/cluster/upgrade/finalize", "UpgradeFinalize"),
        get("/v1/settings", "SettingsGet").returns("settings"),
        patch("/v1/settings", "SettingsSet").body("settings").takes("prune").returns("settings"),

        get("/v1/nodes", "NodeList"),
        get("/v1/nodes/{node}", "NodeList").replies(Found("nodes")).named("NodeGet", "Returns a node."),
        delete("/v1/nodes/{node}", "NodeRemove"),
        get("/v1/nodes/{node}/checks", "NodeCheck"),
        get("/v1/nodes/{node}/drain", "NodeDrainStatus"),
        post("/v1/nodes/{node}/drain", "NodeDrain"),
        post("/v1/nodes/{node}/drain-remote", "NodeDrainRemote"),
        post("/v1/nodes/{node}/cordon", "NodeCordon"),
        post("/v1/nodes/{node}/uncordon", "NodeUncordon"),
        post("/v1/nodes/{node}/confirm-off", "NodeConfirmOff"),
        post("/v1/nodes/{node}/rename", "NodeRename"),
        patch("/v1/nodes/{node}/labels", "NodeLabel"),
        get("/v1/join-tokens", "JoinTokenList"),
        post("/v1/join-tokens", "NodeAdd"),
        delete("/v1/join-tokens/{id}", "JoinTokenRevoke"),

        get("/v1/vms", "VmList").fixes("name", ""),
        post("/v1/vms", "VmCreate").returns("vm").creates(),
        get("/v1/vms/{vm:name}", "VmList").replies(FirstOf("vms"))
            .omits("page").omits("tags").omits("uuid").named("VmGet", "Returns a VM by its name or UUID."),
        put("/v1/vms/{vm:name}", "VmApply").updates("spec"),
        patch("/v1/vms/{vm:name}", "VmSet").updates("spec").omits("if_defined").returns("vm"),
        delete("/v1/vms/{vm:name}", "VmDelete").omits("if_defined"),
        post("/v1/vms/{vm:name}/forget", "VmForget"),
        post("/v1/vms/{vm:name}/start", "VmStart").returns("vm"),
        post("/v1/vms/{vm:name}/stop", "VmStop").returns("vm"),
        post("/v1/vms/{vm}/shutdown", "VmShutdown"),
        power("/v1/vms/{vm:name}/pause", "pause", "VmPause", "Pauses a VM."),
        power("/v1/vms/{vm:name}/resume", "resume", "VmResume", "Resumes a paused VM."),
        power("/v1/vms/{vm:name}/reset", "reset", "VmReset", "Resets a VM immediately."),
        power("/v1/vms/{vm:name}/reboot", "reboot", "VmReboot", "Asks a guest to reboot."),
        post("/v1/vms/{vm:name}/migrate", "VmMigrate"),
        post("/v1/vms/{vm:migration.name}/migrate-remote", "VmMigrateRemote"),
        post("/v1/vms/{vm}/move-disks", "VmMoveDisks"),
        post("/v1/vms/{vm}/unlink", "VmUnlink"),
        post("/v1/vms/{vm}/clone", "VmClone"),
        get("/v1/vms/{vm}/disks", "VmDiskList"),
        get("/v1/vms/{vm}/disks/{disk}", "VmDiskList").replies(Found("disks"))
            .named("VmDiskGet", "Returns a disk by its serial number, such as `disk-0`."),
        put("/v1/vms/{vm}/disks/{disk:name}", "VmDiskSet").body("spec").updates("spec")
            .named("VmDiskSet", "Adds, changes or grows a disk."),
        delete("/v1/vms/{vm}/disks/{disk:name}", "VmDiskSet").omits("spec").omits("if_defined").fixes("detach", "true")
            .named("VmDiskDelete", "Detaches a disk, and keeps its file."),
        post("/v1/vms/{vm:name}/disks/{disk}/resize", "VmResize").returns("vm"),
        post("/v1/vms/{vm:name}/prepare", "VmPrepare").returns("vm"),
        get("/v1/vms/{vm:name}/load", "VmLoad").fixes("local_only", "false"),
        get("/v1/vms/{vm:name}/history", "VmHistory"),
        get("/v1/vms/{vm:name}/console", "VmConsole").replies(WebSocket).omits("data"),
        get("/v1/vms/{vm:name}/screen", "VmScreen").replies(WebSocket).omits("data"),

        snapshot(put("/v1/vms/{vm:name}/snapshots/{snapshot}", "VmSnapshot"), "take")
            .named("SnapshotCreate", "Takes a snapshot of a VM's disks."),
        snapshot(put("/v1/vms/{vm:name}/snapshots/{snapshot}/memory", "VmSnapshot"), "take-with-memory")
            .named("SnapshotCreateWithMemory", "Takes a snapshot of a VM's disks and memory."),
        snapshot(delete("/v1/vms/{vm:name}/snapshots/{snapshot}", "VmSnapshot"), "delete")
            .named("SnapshotDelete", "Deletes a snapshot."),
        snapshot(post("/v1/vms/{vm:name}/snapshots/{snapshot}/revert", "VmSnapshot"), "revert")
            .named("SnapshotRevert", "Reverts a stopped VM's disks to a snapshot."),
        snapshot(post("/v1/vms/{vm:name}/snapshots/{snapshot}/resume", "VmSnapshot"), "resume")
            .named("SnapshotResume", "Reverts a stopped VM to a snapshot with memory, from which its next start resumes."),
        snapshot(post("/v1/vms/{vm:name}/cancel-revert", "VmSnapshot"), "stay").omits("snapshot")
            .named("SnapshotCancelRevert", "Cancels a revert that has not happened yet."),
        put("/v1/vms/{vm}/snapshots/{snapshot}/description", "SnapshotDescribe").returns("vm"),
        get("/v1/snapshot-schedules", "SnapshotScheduleList"),
        get("/v1/snapshot-schedules/{schedule}", "SnapshotScheduleList").replies(Found("schedules"))
            .named("SnapshotScheduleGet", "Returns a snapshot schedule."),
        put("/v1/snapshot-schedules/{schedule:name}", "SnapshotScheduleSet").body("spec").updates("spec").takes("prune")
            .named("SnapshotScheduleSet", "Adds or changes a snapshot schedule."),
        delete("/v1/snapshot-schedules/{schedule:name}", "SnapshotScheduleSet").omits("spec").fixes("keep_absent_vms", "false").omits("prune")
            .named("SnapshotScheduleDelete", "Removes a snapshot schedule, and keeps its snapshots."),

        post("/v1/vms/{vm}/backups", "VmBackupCreate").fixes("client_key", "").fixes("resume", "false"),
        post("/v1/vms/{vm}/backups/prune", "VmBackupPrune"),
        get("/v1/backups", "VmBackupList"),
        delete("/v1/backups/{backup}", "VmBackupDelete"),
        post("/v1/backups/{backup}/undelete", "VmBackupUndelete"),
        post("/v1/volumes/{volume}/purge-backups", "VmBackupPurge"),
        post("/v1/backups/{backup}/verify", "VmBackupVerify"),
        post("/v1/backups/{backup}/files/open", "BackupFilesOpen"),
        get("/v1/backups/{backup}/files", "BackupFilesList"),
        get("/v1/backups/{backup}/files/content", "BackupFilesRead").replies(Download),
        post("/v1/backups/{backup}/restore", "VmRestore").fixes("manifest_json", "").fixes("client_key", ""),
        get("/v1/backup-keys", "BackupKeyList"),
        post("/v1/backup-keys", "BackupKeyAdd"),
        delete("/v1/backup-keys/{id}", "BackupKeyRemove"),
        put("/v1/volumes/{volume}/backup-key", "BackupKeyUse"),
        get("/v1/schedules", "ScheduleList"),
        get("/v1/schedules/{schedule}", "ScheduleList").replies(Found("schedules"))
            .named("ScheduleGet", "Returns a backup schedule."),
        put("/v1/schedules/{schedule:name}", "ScheduleSet").body("spec").updates("spec").takes("prune")
            .named("ScheduleSet", "Adds or changes a backup schedule."),
        delete("/v1/schedules/{schedule:name}", "ScheduleSet").omits("spec").fixes("keep_absent_vms", "false").omits("prune")
            .named("ScheduleDelete", "Removes a backup schedule, and keeps its backups."),

        get("/v1/migrations", "MigrationList"),
        get("/v1/migrations/{migration}", "MigrationWatch").named("MigrationGet", "Returns a migration."),
        get("/v1/migrations/{migration}/watch", "MigrationWatch").replies(EventStream),
        post("/v1/migrations/{migration}/cancel", "MigrationCancel"),
        post("/v1/migrations/{migration}/limit", "MigrationLimit"),
        post("/v1/migrations/{migration}/resolve", "MigrationResolve"),

        get("/v1/replicas", "ReplicaList"),
        post("/v1/replicas", "ReplicaCreate"),
        post("/v1/replicas/set", "ReplicaSet"),
        post("/v1/replicas/delete", "ReplicaDelete"),
        post("/v1/replicas/test", "ReplicaTest"),
        post("/v1/replicas/switch", "ReplicaSwitch"),
        post("/v1/replicas/failover", "ReplicaFailover"),
        post("/v1/replicas/verify", "ReplicaVerify"),

        get("/v1/operations", "OperationList"),
        get("/v1/operations/{id}", "OperationWatch").named("OperationGet", "Returns an operation."),
        get("/v1/operations/{id}/wait", "OperationWatch").replies(Waited)
            .named("OperationWait", "Returns an operation when it has ended, or as it is after the timeout."),
        get("/v1/operations/{id}/watch", "OperationWatch").replies(EventStream),
        post("/v1/operations/{id}/cancel", "OperationCancel"),

        get("/v1/volumes", "VolumeList"),
        post("/v1/volumes", "VolumeAdd"),
        get("/v1/volumes/{volume}", "VolumeList").replies(Found("volumes")).named("VolumeGet", "Returns a volume."),
        patch("/v1/volumes/{volume:name}", "VolumeSet"),
        delete("/v1/volumes/{volume:name}", "VolumeRemove"),
        post("/v1/volumes/{volume:name}/check", "VolumeCheck"),
        post("/v1/volumes/{volume}/share", "VolumeShare"),
        post("/v1/volumes/{volume}/take-over", "RemoteTakeOver"),
        get("/v1/volumes/{volume:name}/files", "VolumeFiles").omits("measure").omits("paths"),
        post("/v1/volumes/{volume}/files/leave", "VolumeFileLeave"),
        get("/v1/trash", "TrashList"),
        post("/v1/trash/restore", "TrashRestore"),
        post("/v1/trash/empty", "TrashEmpty"),
        get("/v1/leases", "LeaseList"),

        get("/v1/images", "ImageList"),
        get("/v1/images/{image}", "ImageList").replies(Found("images")).named("ImageGet", "Returns an image."),
        put("/v1/images/{image:begins.name}", "ImagePut").replies(Upload)
            .omits("begins.size_bytes").omits("begins.as_disk").omits("begins.from")
            .named("ImageUpload", "Creates or repairs an image from an ISO, raw or qcow2 file in the request body."),
        delete("/v1/images/{image:name}", "ImageDelete"),
        post("/v1/images/{image:name}/from-vm", "ImageCreate"),
        post("/v1/images/{image:name}/download", "ImageDownload"),
        post("/v1/images/{image:name}/move", "ImageMove"),
        post("/v1/images/{image:name}/verify", "ImageVerify").replies(Last),

        get("/v1/networks", "NetworkList"),
        get("/v1/networks/{network}", "NetworkList").replies(Found("networks")).omits("check")
            .named("NetworkGet", "Returns a VM network."),
        put("/v1/networks/{network:network.name}", "NetworkSet").body("network").updates("network").fixes("remove", "false")
            .named("NetworkSet", "Adds or changes a VM network."),
        delete("/v1/networks/{network:network.name}", "NetworkSet").omits("network").fixes("remove", "true")
            .named("NetworkDelete", "Removes a VM network."),

        get("/v1/rules", "RuleList"),
        get("/v1/rules/{rule}", "RuleList").replies(Found("rules")).named("RuleGet", "Returns a placement rule."),
        put("/v1/rules/{rule:rule.name}", "RuleSet").body("rule").updates("rule").fixes("remove", "false")
            .named("RuleSet", "Adds or changes a placement rule."),
        delete("/v1/rules/{rule:rule.name}", "RuleSet").omits("rule").fixes("remove", "true")
            .named("RuleDelete", "Removes a placement rule."),

        get("/v1/balance", "BalanceStatus"),
        post("/v1/balance/run", "BalanceRun"),
        post("/v1/balance/run-remote", "BalanceRemote"),
        get("/v1/ha", "HaStatus"),
        get("/v1/ha/simulate", "HaSimulate"),
        post("/v1/ha/disarm", "HaDisarm"),
        post("/v1/ha/arm", "HaArm"),

        get("/v1/remotes", "RemoteList"),
        post("/v1/remotes", "RemoteAdd").updates("allowance"),
        put("/v1/remotes/{remote:name}/allowance", "RemoteSet").body("allowance").updates("allowance"),
        delete("/v1/remotes/{remote:name}", "RemoteRemove"),
        post("/v1/remotes/{remote}/volumes", "VolumeAddShared").body("volume"),

        get("/v1/events", "Events").fixes("follow", "false").replies(Collected("events"))
            .named("EventList", "Lists the retained events, oldest first."),
        get("/v1/events/watch", "Events").fixes("follow", "true").replies(EventStream)
            .named("EventWatch", "Streams past and new events. Resume with `Last-Event-ID`."),
        get("/v1/why", "Why"),
        get("/v1/audit", "AuditList"),

        get("/v1/nodes/{node:name}/history", "NodeHistory"),
        get("/v1/volumes/{volume:name}/history", "VolumeHistory"),

        get("/v1/mail", "MailGet"),
        put("/v1/mail", "MailSet").requires("mail").updates("mail")
            .named("MailSet", "Sets the SMTP server and the recipients of alerts."),
        delete("/v1/mail", "MailSet").omits("mail").omits("password")
            .named("MailDelete", "Stops sending alerts by mail."),
        post("/v1/mail/test", "MailTest"),

        get("/v1/quotas", "QuotaList"),
        put("/v1/quotas/{tag}", "QuotaSet").body("quota").updates("quota")
            .named("QuotaSet", "Adds or changes a tag's quota."),
        delete("/v1/quotas/{tag}", "QuotaSet").omits("quota")
            .named("QuotaDelete", "Removes a tag's quota."),
        get("/v1/teams", "TeamList"),
        put("/v1/teams/{tag}", "TeamSet").body("lists").updates("lists")
            .named("TeamSet", "Sets the networks, VLANs and volumes that a team may use."),
        delete("/v1/teams/{tag}", "TeamSet").omits("lists")
            .named("TeamDelete", "Removes a team's lists."),

        get("/v1/tokens", "TokenList"),
        post("/v1/tokens", "TokenCreate"),
        delete("/v1/tokens/{id}", "TokenRevoke"),
        get("/v1/users", "UserList"),
        post("/v1/users", "UserAdd"),
        patch("/v1/users/{user:name}", "UserSet"),
        delete("/v1/users/{user:name}", "UserRemove"),
        get("/v1/sign-in", "SignInSettingsGet"),
        put("/v1/sign-in/directory", "DirectorySet").requires("directory").updates("directory")
            .named("DirectorySet", "Sets the LDAP or Active Directory servers."),
        delete("/v1/sign-in/directory", "DirectorySet").omits("directory").omits("bind_password").omits("skip_check")
            .named("DirectoryDelete", "Removes the directory, and ends its users' sessions."),
        post("/v1/sign-in/directory/check", "DirectoryCheck"),
        put("/v1/sign-in/oidc", "OidcSet").requires("oidc").updates("oidc")
            .named("OidcSet", "Sets the OpenID Connect provider."),
        delete("/v1/sign-in/oidc", "OidcSet").omits("oidc").omits("client_secret").omits("skip_check")
            .named("OidcDelete", "Removes the OpenID Connect provider, and ends its users' sessions."),
        get("/v1/ca", "CaShow"),
        post("/v1/ca/rotate", "CaRotate"),
        get("/v1/trusted-clusters", "TrustList"),
        put("/v1/trusted-clusters/{name}", "TrustAdd"),
        delete("/v1/trusted-clusters/{name}", "TrustRemove"),

        get("/v1/cluster-backups", "BackupList"),
        post("/v1/cluster-backups", "BackupCreate"),
        get("/v1/cluster-backups/{name}/data", "BackupRead"),
        post("/v1/cluster-backups/{name}/verify", "BackupVerify"),
    ]
}

fn power(
    path: &'static str,
    action: &'static str,
    id: &'static str,
    summary: &'static str,
) -> Route {
    post(path, "VmWish")
        .fixes("wish", action)
        .returns("vm")
        .named(id, summary)
}

fn snapshot(route: Route, action: &'static str) -> Route {
    let route = if action.starts_with("take") {
        route
    } else {
        route.omits("description")
    };
    route
        .fixes("action", action)
        .omits("changes_only")
        .omits("temporary")
        .returns("vm")
}
