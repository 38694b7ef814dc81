//! Looks up VMs, and waits for changes of their state.

use std::time::{Duration, Instant};

use proto::admin::{Check, NodeListRequest, VmListRequest, VmState, VmView, WhyRequest};

use crate::client::{CliError, Connection};

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A VM that has no node after this time is worth a warning.
const PLACEMENT_TIME: Duration = Duration::from_secs(3);

pub(crate) async fn list(connection: &mut Connection, name: &str) -> Result<Vec<VmView>, CliError> {
    proto::pages::all(async |page| {
        let name = name.to_owned();
        let request = VmListRequest {
            name,
            page,
            ..Default::default()
        };
        let reply = connection.api.vm_list(request).await?.into_inner();
        Ok((reply.vms, reply.next_page))
    })
    .await
}

/// Looks up a VM by name.
pub async fn find(connection: &mut Connection, name: &str) -> Result<VmView, CliError> {
    // In a list request, an empty name selects every VM.
    if name.is_empty() {
        return Err(CliError::Refused {
            code: "E-NOTFOUND".into(),
            message: "the VM name is empty; list the VMs: clusterctl vm list".into(),
        });
    }
    list(connection, name)
        .await?
        .pop()
        .ok_or_else(|| CliError::Refused {
            code: "E-NOTFOUND".into(),
            message: format!("there is no VM {name}; try: clusterctl vm list"),
        })
}

/// Waits until the VM reaches `state`. Fails early if it should run but is held or paused.
pub async fn wait_for(
    connection: &mut Connection,
    name: &str,
    state: VmState,
    timeout: Duration,
) -> Result<VmView, CliError> {
    let is_stuck = |vm: &VmView| {
        state == VmState::Running && (!vm.held.is_empty() || vm.state() == VmState::Paused)
    };
    let is_over = |vm: &VmView| vm.state() == state || is_stuck(vm);
    let began = Instant::now();
    let mut vm = watch(connection, name, timeout, |vm| {
        is_over(vm) || vm.state() == VmState::Waiting && began.elapsed() > PLACEMENT_TIME
    })
    .await?;
    if !is_over(&vm) && vm.state() == VmState::Waiting {
        if let Some(reasons) = refusals(connection, name).await {
            eprintln!("warning: {name} waits, because no node can run it now:{reasons}");
        }
        let remaining = timeout.saturating_sub(began.elapsed());
        vm = watch(connection, name, remaining, is_over).await?;
    }
    let (code, message) = match vm.state() {
        now if now == state => return Ok(vm),
        VmState::Paused if is_stuck(&vm) => (
            "E-PAUSED",
            format!("{name} is paused; to resume it: clusterctl vm resume {name}"),
        ),
        _ if is_stuck(&vm) => ("E-HELD", format!("{name} is held: {}", vm.held)),
        now => (
            "E-TIMEOUT",
            format!(
                "{name} is {now}, not {state}, after {} s; see: clusterctl why vm/{name}",
                timeout.as_secs()
            ),
        ),
    };
    Err(CliError::Refused {
        code: code.into(),
        message,
    })
}

/// Returns each node's reason on a line of its own, if all refuse the VM.
async fn refusals(connection: &mut Connection, name: &str) -> Option<String> {
    let request = WhyRequest {
        object: format!("vm/{name}"),
        not_on: String::new(),
    };
    let nodes = connection.api.why(request).await.ok()?.into_inner();
    let line = |node: Check| (!node.passed).then(|| format!("\n  {}: {}", node.name, node.detail));
    nodes.considered.into_iter().map(line).collect()
}

/// Polls the VM until `condition` holds or the timeout expires, and returns its last view.
pub(crate) async fn watch(
    connection: &mut Connection,
    name: &str,
    timeout: Duration,
    condition: impl Fn(&VmView) -> bool,
) -> Result<VmView, CliError> {
    let deadline = Instant::now() + timeout;
    loop {
        let vm = match find(connection, name).await {
            // Any other node can answer instead.
            Err(error) if error.is_connection_error() && Instant::now() < deadline => {
                connection.open_again().await?;
                continue;
            }
            found => found?,
        };
        if condition(&vm) || Instant::now() > deadline {
            return Ok(vm);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns the text of the VM's first event of this kind after a log entry.
pub(super) async fn first_event(
    connection: &mut Connection,
    name: &str,
    kind: &str,
    after_index: Option<u64>,
) -> Option<String> {
    let request = proto::admin::EventsRequest {
        object: format!("vm/{name}"),
        kind_prefix: kind.into(),
        after_index: after_index?,
        ..Default::default()
    };
    let mut events = connection.api.events(request).await.ok()?.into_inner();
    Some(events.message().await.ok()??.detail)
}

/// Fails unless the node exists.
pub(super) async fn require_node(connection: &mut Connection, text: &str) -> Result<(), CliError> {
    let name = text.strip_prefix("node/").unwrap_or(text);
    let reply = connection.api.node_list(NodeListRequest {}).await?;
    if reply.get_ref().nodes.iter().any(|node| node.name == name) {
        return Ok(());
    }
    Err(CliError::Refused {
        code: "E-NOTFOUND".into(),
        message: format!("there is no node {name}; try: clusterctl node list"),
    })
}
