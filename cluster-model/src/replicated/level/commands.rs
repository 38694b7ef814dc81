//! The levels of top-level commands.

use super::table::levels;
use crate::feature_levels::*;
use crate::replicated::audit::{Activity, ActivityReport};
use crate::replicated::command::{
    Command, ConditionalCommand, FoundFile, LunStep, PreparationStep, ReleaseReason, TrashCommand,
    VolumeChange,
};
use crate::replicated::state::{
    Account, Comparison, DiskChanges, FoundSnapshots, HostDaemons, HostedOsd, ImageFault,
    LunFileId, Mail, MailSecurity, NooutFlag, SignInMethod, VolumeKind, VolumeServers,
};

levels! {
    enum Command {
        InitCluster { id, name, broker_uid, node_name, address, level } = FIRST,
        JoinNode { token, secret_hash, name, address, key } = FIRST,
        Voters { voters } = FIRST,
        RemoveNode { node } = FIRST,
        RenameNode { node, name, frees_old_names } = NODE_NAMES,
        RegisterNode { node, incarnation, replaces, address, facts } = FIRST,
        Absent { node, incarnation, duration_ms } = FIRST,
        Returned { node, incarnation, absence } = FIRST,
        NodeLost { node, incarnation, why } = FIRST,
        HostOff { node, incarnation, says } = FENCING,
        StartDrain { node, reason, with_storage = STORAGE_MOVES } = FIRST,
        DrainTrouble { node, vm, reason, stuck } = FIRST,
        EndDrain { node } = FIRST,
        Uncordon { node, failback } = FIRST,
        StayAway { node, vm, reason } = FIRST,
        EndFailback { node } = FIRST,
        AddVolume {
            name, uuid, fence, settle_ms, size_bytes, nodes, tls_ca,
            url = DEVICES if VolumeKind::of(url).is_device(),
        } = FIRST,
        CertifyVolume { volume, fence, settle_ms } = FENCING,
        RelocateVolume { volume, url, tls_ca, fence, settle_ms } = VOLUME_ADDRESSES,
        RemoveVolume { volume } = FIRST,
        Redirect { volume, node, through, ticket, why } = REDIRECTS,
        CreateVm { name, spec, disks, desired } = FIRST,
        ChangeVm { vm, change } = FIRST,
        DefineVm { vm, expects, name, spec, disks } = DAILY_VERBS,
        Wish { vm, wish } = DAILY_VERBS,
        SetNetwork { name, network } = DAILY_VERBS,
        DeleteVm { vm, keep_disks } = FIRST,
        LeaveFile { volume, path, size_bytes, token, keep } = FIRST,
        Trash(command) = TRASH,
        Volume { volume, change } = FILE_RECORDS,
        SignIn(command) = SIGN_IN,
        Lun { volume, node, key, step } = LUNS,
        SetAccount { volume, account } = STORAGE_ACCOUNTS,
        SignedIn { volume, node, key, refusal } = STORAGE_ACCOUNTS,
        FileGone { volume, path, token } = FIRST,
        VolumeMeasured { volume, larger, comparison = COMPARED_RECORDS } = LOSSLESS_RECOVERY,
        SetDesired { vm, desired, forced, on } = FIRST,
        StopVm { vm, timeout_s } = GUEST_TIMEOUTS,
        ExportDisks { vm, on, ends } = EXPORTS,
        EndExport { vm, export } = EXCLUSIVE_EXPORTS,
        StartVm { vm, node, expects, why } = FIRST,
        DisksMade { vm, token } = FIRST,
        Activated { vm, node, token } = FIRST,
        Rebooted { vm, node, token, reboots } = FIRST,
        Release { vm, node, expects, reason } = FIRST,
        Rekey { vm, node, expects, above, settle, reason } = FIRST,
        GiveUp { vm, expects, why } = FIRST,
        Snapshot { vm, change } = SNAPSHOTS,
        GrowDisk { vm, disk, size_bytes } = GROWTH,
        DisksGrown { vm, token, sizes, told } = GROWTH,
        Prepare { vm, step } = PREPARED_DISKS,
        Hotplug { vm, token, step } = HOTPLUG,
        SwitchDisks { migration, expects } = IN_PLACE_MOVES,
        Image { name, change } = IMAGES,
        Operation(command) = OPERATIONS,
        Scheduling(command) = SCHEDULER,
        Remote(command) = REMOTES,
        Replica(command) = REPLICAS,
        QueueMigration { vm, to, options, cause, why } = FIRST,
        StartMigration { migration, expects, ticket } = FIRST,
        RenewMigrationToken { migration, burnt } = FIRST,
        Cutover { migration, expects, claimed, post_copy = POST_COPY } = FIRST,
        EndPostCopy { migration, lost } = POST_COPY,
        LeaveCopies { migration } = STORAGE_MOVES,
        AbortMigration { migration, reason } = FIRST,
        LimitMigration { migration, bandwidth_max_bytes_s } = TRANSPORTS,
        ReportMigration { migration, summary } = FIRST,
        SetSettings { settings } = FIRST,
        LongerLeasesEnded { since } = FIRST,
        SetRule { name, rule } = FIRST,
        SetMail { mail } = MAIL,
        SetQuota { tag, quota } = TEAMS,
        SetTeam { tag, team } = TEAM_ISOLATION,
        Conditional(command) = PRECONDITIONS,
        FoundTrust { authority, first_node_key } = FIRST,
        CreateJoinToken { id, node, role, secret_hash, expires_at_ms } = FIRST,
        RevokeJoinToken { id } = FIRST,
        CreateAccessToken { id, user, role, tags, secret_hash, expires_at_ms } = FIRST,
        RevokeAccessToken { id } = FIRST,
        RotateAuthority { expects, roots, issuing } = FIRST,
        RetireRoot { fingerprint } = FIRST,
        TrustCluster { name, cluster } = FIRST,
        DistrustCluster { name } = FIRST,
        SetAlert { kind, says } = FIRST,
        Recover { gone, heir, leaves_out, says } = FIRST,
        RaiseLevel { to } = FIRST,
        ReportActivity { node, reports } = AUDIT_DETAILS,
        Note { objects, severity, kind, detail, why } = FIRST,
    }
    struct ActivityReport = AUDIT_DETAILS { activity, person, at_ms, repeats }
    struct Activity = AUDIT_DETAILS { actor, token, from, method, object, target = AUDIT_TARGETS, reason, refused }
    struct Comparison = COMPARED_RECORDS { as_of, created, changed, unclaimed, backings = FILE_RECORDS, deleted_maps = FILE_RECORDS }
    enum VolumeChange {
        SetNodes { nodes } = FILE_RECORDS,
        SetServers { nodes } = VOLUME_SERVERS,
        SetCache { is_protected } = SAFE_DEFAULTS,
        SetCompression { compresses } = SAFE_DEFAULTS,
        RisksTested { risks } = SAFE_DEFAULTS,
        CephFound { servers } = VOLUME_SERVERS,
        Noout { flag, set } = VOLUME_SERVERS,
        AdoptImage { name, kind, path, size_bytes, token, checksum } = FILE_RECORDS,
        ImageChecked { token, fault } = FILE_RECORDS,
        ForgetMap { disk } = FILE_RECORDS,
        SnapshotsFound { vm, as_of, found } = FILE_RECORDS,
        ReplicaFound { vm, as_of, found } = SAFE_DEFAULTS,
        RecoverVm {
            vm, snapshots, reverts_to, revert_begun, resumes_from,
            awaits_reports = SAFE_DEFAULTS, replica = SAFE_DEFAULTS,
        } = FILE_RECORDS,
    }
    struct VolumeServers = VOLUME_SERVERS { fsid, nodes }
    struct HostDaemons = VOLUME_SERVERS { monitors, managers, osds }
    struct HostedOsd = VOLUME_SERVERS { crush_host, memory_target_mib }
    struct NooutFlag = VOLUME_SERVERS { fsid, crush_host, node }
    struct FoundSnapshots = FILE_RECORDS { snapshots, reverts_to, revert_begun, is_unclaimed, names = SAFE_DEFAULTS }
    enum ImageFault { Missing = FILE_RECORDS, Damaged = FILE_RECORDS }
    struct DiskChanges = COMPARED_RECORDS { added, removed }
    enum PreparationStep {
        Request = PREPARED_DISKS,
        Begin { node, expects, above } = PREPARED_DISKS,
        Finish { node, expects, disks } = PREPARED_DISKS,
        Filled { node, expects, disk } = BACKED_DISKS,
        Abandon { node, expects, failure } = PREPARED_DISKS,
    }
    enum LunStep {
        Join { drained } = LUNS,
        Leave = LUNS,
        Expel { file, since } = LUNS,
        Abandon { file } = LUNS,
        Evicted { host } = LUNS,
        Reclaimed { host, unused } = LUNS,
        Refill { grants, used } = LUNS,
        Capacity { segments } = LUNS,
        Keep = LUNS,
        Found { files, free } = LUNS,
        Scanned { segments, damaged } = LUNS,
        Grown { since, segments } = LUNS,
        Create { nonce, token } = LUNS,
        Publish { file, name, replace } = LUNS,
        Lock { file, token } = LUNS,
        Unlock { file, since } = LUNS,
        Remove { file, token } = LUNS,
        Deleted { file, segments, is_last } = LUNS,
        Trim { trims, file, since, segments } = LUN_TRIMS,
        Trimmed { trims, segments } = LUN_TRIMS,
    }
    struct Mail = MAIL { host, port, security, ca_pem, user, password, sender, recipients }
    enum MailSecurity { StartTls = MAIL, Tls = MAIL, None = MAIL }
    struct Account = STORAGE_ACCOUNTS { user, method, key, sealed }
    enum SignInMethod { Password = STORAGE_ACCOUNTS, Keytab = STORAGE_ACCOUNTS, CephKey = STORAGE_ACCOUNTS }
    struct FoundFile = LUNS { id, name, token }
    struct LunFileId = LUNS { head, serial, nonce }
    enum ConditionalCommand {
        DeleteVm { vm, expects, keep_disks, purge } = PRECONDITIONS,
        AddNetwork { name, network } = PRECONDITIONS,
        AddRule { name, rule } = PRECONDITIONS,
        AddSchedule { name, spec } = PRECONDITIONS,
        AddSnapshotSchedule { name, spec } = PRECONDITIONS,
    }
    enum TrashCommand {
        PurgeVm { vm } = TRASH,
        RestoreVm { deletion, name } = TRASH,
        RestoreFile { volume, path } = TRASH,
        Empty { volume, through, path } = TRASH,
        Reclaim { volume, through } = TRASH,
        Age { since, elapsed_s } = TRASH,
    }
    enum ReleaseReason {
        Stopped = FIRST,
        StoppedUndrained = FIRST,
        ShutdownTimedOut = GUEST_TIMEOUTS,
        GuestShutDown = FIRST,
        GuestReset = FIRST,
        MonitorEnded(text) = FIRST,
        StartFailed(text) = FIRST,
        PathLost = FIRST,
        MemoryLost(text) = POST_COPY,
        NotItsDisks(text) = ASKS_FOR_DISKS,
    }
}
