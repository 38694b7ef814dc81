//! `clusterctl replica verify`.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use proto::admin::{ReplicaPlan, ReplicaVerifyRequest, ReplicaView};

use super::{Selection, list, print_plan, text};
use crate::client::{CliError, Connection};
use crate::{Context, operations, output};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
const CONTINUES: &str = "the verification continues; see: clusterctl replica list";

pub(super) async fn run(
    c: &Context,
    connection: &mut Connection,
    selection: &Selection,
) -> Result<ExitCode, CliError> {
    let request = ReplicaVerifyRequest {
        change: c.change(),
        selection: selection.request(),
    };
    let plan = connection.replicas.replica_verify(request).await?;
    let plan = plan.into_inner();
    if c.no_wait {
        let words = text::plan(&plan, |it| format!("verifying {}", it.vm));
        return print_plan(c, &plan, words);
    }
    let results = await_results(connection, &plan, operations::timeout(c));
    let replicas = output::unless_interrupted(results, || CONTINUES.to_owned()).await?;
    let lines: Vec<String> = replicas.iter().map(result).collect();
    c.show(&replicas, lines.join("\n"))?;
    let is_equal = |it: &ReplicaView| !it.verifying && it.mismatch_at_ms == 0;
    Ok(if replicas.iter().all(is_equal) {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

/// Waits until each VM is verified, is repaired, or cannot proceed.
async fn await_results(
    connection: &mut Connection,
    plan: &ReplicaPlan,
    timeout: Option<Duration>,
) -> Result<Vec<ReplicaView>, CliError> {
    let began = Instant::now();
    let has_ended = |it: &ReplicaView| {
        !(it.verifying || it.repairing) || ["stalled", "overdue"].contains(&it.state.as_str())
    };
    loop {
        let mut replicas = list(connection, "").await?;
        replicas.retain(|it| plan.vms.iter().any(|planned| planned.vm == it.vm));
        if replicas.len() < plan.vms.len() {
            let why = "a VM was renamed or is no longer replicated; see: clusterctl replica list";
            return Err(CliError::Local(why.to_owned()));
        }
        if replicas.iter().all(has_ended) {
            return Ok(replicas);
        }
        if timeout.is_some_and(|it| began.elapsed() > it) {
            return Err(CliError::timed_out(CONTINUES.to_owned()));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn result(replica: &ReplicaView) -> String {
    let ReplicaView {
        vm, remote, state, ..
    } = replica;
    if replica.verifying {
        format!("✘ {vm} is {state}, and will be verified later; see: clusterctl replica list")
    } else if replica.mismatch_at_ms == 0 {
        let point = text::newest(replica);
        format!(
            "✔ {vm} matches its copy in {remote}, apart from writes since the newest point ({point})"
        )
    } else {
        text::mismatch(replica)
    }
}
