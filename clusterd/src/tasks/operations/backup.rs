//! Creates, verifies, prunes and deletes VM backups on a volume.

use cluster_model::operations::{
    BackedUpDisk, Report, Repository, Retention, Task, TrashAction, health,
};
use cluster_model::{Name, SnapshotId, VolumeId, counted};
use host_util::failpoint;
use tokio::sync::mpsc;
use vm_backup::{DiskBackup, DiskPlan, Layer, Manifest};

use super::attempt::files_of;
use super::bandwidth::Pacer;
use super::{Attempt, Describe, Fault, keys, repository, source, stream};
use crate::resources::host::broker::DiskPart;

/// Extents that wait for slow storage.
const QUEUED_MAX: usize = 4;

fn repository_on(attempt: &Attempt, volume: VolumeId) -> Result<vm_backup::Repository, Fault> {
    let files = files_of(&attempt.member, volume)?;
    let state = attempt.member.state();
    let period_s = state.settings.trash_retention_s;
    let has_trash = state.has_repository_records() && period_s > 0;
    let repository = repository::of_vm(files, attempt.operation.subject.as_str());
    Ok(repository.with_trash(has_trash.then(|| (attempt.node.clock().wall_ms(), period_s))))
}

pub(super) async fn create(
    attempt: &Attempt,
    volume: VolumeId,
    full: bool,
    describe: Describe,
) -> Result<Report, Fault> {
    let (operation, state) = (attempt.current()?, attempt.member.state());
    let vm = state.vm_of_operation(&operation);
    let snapshot = state.snapshot_of_operation(&operation);
    let (vm, snapshot) = vm.zip(snapshot).ok_or_else(Fault::superseded)?;
    let (repository, name) = (repository_on(attempt, volume)?, operation.backup_name());
    let repository = repository.with_key(keys::of_volume(&attempt.member, volume).await?);
    let repository = repository.with_compression(operation.copy.compress);
    let trackers = state.earlier_trackers(&operation);
    let tracker_names: Vec<String> = trackers.iter().map(|it| it.name.to_string()).collect();
    let place = |disk: &cluster_model::Disk| {
        let from = if operation.copy.excluded_disks.contains(&(vm.id, disk.id)) {
            DiskBackup::EXCLUDED.to_owned()
        } else {
            format!("{}:{}", state.volume_label(disk.volume), disk.path)
        };
        (from, disk.size_bytes)
    };
    let places: Vec<_> = vm.disks.iter().map(place).collect();
    let plan = repository.plan((&name, operation.attempt), &places, &tracker_names, full);
    let mut plan = plan.await?;
    let since = trackers
        .iter()
        .find(|it| Some(it.name.as_str()) == plan.since.as_deref());
    let mut since = since.map(|tracker| tracker.id);
    // A stale tracker starts a new chain. If this node cannot check it, the reader does, and sends the whole disk.
    let (broker, me) = (&attempt.member.host.broker, attempt.member.me.node);
    for (disk, (from, _)) in places.iter().enumerate() {
        let part = DiskPart {
            disk,
            snapshot: snapshot.id,
            since,
            offset: 0,
        };
        if since.is_some()
            && from != DiskBackup::EXCLUDED
            && source::reader(&state, &operation, disk, me) == Some(me)
            && broker.is_tracker_stale(&state, vm, &part).await?
        {
            let full_plan =
                repository.plan((&name, operation.attempt), &places, &tracker_names, true);
            plan = full_plan.await?;
            since = None;
        }
    }
    let mut disks: Vec<DiskBackup> = Vec::new();
    for (number, disk) in plan.disks.iter().enumerate() {
        let earlier = operation.backed_up.get(&(number as u32));
        let before_bytes = disks.iter().map(|disk| disk.size_bytes).sum();
        disks.push(match earlier.and_then(|earlier| reuse(disk, earlier)) {
            // The volume's key may have changed since that attempt.
            Some(written) if repository.open(&written).await.is_ok() => written,
            _ => copy(attempt, &repository, (number, disk), since, before_bytes).await?,
        });
    }
    let manifest = Manifest {
        version: Manifest::VERSION,
        name,
        vm: operation.subject.to_string(),
        origin: state
            .has_repository_records()
            .then(|| state.backup_origin(vm.id)),
        taken_at: proto::instant::utc(snapshot.at_ms),
        quiesced: snapshot.quiesced,
        schedule: operation
            .schedule
            .as_ref()
            .map(|(name, _)| name.to_string()),
        changes: operation.tracker_name(),
        spec: describe(&state, vm),
        disks,
        sequence: None,
        encryption: None,
        checksum: None,
    };
    // A verification may have found damage in the base meanwhile. The next attempt then makes a full backup.
    if plan.since.is_some()
        && let Some(problem) = repository.files().await?.problem(&manifest)
    {
        let error = format!("the previous backup cannot be extended: {problem}");
        return Err(Fault::Transient(error));
    }
    let mut summary = repository.append(manifest).await?.summary();
    if let Some((schedule, retention)) = &operation.schedule {
        // The backup is good even if older ones cannot be removed.
        let pruned = prune(attempt, volume, *retention, Some(schedule)).await;
        let pruned = match pruned {
            Ok(pruned) => pruned,
            Err(fault) => {
                report_pruned(attempt, Some(fault.to_string())).await?;
                format!("pruning failed: {fault}")
            }
        };
        summary = format!("{summary}; {pruned}");
    }
    Ok(Report::Finish {
        summary,
        replaces: plan.replaces.and_then(|name| Name::new(name).ok()),
        content: None,
    })
}

