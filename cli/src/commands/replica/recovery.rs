//! `clusterctl replica test`, `switch` and `failover`.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Args;
use proto::admin::{
    OperationView, ReplicaFailoverRequest, ReplicaPlan, ReplicaPointChoice, ReplicaSwitchRequest,
    ReplicaTestRequest, ReplicaView, VmDeleteRequest, VmStartRequest, VmState, VmStopRequest,
    VmView, WhyRequest,
};

use super::{Selection, confirm, list, print_plan, text};
use crate::client::{self, CliError, Connection};
use crate::commands::vm::query::{self, wait_for};
use crate::{Context, operations, output};

/// The tag that the server gives to the clones of tests.
const TEST_TAG: &str = "replica-test";
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The interval at which a failover that has not finished asks what it waits for.
const EXPLAIN_INTERVAL: Duration = Duration::from_secs(2);
/// Without `--timeout`: an older point may need a long revert, and a start order has its own delays.
const WAIT_MAX: Duration = Duration::from_secs(86_400);

#[derive(Debug, Args)]
#[group(multiple = false)]
pub(crate) struct PointArgs {
    /// Use this point of a single VM instead of the newest; see `replica show`.
    #[arg(long, value_name = "NAME")]
    point: Option<String>,
    /// Use each VM's newest point that is at least this old, such as 6h.
    #[arg(long, value_name = "DURATION", value_parser = crate::span::lifetime_s)]
    older_than: Option<u64>,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Each clone is named VM-test, and has the tag replica-test.

Examples:
  clusterctl replica test db
  clusterctl replica test --tag prod --older-than 6h
  clusterctl replica test --end")]
#[command(mut_group("Selection", |group| group.arg("end")))]
pub(crate) struct TestArgs {
    #[command(flatten)]
    selection: Selection,
    /// Power off and delete the clones of these VMs, or of all, instead of starting a test.
    #[arg(long, conflicts_with_all = ["tag", "point", "older_than", "volume", "dry_run"])]
    end: bool,
    #[command(flatten)]
    point: PointArgs,
    /// Put the clones' disks on this volume.
    #[arg(long)]
    volume: Option<String>,
    /// Show the plan, and change nothing.
    #[arg(long)]
    dry_run: bool,
}

#[derive(Debug, Args)]
pub(crate) struct SwitchArgs {
    #[command(flatten)]
    selection: Selection,
    /// Withdraw a switch that has not finished, and restart its guests here.
    #[arg(long)]
    cancel: bool,
    /// Show the plan, and change nothing.
    #[arg(long)]
    dry_run: bool,
}

#[derive(Debug, Args)]
#[command(after_help = "\
If the other cluster is only cut off, its copy keeps running until the clusters meet again.

Examples:
  clusterctl replica failover --tag prod --dry-run
  clusterctl replica failover db --older-than 6h")]
pub(crate) struct FailoverArgs {
    #[command(flatten)]
    selection: Selection,
    #[command(flatten)]
    point: PointArgs,
    /// Show the plan, and change nothing.
    #[arg(long)]
    dry_run: bool,
}

impl PointArgs {
    fn request(&self) -> Option<ReplicaPointChoice> {
        Some(ReplicaPointChoice {
            name: self.point.clone().unwrap_or_default(),
            older_than_s: self.older_than.unwrap_or(0),
        })
    }
}

fn wait_time(c: &Context) -> Duration {
    operations::timeout(c).unwrap_or(WAIT_MAX)
}

/// Deletes the clones of the `tested` VMs, or all clones if there are none.
async fn end_tests(
    c: &Context,
    connection: &mut Connection,
    tested: &[String],
) -> Result<ExitCode, CliError> {
    let vms = query::list(connection, "").await?.into_iter();
    let clones = vms.filter(|vm| {
        let mut tags = vm.spec.iter().flat_map(|it| &it.tags);
        let is_chosen = |original: &str| {
            tested.is_empty() || tested.iter().any(|it| it == original || *it == vm.name)
        };
        vm.name.strip_suffix("-test").is_some_and(is_chosen) && tags.any(|tag| tag == TEST_TAG)
    });
    let names: Vec<String> = clones.map(|vm| vm.name).collect();
    if names.is_empty() {
        return c.print(&names, "there is no such test");
    }
    if !output::confirm(
        c.yes,
        &format!("Power off and delete {}?", names.join(", ")),
    )? {
        return Ok(ExitCode::FAILURE);
    }
    for name in &names {
        let stop = VmStopRequest {
            change: c.change_of(&format!("stop/{name}")),
            name: name.clone(),
            force: true,
            ..VmStopRequest::default()
        };
        connection.api.vm_stop(stop).await?;
        wait_for(connection, name, VmState::Stopped, wait_time(c)).await?;
        let delete = VmDeleteRequest {
            change: c.change_of(&format!("delete/{name}")),
            name: name.clone(),
            purge: true,
            ..VmDeleteRequest::default()
        };
        connection.api.vm_delete(delete).await?;
    }
    c.print(&names, format!("✔ deleted {}", names.join(", ")))
}

pub(super) async fn test(
    c: &Context,
    connection: &mut Connection,
    args: TestArgs,
) -> Result<ExitCode, CliError> {
    if args.end {
        return end_tests(c, connection, &args.selection.vms).await;
    }
    let request = ReplicaTestRequest {
        change: c.change(),
        selection: args.selection.request(),
        point: args.point.request(),
        volume: args.volume.unwrap_or_default(),
        start: c.no_wait,
        dry_run: args.dry_run,
    };
    let plan = connection
        .replicas
        .replica_test(request)
        .await?
        .into_inner();
    let words = |state: &str| {
        text::plan(&plan, |it| {
            format!("{} {state} from {}", it.clone, text::point(it))
        })
    };
    if args.dry_run || c.no_wait {
        return print_plan(c, &plan, words("will start"));
    }
    for vm in &plan.vms {
        let operation = OperationView {
            id: vm.operation.clone(),
            state: "queued".into(),
            ..OperationView::default()
        };
        operations::wait(connection, operation, operations::timeout(c)).await?;
    }
    // The copies end at different times, so the start order applies only if the starts follow them all.
    for vm in &plan.vms {
        let request = VmStartRequest {
            change: c.change_of(&vm.clone),
            name: vm.clone.clone(),
            ..VmStartRequest::default()
        };
        connection.api.vm_start(request).await?;
    }
    for vm in &plan.vms {
        wait_for(connection, &vm.clone, VmState::Running, wait_time(c)).await?;
    }
    let words = text::plan(&plan, |it| {
        format!("✔ {} runs from {}", it.clone, text::point(it))
    });
    let end = "To end the test: clusterctl replica test --end";
    c.print(&plan, format!("{words}\n{end}"))
}

pub(super) async fn switch(
    c: &Context,
    connection: &mut Connection,
    args: SwitchArgs,
) -> Result<ExitCode, CliError> {
    let request = |dry_run| ReplicaSwitchRequest {
        change: c.change(),
        selection: args.selection.request(),
        cancel: args.cancel,
        dry_run,
    };
    let plan = connection
        .replicas
        .replica_switch(request(true))
        .await?
        .into_inner();
    let words = text::plan(&plan, |it| {
        if args.cancel {
            format!(
                "{} will stay here; a guest that was asked to shut down restarts",
                it.vm
            )
        } else {
            format!(
                "{} will shut down here, or be powered off after its shutdown timeout, and continue in {}",
                it.vm, it.remote
            )
        }
    });
    if args.dry_run {
        return print_plan(c, &plan, words);
    }
    if !args.cancel && !confirm(c, &plan, &words, "Switch?")? {
        return Ok(ExitCode::FAILURE);
    }
    let plan = connection
        .replicas
        .replica_switch(request(false))
        .await?
        .into_inner();
    if args.cancel || c.no_wait {
        return c.print(&plan, words);
    }
    let continues = || "the switch continues; see: clusterctl replica list".to_owned();
    output::unless_interrupted(await_switch(connection, &plan, wait_time(c)), continues).await?;
    for planned in &plan.vms {
        let found = query::list(connection, &planned.vm).await?;
        if found.iter().any(|it| it.shutdown_timed_out) {
            client::warn(format!(
                "{} did not shut down in time, and was powered off",
                planned.vm
            ));
        }
    }
    let done = |it: &proto::admin::ReplicaPlanned| {
        format!(
            "✔ {} has switched to {}, and is replicated back to this cluster",
            it.vm, it.remote
        )
    };
    c.print(&plan, text::plan(&plan, done))
}

/// Waits until the other cluster has confirmed the new roles.
async fn await_switch(
    connection: &mut Connection,
    plan: &ReplicaPlan,
    timeout: Duration,
) -> Result<(), CliError> {
    let began = Instant::now();
    loop {
        let mut replicas = list(connection, "").await?;
        replicas.retain(|it| plan.vms.iter().any(|planned| planned.vm == it.vm));
        let is_cancelled = |it: &&ReplicaView| it.role == "primary" && it.state != "switching";
        let mut cancelled: Vec<&ReplicaView> = replicas.iter().filter(is_cancelled).collect();
        cancelled.sort_by_key(|it| it.problem.is_empty());
        if let Some(ReplicaView { vm, problem, .. }) = cancelled.first() {
            let why = if problem.is_empty() {
                format!("see: clusterctl events --object vm/{vm}")
            } else {
                problem.clone()
            };
            return Err(CliError::Refused {
                code: "E-REMOTE".into(),
                message: format!("the switch was cancelled, and {vm} stays here; {why}"),
            });
        }
        if replicas
            .iter()
            .all(|it| it.role == "replica" && it.confirmed)
        {
            return Ok(());
        }
        if began.elapsed() > timeout {
            return Err(CliError::timed_out(
                "the switch continues; see: clusterctl replica list".to_owned(),
            ));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Waits until a VM runs, and prints each new reason for a delay.
async fn await_start(
    connection: &mut Connection,
    name: &str,
    timeout: Duration,
) -> Result<(), CliError> {
    let (began, mut said) = (Instant::now(), String::new());
    let is_over = |vm: &VmView| {
        !vm.held.is_empty() || matches!(vm.state(), VmState::Running | VmState::Paused)
    };
    loop {
        let slice = EXPLAIN_INTERVAL.min(timeout.saturating_sub(began.elapsed()));
        if is_over(&query::watch(connection, name, slice, is_over).await?) {
            let running = wait_for(connection, name, VmState::Running, timeout);
            return running.await.map(drop);
        }
        let request = WhyRequest {
            object: format!("vm/{name}"),
            not_on: String::new(),
        };
        if let Ok(reply) = connection.api.why(request).await
            && reply.get_ref().summary != said
        {
            said = reply.into_inner().summary;
            eprintln!("waiting: {said}");
        }
        if began.elapsed() >= timeout {
            return Err(CliError::timed_out(format!(
                "the failover continues; see: clusterctl why vm/{name}"
            )));
        }
    }
}

pub(super) async fn fail_over(
    c: &Context,
    connection: &mut Connection,
    args: FailoverArgs,
) -> Result<ExitCode, CliError> {
    let request = |dry_run| ReplicaFailoverRequest {
        change: c.change(),
        selection: args.selection.request(),
        point: args.point.request(),
        dry_run,
    };
    let plan = connection
        .replicas
        .replica_failover(request(true))
        .await?
        .into_inner();
    let words = text::plan(&plan, |it| {
        format!("{} will start here from {}", it.vm, text::point(it))
    });
    let words = format!(
        "{words}\nLater writes are missing. If the other cluster is only cut off, its copy keeps running until the clusters meet again."
    );
    if args.dry_run {
        return print_plan(c, &plan, words);
    }
    if !confirm(c, &plan, &words, "Fail over?")? {
        return Ok(ExitCode::FAILURE);
    }
    let plan = connection
        .replicas
        .replica_failover(request(false))
        .await?
        .into_inner();
    for vm in plan.vms.iter().filter(|_| !c.no_wait) {
        await_start(connection, &vm.vm, wait_time(c)).await?;
    }
    let state = if c.no_wait { "starts" } else { "runs" };
    let words = text::plan(&plan, |it| {
        format!("✔ {} {state} here from {}", it.vm, text::point(it))
    });
    let consent = "For safety, the other cluster cannot stop a VM that has failed over, until you switch back or set --allow-stop.";
    c.print(&plan, format!("{words}\n{consent}"))
}
