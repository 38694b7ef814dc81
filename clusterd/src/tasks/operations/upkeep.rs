//! Visits the backups on the volumes that this node inspects: writes missing [key records](super::key_record), counts
//! the time that backups spend in the trash, and starts the operations that delete the expired ones.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use cluster_model::operations::{OperationCommand, Task, TrashAction};
use cluster_model::{ClusterState, Command, Name, NodeId, VolumeId};

use super::attempt::files_of;
use super::{Fault, key_record, repository};
use crate::member::{Member, NodeHandle};

const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// A visit lists the directory of every VM, so visits are rare unless the trash's period is short.
const VISIT_INTERVAL_S_MAX: u32 = 3_600;

/// The volumes and VM names that have expired backups in the trash.
type Expired = BTreeSet<(VolumeId, Name)>;

pub(crate) async fn run(node: NodeHandle) {
    // The end of each volume's last visit, and the trash's period at that time.
    let mut visits = BTreeMap::<VolumeId, (Instant, u32)>::new();
    let mut expired = Expired::new();
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let Some(member) = node.member() else {
            continue;
        };
        let volumes = inspected(&member.state(), member.me.node);
        let period_s = member.state().settings.trash_retention_s;
        let interval_s = match period_s {
            0 => VISIT_INTERVAL_S_MAX,
            _ => (period_s / 10).min(VISIT_INTERVAL_S_MAX),
        };
        visits.retain(|volume, _| volumes.contains(volume));
        for volume in volumes {
            let last = visits.get(&volume).copied();
            let elapsed_s = last.map_or(0, |(at, _)| at.elapsed().as_secs() as u32);
            if last.is_some_and(|(_, then_s)| then_s == period_s) && elapsed_s < interval_s {
                continue;
            }
            // Without a quorum, another node may be counting the same time.
            if member.log.raft.read_index().await.is_err() {
                visits.clear();
                break;
            }
            let now_ms = node.clock().wall_ms();
            if let Err(fault) = visit(&member, volume, elapsed_s, now_ms, &mut expired).await {
                tracing::warn!(%volume, %fault, "cannot check the backups on a volume");
            }
            visits.insert(volume, (Instant::now(), period_s));
        }
        expire_next(&member, &mut expired).await;
    }
}

fn inspected(state: &ClusterState, me: NodeId) -> Vec<VolumeId> {
    let volumes = state.volumes.values().filter(|volume| {
        state.has_repository_records()
            && !volume.is_device()
            && !state.is_borrowed(volume.id)
            && state.backup_inspector(volume.id) == Some(me)
    });
    volumes.map(|volume| volume.id).collect()
}

async fn visit(
    member: &Member,
    volume: VolumeId,
    elapsed_s: u32,
    now_ms: u64,
    expired: &mut Expired,
) -> Result<(), Fault> {
    let (files, state) = (files_of(member, volume)?, member.state());
    let vms = repository::vm_names(&files).await?;
    if (!vms.is_empty() || state.operations.key_of_volume(volume).is_some())
        && let Err(fault) = key_record::reconcile(member, volume).await
    {
        tracing::warn!(%volume, %fault, "cannot confirm a volume's backup key");
    }
    for vm in vms {
        let repository = repository::of_vm(files.clone(), &vm);
        let due = match repository.age_trash(elapsed_s).await {
            Ok(None) => continue,
            Ok(Some(_)) => repository.expired_trash(now_ms).await,
            Err(error) => Err(error),
        };
        match due.map_err(Fault::from) {
            Ok(due) if !due.is_empty() => {
                expired.extend(Name::new(vm).map(|vm| (volume, vm)));
            }
            Ok(_) => {}
            Err(fault @ Fault::Transient(_)) => return Err(fault),
            Err(fault) => {
                tracing::warn!(%volume, %vm, %fault, "cannot age the backups in the trash")
            }
        }
    }
    Ok(())
}

/// Starts one operation at a time, which leaves room for those of users. The next visit repeats one that is refused.
async fn expire_next(member: &Member, expired: &mut Expired) {
    let state = member.state();
    if state
        .open_operations()
        .any(|it| it.task.expires_trash_of().is_some())
    {
        return;
    }
    let Some((volume, vm)) = expired.pop_first() else {
        return;
    };
    let action = TrashAction::Expire;
    let command = Command::Operation(Box::new(OperationCommand::Start {
        task: Box::new(Task::BackupTrash { vm, volume, action }),
        client_key: None,
        resume: false,
    }));
    if let Err(error) = member.log.propose_own(command).await {
        tracing::debug!(%volume, %error, "cannot delete expired backups yet");
    }
}