/// The file of an earlier attempt, if it has the base that this one has chosen.
fn reuse(plan: &DiskPlan, earlier: &BackedUpDisk) -> Option<DiskBackup> {
    let layer = Layer {
        file: earlier.file.clone(),
        file_bytes: Some(earlier.file_bytes),
        checksum: Some(earlier.checksum.clone()),
    };
    Some(plan.written(layer, earlier.copied_bytes)).filter(|it| it.based_on == earlier.based_on)
}

async fn copy(
    attempt: &Attempt,
    repository: &vm_backup::Repository,
    (number, plan): (usize, &DiskPlan),
    since: Option<SnapshotId>,
    before_bytes: u64,
) -> Result<DiskBackup, Fault> {
    let (send, extents) = mpsc::channel(QUEUED_MAX);
    let feed = async move {
        if plan.from == DiskBackup::EXCLUDED {
            return Ok(());
        }
        let mut source = source::open(attempt, number, since, 0);
        let mut pacer = Pacer::new();
        while let Some(extent) = source.next().await? {
            pacer
                .admit(
                    attempt.operation.copy.bandwidth_max_bytes_s,
                    extent.data.len(),
                )
                .await;
            attempt.set_progress(before_bytes + extent.offset + extent.length);
            stream::send(&send, extent).await?;
        }
        Ok(())
    };
    let write = async { Ok::<_, Fault>(repository.write_disk(plan, extents).await?) };
    // The writer comes first, so that its error is the one reported.
    let (written, ()) = tokio::try_join!(biased; write, feed)?;
    let file = BackedUpDisk {
        file: written.layer.file.clone(),
        file_bytes: written.layer.file_bytes.unwrap_or_default(),
        copied_bytes: written.copied_bytes,
        checksum: written.layer.checksum.clone().unwrap_or_default(),
        based_on: written.based_on.clone(),
    };
    let disk = number as u32;
    attempt.report(Report::BackedUp { disk, file }).await?;
    failpoint::reach("operation.after_disk").await?;
    Ok(written)
}

/// Removes what an unsuccessful backup has written.
pub(super) async fn clean_up(attempt: &Attempt) -> Result<(), Fault> {
    if let Task::Backup {
        to: Some(volume), ..
    } = attempt.operation.task
    {
        let name = attempt.operation.backup_name();
        repository_on(attempt, volume)?.clean_up(&name).await?;
    }
    Ok(())
}

