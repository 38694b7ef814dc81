//! The levels of the types that describe migrations, drains, operations and moves between clusters.

use super::table::levels;
use crate::feature_levels::*;
use crate::replicated::command::operations::{KeyCommand, OperationCommand, Report};
use crate::replicated::command::remote::{
    Decision, Offer, OfferedVolume, Prepared, Received, RemoteCommand,
};
use crate::replicated::command::{HostStep, SchedulingCommand};
use crate::replicated::state::migration_summary::{MigrationSummary, Part, Round};
use crate::replicated::state::operations::{
    BackedUpDisk, Ending, Failure, NewVm, Repository, RestoreOptions, Retention, ScheduleSpec, Task,
};
use crate::replicated::state::operations::{
    CopyOptions, ImageSource, ScheduleOptions, SnapshotScheduleSpec, TimeZone, TrashAction,
};
use crate::replicated::state::remotes::{
    Allowance, Birth, ClusterIdentity, MoveKey, PeerNode, Target, VolumeOwner,
};
use crate::replicated::state::{DrainDeadline, MigrationCause, MigrationOptions, StorageMove};

levels! {
    enum OperationCommand {
        Start { task, client_key, resume } = OPERATIONS,
        Cancel { id } = OPERATIONS,
        SetSchedule { name, spec } = OPERATIONS,
        UpdateSchedule { name, spec } = BACKUP_COVERAGE,
        SetTimeZone { zone } = SAFE_DEFAULTS,
        RunSchedule { name, vm } = OPERATIONS,
        SetSnapshotSchedule { name, spec } = TEMPLATES,
        RunSnapshotSchedule { name, vm } = TEMPLATES,
        ExpireSnapshot { name, vm, snapshot } = TEMPLATES,
        Prepare { id } = OPERATIONS,
        Assign { id, after, node } = OPERATIONS,
        PowerOff { id } = OPERATIONS,
        End { id, ending } = OPERATIONS,
        Report { id, attempt, report } = OPERATIONS,
        RemoveTestVm { id } = VALIDATION,
        BeginFill { vm } = BACKED_DISKS,
        RunVerification { name, vm } = SCHEDULED_VERIFICATION,
        BackupKey(command) = BACKUP_KEYS,
        BackupLost { name, vm, backup, problem, intact_at_ms } = BACKUP_HEALTH,
    }
    enum KeyCommand {
        Add { id, secret } = BACKUP_KEYS,
        Use { volume, id } = BACKUP_KEYS,
        Remove { id } = BACKUP_KEYS,
    }
    struct RestoreOptions = RESTORE_OPTIONS { replaces, key, skips_space_check = SAFE_DEFAULTS, copy_of = SAFE_DEFAULTS }
    enum SchedulingCommand {
        StartDrains { nodes, reason, with_storage, deadline } = SCHEDULER,
        SetLabels { node, set, remove } = SCHEDULER,
        Cordon { node } = CORDONS,
        ShutDownCluster = CLUSTER_SHUTDOWN,
        StopForShutdown { vms } = CLUSTER_SHUTDOWN,
        ResumeCluster { since } = CLUSTER_SHUTDOWN,
        Silence { kind, duration_s } = PLANNED_MAINTENANCE,
        MissingBridges { node, bridges } = SCHEDULER,
        Restart { vm, expects, why } = SCHEDULER,
        Admit { vm } = SCHEDULER,
        ReleaseQuarantine { node } = SCHEDULER,
        Disarm { duration_s } = SCHEDULER,
        Arm { since } = SCHEDULER,
        CloseFailover { index } = SCHEDULER,
        HostShutdown { node, step } = LEARNER_SHUTDOWN,
        SetAddresses { node, addresses } = CLUSTER_NETWORKS,
        NodeIsolated { node, incarnation, is_alive, keep, why } = STORAGE_LEASES,
        UpdateIsolation { node, since, is_alive, release, why } = STORAGE_LEASES,
        LeaseRevoked { vm, node, token } = STORAGE_LEASES,
        UpdateAlert { kind, says } = ALERT_UPDATES,
    }
    enum HostStep {
        Drain = LEARNER_SHUTDOWN,
        Uncordon = LEARNER_SHUTDOWN,
        Stop { vm } = LEARNER_SHUTDOWN,
        Start { vm } = LEARNER_SHUTDOWN,
    }
    enum RemoteCommand {
        Invite { name, secret_hash, expires_at_ms, allowance } = REMOTES,
        Accept { name, secret_hash, identity } = REMOTES,
        Pair { name, identity, allowance } = REMOTES,
        Allow { name, allowance } = REMOTES,
        Update { identity } = REMOTES,
        Remove { name, force } = REMOTES,
        Lend { volume, cluster, is_lent } = REMOTES,
        Borrow { volume, owner } = REMOTES,
        Drain { node, reason, target } = REMOTES,
        Export { vm, target, options, cause } = REMOTES,
        Reserve { migration, prepared } = REMOTES,
        Copied { migration, bytes } = REMOTES,
        Commit { cluster, key, token } = REMOTES,
        Forget { migration } = REMOTES,
        TakeBack { migration } = REMOTES,
        Confirm { cluster, epoch, received } = REMOTES,
        Prepare { cluster, offer, node, ticket } = REMOTES,
        Complete { migration } = REMOTES,
        Decide { cluster, key, decision } = REMOTES,
        Abandon { cluster, epoch, committed } = REMOTES,
        Stall { migration, why } = REMOTES,
        Resolve { migration, keep, force } = REMOTES,
        ForgetVm { vm } = OWNER_RECORDS,
        AcquireVm { vm, above } = OWNER_RECORDS,
        TakeOver { cluster, above } = OWNER_RECORDS,
        AdoptFile { volume, path, size_bytes, token, since } = OWNER_RECORDS,
        ForgetFile { volume, path, cluster } = OWNER_RECORDS,
    }
    struct MigrationOptions = FIRST {
        channels, bandwidth_max_bytes_s, downtime_max_ms,
        hot_guest = HOT_GUESTS,
        transport = TRANSPORTS,
        storage = STORAGE_MOVES,
    }
    enum MigrationCause {
        Asked = FIRST,
        Drain(node) = FIRST,
        Balance = FIRST,
        Failback(node) = FIRST,
        MakeRoom(vm) = SCHEDULER,
        Repair = SCHEDULER,
    }
    struct MigrationSummary = FIRST {
        total_us, blackout_us, same_host, parts, claim_us, commit_us, predicted_blackout_us,
        why_stopped_copying, memory_total_bytes, sent_bytes, pages, zero_pages, rounds,
        transport = USED_TRANSPORTS,
    }
    enum Task {
        Clone { source, target } = OPERATIONS,
        Backup { vm, to, full } = OPERATIONS,
        Restore { backup, from, target, options = RESTORE_OPTIONS } = OPERATIONS,
        Verify { vm, backup, from } = OPERATIONS,
        Prune { vm, volume, retention } = OPERATIONS,
        ImportImage { name, kind, volume, size_bytes } = OPERATIONS,
        CreateImage { name, kind, volume, source } = TEMPLATES,
        MoveDisks { vm, to } = OPERATIONS,
        Shutdown { vm, timeout_s, force } = OPERATIONS,
        Apply { existing, target, sizes } = OPERATIONS,
        Validate { target, client_timeout_s } = VALIDATION,
        DeleteBackup { vm, volume, backup } = BACKUP_HEALTH,
        BackupTrash { vm, volume, action } = BACKUP_REPOSITORIES,
        ImportVm { target } = VM_IMPORTS,
        Fill { vm } = BACKED_DISKS,
    }
    struct ScheduleSpec = OPERATIONS {
        vms, tags, volume, every_s, offset_s, retention,
        verify_every_s = SCHEDULED_VERIFICATION,
        options = BACKUP_COVERAGE,
    }
    struct ScheduleOptions = BACKUP_COVERAGE { all_vms, time_zone, copy }
    struct CopyOptions = BACKUP_COVERAGE { excluded_disks, bandwidth_max_bytes_s, compress }
    struct TimeZone = BACKUP_COVERAGE { name, offsets }
    enum TrashAction {
        Undelete(backup) = BACKUP_REPOSITORIES,
        Purge(backups) = BACKUP_REPOSITORIES,
        Expire = BACKUP_REPOSITORIES,
    }
    struct SnapshotScheduleSpec = TEMPLATES { vms, tags, every_s, offset_s, retention }
    enum ImageSource { Disk { vm, snapshot, disk } = TEMPLATES, Url { url, checksum } = TEMPLATES, Moved = FILE_RECORDS }
    enum Ending {
        Succeeded(text) = OPERATIONS,
        Failed(failure) = OPERATIONS,
        Cancelled(text) = OPERATIONS,
    }
    enum Report {
        Progress { done_bytes, total_bytes } = OPERATIONS,
        Checkpoint { file, offset, complete } = OPERATIONS,
        Allocate { size_bytes } = TEMPLATES,
        BackedUp { disk, file } = OPERATIONS,
        Retry(text) = OPERATIONS,
        Fail(failure) = OPERATIONS,
        Finish { summary, replaces, content } = OPERATIONS,
        CleanedUp = OPERATIONS,
        Pruned { error } = BACKUP_HEALTH,
        Filled { disk, token } = BACKED_DISKS,
    }
    struct DrainDeadline = SCHEDULER { after_s, shutdown }
    struct Allowance = REMOTES { volumes, networks, directories, memory_mib, vcpus, storage_bytes }
    struct ClusterIdentity = REMOTES { id, name, roots, nodes }
    struct VolumeOwner = REMOTES { cluster, broker_uid }
    struct Target = REMOTES {
        cluster, node, name, with_storage, volumes, default_volume, networks, keeps_reserve,
    }
    struct Prepared = REMOTES { expects, reserved, ticket, node, address, copied }
    struct MoveKey = REMOTES { epoch, migration }
    struct Received = REMOTES { vms, last_token, primaries = SAFE_DEFAULTS }
    struct Offer = REMOTES {
        key, level, last_token, token, target, transport, node, is_live, name, birth, spec, pending,
        disks, snapshots, volumes, images, cpu, qemu_cpu, qemu_cpu_extras, generation, reverts_to,
        resumes_from, paused, balloon_mib,
        added = COMPUTE,
        used_bytes = SAFE_DEFAULTS,
    }
    enum Decision { Committed(token) = REMOTES, Aborted(text) = REMOTES, Unknown = REMOTES }
    struct StorageMove = STORAGE_MOVES { volume, in_place = IN_PLACE_MOVES }
    struct Part = FIRST { name, us }
    struct Round = FIRST { number, pages, zero_pages, bytes, duration_us, dirty_pages_after }
    struct NewVm = OPERATIONS { name, spec, disks, desired }
    enum Repository { Volume(volume) = OPERATIONS, Foreign { url, node } = OPERATIONS }
    struct Retention = OPERATIONS { last, daily, weekly, monthly }
    struct Failure = OPERATIONS { code, message }
    struct BackedUpDisk = OPERATIONS { file, file_bytes, copied_bytes, checksum, based_on }
    struct PeerNode = REMOTES { address, key, is_voter }
    struct Birth = REMOTES { cluster, vm }
    struct OfferedVolume = REMOTES { name, shared_uuid }
}
