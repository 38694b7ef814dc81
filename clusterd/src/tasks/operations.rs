//! Runs the [operations](cluster_model::operations) that the leader assigns to this node.
//!
//! Nothing is kept between attempts except what the log records, so the daemon may die at any step.

mod attempt;
mod backed_disks;
mod backup;
pub(crate) mod bandwidth;
mod broker_copy;
mod fault;
mod fill;
mod image;
pub(crate) mod inspection;
pub(crate) mod key_record;
pub(crate) mod keys;
pub(crate) mod repository;
pub(crate) mod snapshot_reader;
pub(crate) mod source;
mod space;
pub(crate) mod stream;
mod target;
pub(crate) mod upkeep;

use std::collections::BTreeMap;
use std::time::Duration;

use cluster_model::operations::{Operation, Report, Task};
use cluster_model::{ClusterState, Image, OperationId, Vm};
use tokio_util::task::AbortOnDropHandle;

use crate::member::NodeHandle;

pub(crate) use self::attempt::{Attempt, uid_of};
pub(crate) use self::fault::Fault;
pub(crate) use self::fill::fill;
pub(crate) use self::stream::Source;

/// The polling interval while the node has no cluster or quorum.
const JOIN_POLL: Duration = Duration::from_millis(200);

/// The pause before a retry grows by one second with each attempt, up to this.
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(15);

/// Renders a VM's specification as the API does, for a backup's manifest.
pub(crate) type Describe = fn(&ClusterState, &Vm) -> serde_json::Value;

/// Starts a task for each assignment, and aborts it when the assignment ends.
pub(crate) async fn run(node: NodeHandle, describe: Describe) {
    image::remove_downloads(&node).await;
    let member = loop {
        match node.member() {
            Some(member) => break member,
            None => tokio::time::sleep(JOIN_POLL).await,
        }
    };
    let mut states = member.log.raft.state();
    let mut tasks: BTreeMap<(OperationId, u32, bool), AbortOnDropHandle<()>> = BTreeMap::new();
    loop {
        let state = states.borrow_and_update().clone();
        let records = state.operations.records.values();
        let assigned = records.filter(|operation| operation.runner == Some(member.me.node));
        let mut before = std::mem::take(&mut tasks);
        for operation in assigned {
            let key = (operation.id, operation.attempt, operation.is_open());
            let task = before.remove(&key).unwrap_or_else(|| {
                let attempt = Attempt::new(node.clone(), member.clone(), operation.clone());
                AbortOnDropHandle::new(host_util::spawn(work(attempt, describe)))
            });
            tasks.insert(key, task);
        }
        drop((before, state));
        if states.changed().await.is_err() {
            return;
        }
    }
}

async fn work(attempt: Attempt, describe: Describe) {
    // A restarted daemon replays old assignments, and must not act on them.
    while attempt.member.log.raft.read_index().await.is_err() {
        tokio::time::sleep(JOIN_POLL).await;
    }
    if attempt.current().is_err() {
        return;
    }
    let operation = attempt.operation.clone();
    let pause = RETRY_PAUSE_MAX.min(Duration::from_secs(operation.attempt.into()));
    if !operation.is_open() {
        while let Err(fault) = backup::clean_up(&attempt).await {
            tracing::warn!(operation = %operation.id, %fault, "cannot remove an incomplete backup");
            if matches!(fault, Fault::Permanent(_)) {
                break;
            }
            tokio::time::sleep(RETRY_PAUSE_MAX).await;
        }
        let _ = attempt.report(Report::CleanedUp).await;
        return;
    }
    let result = tokio::select! {
        result = attempt.with_progress(perform(&attempt, describe)) => result,
        fault = space::shortage(&attempt) => Err(fault),
    };
    let report = match result {
        Ok(report) => report,
        Err(Fault::Permanent(failure)) => Report::Fail(failure),
        Err(Fault::Transient(error)) => {
            tracing::warn!(operation = %operation.id, error, "the operation will be retried");
            tokio::time::sleep(pause).await;
            Report::Retry(error)
        }
    };
    let _ = attempt.report(report).await;
}