pub(super) async fn verify(
    attempt: &Attempt,
    from: &Repository,
    vm: &Name,
    backup: &str,
) -> Result<String, Fault> {
    let files = repository::files(&attempt.member, from).await?;
    let repository = repository::of_vm(files, vm.as_str());
    if attempt.operation.task.is_scheduled_verification() {
        let progress = |done_bytes, total_bytes| {
            attempt.set_total(total_bytes);
            attempt.set_progress(done_bytes);
        };
        let count = repository.verify_all(vm.as_str(), progress).await?;
        return Ok(format!("found no damage in {}", counted(count, "backup")));
    }
    let manifest = repository.manifest(backup).await?;
    let sizes = manifest.disks.iter().map(|disk| disk.size_bytes);
    attempt.set_total(sizes.fold(0, u64::saturating_add));
    let progress = |bytes| attempt.set_progress(bytes);
    Ok(repository.verify(&manifest, progress).await?.to_owned())
}

/// Applies a retention to the backups of one schedule, or to all. Backups that are being read stay.
pub(super) async fn prune(
    attempt: &Attempt,
    volume: VolumeId,
    retention: Retention,
    schedule: Option<&Name>,
) -> Result<String, Fault> {
    let (mut repository, vm) = (
        repository_on(attempt, volume)?,
        attempt.operation.subject.as_str(),
    );
    let listing = repository.list(Some(vm)).await?;
    let retention = repository::retention(retention);
    let state = attempt.member.state();
    if let Some((name, known)) =
        schedule.and_then(|it| state.operations.schedules.get_key_value(it))
    {
        repository
            .note_retention(name.as_str(), retention, known.spec.every_s, &listing)
            .await?;
    }
    let state = attempt.member.state();
    let read = state
        .open_operations()
        .filter_map(|it| it.task.backup_read());
    let read: Vec<&str> = read.map(|(backup, _)| backup).collect();
    let may_expire = |backup: &Manifest| {
        let is_ours = schedule.is_none_or(|it| backup.schedule.as_deref() == Some(it.as_str()));
        is_ours && !read.contains(&backup.name.as_str())
    };
    let now_ms = attempt.node.clock().wall_ms();
    let verdicts = listing.judge_at(now_ms, retention, may_expire);
    let removed = repository.prune(vm, &listing, &verdicts).await?;
    report_pruned(attempt, None).await?;
    let mut summary = format!("removed {}", counted(removed.len(), "expired backup"));
    let left = listing.backups.iter();
    let left = left.filter(|backup| !removed.contains(&backup.name));
    if let count @ 1.. = left.filter(|it| it.is_dated_after(now_ms)).count() {
        let backups = counted(count, "backup");
        summary += &format!("; warning: {backups} dated in the future; check the clocks");
    }
    Ok(summary)
}

pub(super) async fn delete(
    attempt: &Attempt,
    volume: VolumeId,
    backup: &str,
) -> Result<String, Fault> {
    let repository = repository_on(attempt, volume)?;
    let summary = repository.delete(backup).await?;
    let vm = attempt.operation.subject.as_str();
    let obstacle = repository.list(Some(vm)).await?.check_manifests().err();
    report_pruned(attempt, obstacle.map(|error| error.to_string())).await?;
    Ok(summary.to_owned())
}

pub(super) async fn change_trash(
    attempt: &Attempt,
    volume: VolumeId,
    action: &TrashAction,
) -> Result<String, Fault> {
    let repository = repository_on(attempt, volume)?;
    let mut entries = repository.trash().await?;
    let now_ms = attempt.node.clock().wall_ms();
    match action {
        TrashAction::Undelete(backup) => {
            repository.undelete(backup).await?;
            return Ok("restored".into());
        }
        TrashAction::Purge(backups) => entries.retain(|it| backups.contains(&it.name)),
        TrashAction::Expire => entries = repository.expired_trash(now_ms).await?,
    }
    repository
        .purge(attempt.operation.subject.as_str(), &entries)
        .await?;
    Ok(format!(
        "permanently deleted {}",
        counted(entries.len(), "backup")
    ))
}

async fn report_pruned(attempt: &Attempt, error: Option<String>) -> Result<(), Fault> {
    if !health::records_prunes(&attempt.member.state()) {
        return Ok(());
    }
    attempt.report(Report::Pruned { error }).await
}
