//! Checks that the backups which schedules have recorded are still on their volumes, and reports those that are
//! [lost](cluster_model::operations::health). It reads manifests and file lengths, but no data.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use cluster_model::operations::health::{ExpectedBackup, FoundBackup, expected_backups};
use cluster_model::operations::{Operation, Task};
use cluster_model::{Command, OperationId};
use vm_backup::{Listing, Manifest, split_name};

use super::attempt::files_of;
use super::{Fault, repository};
use crate::member::{Member, NodeHandle};

/// The delay until the backups of a VM are inspected after an operation on them.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// All backups are inspected this often, because other programs can damage them too.
const FULL_PASS_INTERVAL: Duration = Duration::from_secs(600);

pub(crate) async fn run(node: NodeHandle) {
    let mut seen = BTreeSet::<OperationId>::new();
    let mut full_pass_at = Instant::now() + FULL_PASS_INTERVAL;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let Some(member) = node.member() else {
            continue;
        };
        let state = member.state();
        let records = state.operations.records.values();
        let ended: Vec<_> = records.filter(|it| !it.is_open()).collect();
        let new = ended.iter().filter(|it| !seen.contains(&it.id));
        let touched: BTreeSet<&str> = new.filter_map(|it| vm_touched(it)).collect();
        seen = ended.iter().map(|it| it.id).collect();
        let is_full_pass = Instant::now() >= full_pass_at;
        if is_full_pass {
            full_pass_at = Instant::now() + FULL_PASS_INTERVAL;
        } else if touched.is_empty() {
            continue;
        }
        let mut expected = expected_backups(&state, member.me.node);
        expected.retain(|it| is_full_pass || touched.contains(vm_of(&it.name)));
        inspect_all(&member, &expected).await;
    }
}

fn vm_of(backup: &str) -> &str {
    split_name(backup).map_or(backup, |(vm, _)| vm)
}

/// The VM name whose backups an operation has changed, or may have found damaged.
fn vm_touched(operation: &Operation) -> Option<&str> {
    match &operation.task {
        Task::Backup { to: Some(_), .. } | Task::Prune { .. } | Task::DeleteBackup { .. } => {
            Some(operation.subject.as_str())
        }
        Task::Verify { vm, .. } => Some(vm.as_str()),
        task => task.backup_read().map(|(backup, _)| vm_of(backup)),
    }
}

async fn inspect_all(member: &Member, expected: &[ExpectedBackup]) {
    // Each further request to a silent volume would wait for its timeout.
    let mut silent = BTreeSet::new();
    for backup in expected {
        if silent.contains(&backup.volume) {
            continue;
        }
        let found = match list(member, backup).await {
            Ok(found) => found,
            Err(fault) => {
                tracing::warn!(backup = backup.name, %fault, "cannot inspect a backup");
                if matches!(fault, Fault::Transient(_)) {
                    silent.insert(backup.volume);
                }
                continue;
            }
        };
        if let Some(loss) = backup.loss(&found) {
            let proposal = member.log.propose_own(Command::Operation(Box::new(loss)));
            if let Err(error) = proposal.await {
                tracing::debug!(backup = backup.name, %error, "cannot report a lost backup yet");
            }
        }
    }
}

/// Lists the backups with the VM name of the expected one, or only that one if it is intact.
async fn list(member: &Member, expected: &ExpectedBackup) -> Result<Vec<FoundBackup>, Fault> {
    let (vm, now_ms) = (vm_of(&expected.name), member.host.clock.wall_ms());
    let repository = repository::of_vm(files_of(member, expected.volume)?, vm);
    let files = repository.files().await?;
    if let Ok(manifest) = repository.manifest(&expected.name).await
        && files.problem(&manifest).is_none()
    {
        return Ok(vec![found(&files, &manifest, now_ms)]);
    }
    let listing = repository.list(Some(vm)).await?;
    let unreadable = listing.unreadable.iter().map(|(name, error)| FoundBackup {
        name: name.clone(),
        uuid: None,
        at_ms: None,
        problem: Some(error.to_string()),
    });
    let readable = listing.backups.iter();
    let readable = readable.map(|backup| found(&listing, backup, now_ms));
    Ok(unreadable.chain(readable).collect())
}

fn found(files: &Listing, backup: &Manifest, now_ms: u64) -> FoundBackup {
    FoundBackup {
        name: backup.name.clone(),
        uuid: backup.spec["uuid"].as_str().and_then(|it| it.parse().ok()),
        at_ms: (!backup.is_dated_after(now_ms)).then(|| backup.taken_at_ms()),
        problem: files.problem(backup),
    }
}