fn finished(summary: String) -> Report {
    Report::Finish {
        summary,
        replaces: None,
        content: None,
    }
}

async fn perform(attempt: &Attempt, describe: Describe) -> Result<Report, Fault> {
    let operation = &attempt.operation;
    match &operation.task {
        Task::Restore {
            backup, options, ..
        } if options.replaces.is_some() => {
            fill_all(attempt).await?;
            Ok(finished(format!(
                "restored {} from {backup}",
                operation.subject
            )))
        }
        Task::Clone { target, .. } | Task::Restore { target, .. } | Task::ImportVm { target } => {
            fill_all(attempt).await?;
            Ok(finished(format!("created {}", target.name)))
        }
        Task::MoveDisks { .. } => {
            fill_all(attempt).await?;
            let files = cluster_model::counted(operation.files.len(), "file");
            Ok(finished(format!("copied {files}")))
        }
        Task::CreateImage {
            name, kind, source, ..
        } => {
            image::write(attempt, *kind, source).await?;
            Ok(Report::Finish {
                summary: format!("created {name}"),
                replaces: None,
                content: Some(checksum_image(attempt, &*attempt.current()?).await?),
            })
        }
        Task::ImportImage { name, .. } => {
            let operation = fill_all(attempt).await?;
            Ok(Report::Finish {
                summary: format!("imported {name}"),
                replaces: None,
                content: Some(checksum_image(attempt, &operation).await?),
            })
        }
        Task::Backup {
            to: Some(volume),
            full,
            ..
        } => backup::create(attempt, *volume, *full, describe).await,
        Task::Verify { vm, backup, from } => backup::verify(attempt, from, vm, backup)
            .await
            .map(finished),
        Task::Prune {
            volume, retention, ..
        } => backup::prune(attempt, *volume, *retention, None)
            .await
            .map(finished),
        Task::DeleteBackup { volume, backup, .. } => {
            backup::delete(attempt, *volume, backup).await.map(finished)
        }
        Task::BackupTrash { volume, action, .. } => backup::change_trash(attempt, *volume, action)
            .await
            .map(finished),
        Task::Fill { vm } => backed_disks::fill(attempt, *vm).await,
        // The client or the leader ends these.
        Task::Backup { to: None, .. }
        | Task::Shutdown { .. }
        | Task::Apply { .. }
        | Task::Validate { .. } => std::future::pending().await,
    }
}

/// Copies the files that are incomplete, or waits until the client has uploaded them.
async fn fill_all(attempt: &Attempt) -> Result<std::sync::Arc<Operation>, Fault> {
    if attempt.operation.task.needs_client() {
        let is_complete = |it: &Operation| it.files.iter().all(|file| file.complete);
        return attempt.wait_until(is_complete).await;
    }
    let operation = attempt.current()?;
    for (index, file) in operation.files.iter().enumerate() {
        if !file.complete {
            fill::copy(attempt, index).await?;
        }
    }
    Ok(operation)
}

/// Returns the checksum that the upload computed. Reads the image back if that was lost with a daemon, or if an older
/// broker computed none.
async fn checksum_image(
    attempt: &Attempt,
    operation: &Operation,
) -> Result<cluster_model::Sha256, Fault> {
    let file = operation.files.first().ok_or_else(Fault::superseded)?;
    let (member, me) = (&attempt.member, attempt.member.me.node);
    if let Some(checksum) = member.host.images.checksum(file.token) {
        return Ok(checksum);
    }
    let image = Image {
        kind: Default::default(),
        volume: file.volume,
        path: file.path.clone(),
        size_bytes: file.size_bytes,
        token: file.token,
        through: me,
        at_ms: 0,
        content: None,
        fault: None,
    };
    let state = member.state();
    let progress = |bytes| attempt.set_progress(bytes);
    Ok(member
        .host
        .broker
        .sum_image(&state, (&image, me), progress)
        .await?)
}
