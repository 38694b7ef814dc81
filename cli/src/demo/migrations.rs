//! Demonstrates a live migration and a drain, and records each migration in the report.

use std::time::{Duration, Instant};

use proto::admin::{
    MigrationListRequest, MigrationState, MigrationView, NodeDrainRequest, NodeListRequest,
    NodeState, NodeUncordonRequest, VmMigrateRequest,
};

use super::guests::Check;
use super::narration::{detail, indent, narrate, narrate_migration};
use super::report::{Drain, Migration, Ownership, Report};
use super::{FIRST, POLL_INTERVAL, STEP_TIMEOUT};
use crate::client::{CliError, Connection, change};
use crate::commands::{migration, node, vm};
use crate::output;

/// Migrates web-1, and also its disks if `to_volume` is not empty.
pub(super) async fn migrate(
    report: &mut Report,
    connection: &mut Connection,
    check: &Check,
    to: &str,
    to_volume: &str,
) -> Result<(), CliError> {
    let request = VmMigrateRequest {
        change: Some(change(None, "demo")),
        name: FIRST.into(),
        to: to.into(),
        to_volume: to_volume.into(),
        ..VmMigrateRequest::default()
    };
    let asked = connection.api.vm_migrate(request).await?.into_inner();
    let id = asked
        .migration
        .map(|view| view.id)
        .ok_or_else(|| CliError::Local("the migration has no id".into()))?;
    let end = migration::follow(connection, &id, STEP_TIMEOUT).await?;
    let end = with_summary(connection, end).await?;
    narrate_migration(&end);
    record_migration(report, connection, check, &end).await
}

pub(super) async fn drain(
    report: &mut Report,
    connection: &mut Connection,
    check: &Check,
    drained: &str,
) -> Result<(), CliError> {
    let ask = |dry_run| NodeDrainRequest {
        change: Some(change(None, "demo")),
        node: drained.to_owned(),
        dry_run,
        ..Default::default()
    };
    let plan = connection.api.node_drain(ask(true)).await?.into_inner();
    detail(&indent(&node::plan_text(&plan)));
    let known = report
        .migrations
        .iter()
        .map(|m| m.id.clone())
        .collect::<Vec<_>>();
    connection.api.node_drain(ask(false)).await?;
    let status = node::watch_drain(connection, drained, STEP_TIMEOUT).await?;
    narrate(&format!(
        "  {drained} is {}: {} migrated in {}, longest downtime {}",
        status.state(),
        output::counted(status.gone, "VM"),
        output::millis(status.elapsed_ms),
        output::micros(status.longest_blackout_us)
    ));
    let list = connection
        .api
        .migration_list(MigrationListRequest {
            all: true,
            vm: String::new(),
            ..Default::default()
        })
        .await?
        .into_inner();
    for end in list.migrations {
        if known.contains(&end.id) {
            continue;
        }
        let end = with_summary(connection, end).await?;
        // The line above has the figures of the migrations that succeeded.
        if !output::is_brief() || end.state() != MigrationState::CutOver {
            narrate_migration(&end);
        }
        record_migration(report, connection, check, &end).await?;
    }
    report.drain = Some(Drain {
        node: drained.to_owned(),
        state: status.state().to_string(),
        moved: status.gone,
        total_ms: status.elapsed_ms,
        longest_blackout_ms: status.longest_blackout_us as f64 / 1e3,
    });
    let request = NodeUncordonRequest {
        change: Some(change(None, "demo")),
        node: drained.to_owned(),
        failback: false,
    };
    connection.api.node_uncordon(request).await?;
    detail(&format!("  {drained} accepts VMs again"));
    Ok(())
}

/// Returns the other node that is up and has the least committed memory.
pub(super) async fn other_node(
    connection: &mut Connection,
    node: &str,
) -> Result<String, CliError> {
    let nodes = connection
        .api
        .node_list(NodeListRequest {})
        .await?
        .into_inner()
        .nodes;
    nodes
        .into_iter()
        .filter(|other| other.name != node && other.state() == NodeState::Up)
        .min_by_key(|other| other.memory_committed_mib)
        .map(|other| other.name)
        .ok_or_else(|| CliError::Local("there is no other node".into()))
}

/// Waits for the measurements of an ended migration, which the destination reports shortly afterwards.
async fn with_summary(
    connection: &mut Connection,
    end: MigrationView,
) -> Result<MigrationView, CliError> {
    let deadline = Instant::now() + Duration::from_secs(10);
    loop {
        let all = connection
            .api
            .migration_list(MigrationListRequest {
                all: true,
                vm: end.vm.clone(),
                ..Default::default()
            })
            .await?
            .into_inner()
            .migrations;
        let now = all.into_iter().find(|view| view.id == end.id);
        match now {
            Some(view) if view.blackout_us > 0 || view.state() == MigrationState::Aborted => {
                return Ok(view);
            }
            _ if Instant::now() > deadline => return Ok(end),
            _ => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

pub(super) async fn record_migration(
    report: &mut Report,
    connection: &mut Connection,
    check: &Check,
    end: &MigrationView,
) -> Result<(), CliError> {
    let moved = end.state() == MigrationState::CutOver;
    let verified = moved && check.passes(connection, &end.vm).await;
    report.migrations.push(Migration::of(end, verified));
    if moved {
        let view = vm::find(connection, &end.vm).await?;
        report.tenures.push(Ownership::of(
            &view,
            &format!("migrated, entry {}", end.cutover_index),
        ));
    }
    Ok(())
}
