//! The demo's step in which a VM moves to a second cluster and back.

use proto::admin::{
    Allowance, RemoteAddRequest, RemoteMapping, VmMigrateRemoteRequest, VmMigrateRequest, VmState,
};

use super::guests::Check;
use super::migrations::record_migration;
use super::narration::{detail, narrate, narrate_migration};
use super::report::Report;
use super::{FIRST, STEP_TIMEOUT};
use crate::client::{CliError, Connection, change};
use crate::commands::{migration, vm};
use crate::local::{LocalCluster, Plan};

/// Starts a standalone host, pairs it with the cluster, and moves a VM there and back with its disk.
pub(super) async fn perform(
    report: &mut Report,
    cluster: &mut LocalCluster,
    home: &mut Connection,
) -> Result<(), CliError> {
    let folder = cluster.add_entry("host-b")?;
    let plan = &cluster.plan;
    let [first, second, third] = plan.subnet;
    let other_plan = Plan {
        folder,
        subnet: [first, second + 2, third],
        memory_mib: plan.memory_mib,
        cpus: plan.cpus,
        ..Plan::default()
    };
    let other = LocalCluster::up(other_plan, 1, |_| {}).await?;
    narrate(&format!(
        "  host-b ({}) has its own Raft log, certificate authority and storage; it knows the first cluster as site-a",
        other.nodes[0].address
    ));
    let moved = round_trip(report, plan, home, &other).await;
    other.down()?;
    moved
}

async fn round_trip(
    report: &mut Report,
    plan: &Plan,
    home: &mut Connection,
    other: &LocalCluster,
) -> Result<(), CliError> {
    let mut away = other.connect(0).await?;
    let add = |name: &str, token: String| RemoteAddRequest {
        change: Some(change(None, "demo")),
        name: name.into(),
        token,
        allowance: Some(Allowance {
            volumes: vec!["vol-a".into()],
            // The guest records its flushes there.
            directories: vec![plan.folder.display().to_string()],
            ..Allowance::default()
        }),
        ttl_s: 0,
    };
    let invited = away
        .remotes
        .remote_add(add("site-a", String::new()))
        .await?;
    home.remotes
        .remote_add(add("host-b", invited.into_inner().token))
        .await?;
    detail("  paired the two with a single-use token");
    send(report, home, &mut away, ["site-a", "host-b"]).await?;
    send(report, &mut away, home, ["host-b", "site-a"]).await
}

async fn send(
    report: &mut Report,
    from: &mut Connection,
    to: &mut Connection,
    [source, remote]: [&str; 2],
) -> Result<(), CliError> {
    let request = VmMigrateRemoteRequest {
        migration: Some(VmMigrateRequest {
            change: Some(change(None, "demo")),
            name: FIRST.into(),
            ..VmMigrateRequest::default()
        }),
        remote: remote.into(),
        mapping: Some(RemoteMapping {
            with_storage: true,
            ..RemoteMapping::default()
        }),
        new_name: String::new(),
    };
    let queued = from.remotes.vm_migrate_remote(request).await?.into_inner();
    let id = queued.migration.unwrap_or_default().id;
    let end = migration::follow(from, &id, STEP_TIMEOUT).await?;
    // Both clusters have a node n1.
    let mut shown = end.clone();
    shown.from = format!("{source}/{}", end.from);
    narrate_migration(&shown);
    if !end.reason.is_empty() {
        return Err(CliError::Local(end.reason));
    }
    vm::wait_for(to, FIRST, VmState::Running, STEP_TIMEOUT).await?;
    record_migration(report, to, &Check::SelfCheck, &end).await
}
