//! `clusterctl vm pause`, `resume`, `reset`, `shutdown` and `reboot`.

use std::process::ExitCode;

use proto::admin::{VmShutdownRequest, VmState, VmView, VmWishRequest, Wish};

use super::query::{find, wait_for, watch};
use crate::client::{CliError, Connection};
use crate::{Context, operations};

/// Requests a power action and waits for it. `force` powers off a guest that does not shut down in time.
pub(super) async fn run(
    c: &Context,
    name: &str,
    action: Wish,
    force: bool,
) -> Result<ExitCode, CliError> {
    let mut connection = c.connect().await?;
    let before = find(&mut connection, name).await?;
    if action == Wish::Shutdown && before.state() == VmState::Stopped {
        return c.print(&before, format!("✔ {name} is stopped"));
    }
    if action == Wish::Shutdown {
        return shut_down(c, &mut connection, name, force).await;
    }
    let request = VmWishRequest {
        change: c.change(),
        name: name.to_owned(),
        wish: action.into(),
    };
    let asked = connection.api.vm_wish(request).await?.into_inner().vm;
    if c.no_wait {
        return c.print(
            &asked,
            format!("sent the request to {name}; see: clusterctl vm show {name}"),
        );
    }
    let (vm, words) = match action {
        Wish::Pause => (
            await_power_action(c, &mut connection, name).await?,
            "is paused; to continue: clusterctl vm resume",
        ),
        Wish::Resume | Wish::Shutdown | Wish::Unknown => {
            (await_power_action(c, &mut connection, name).await?, "runs")
        }
        Wish::Reset => (
            await_power_action(c, &mut connection, name).await?,
            "was reset",
        ),
        Wish::Reboot => {
            await_end(c, &mut connection, &before).await?;
            (
                wait_for(&mut connection, name, VmState::Running, c.timeout).await?,
                "was shut down and restarted",
            )
        }
    };
    if action == Wish::Reboot && vm.next.is_some() {
        eprintln!("changes are still pending; see: clusterctl why vm/{name}");
    }
    c.print(&vm, format!("✔ {name} {words}"))
}

/// Waits until the guest that ran `before` is gone.
async fn await_end(
    c: &Context,
    connection: &mut Connection,
    before: &VmView,
) -> Result<VmView, CliError> {
    let name = &before.name;
    eprintln!("asked the guest of {name} to shut down");
    let is_gone = |vm: &VmView| vm.node.is_empty() || vm.started > before.started;
    let vm = watch(connection, name, c.timeout, is_gone).await?;
    if is_gone(&vm) {
        return Ok(vm);
    }
    Err(CliError::timed_out(format!(
        "the guest of {name} has not shut down within {} s, and keeps running; see its screen: clusterctl vm screenshot {name}, or power it off: clusterctl vm stop {name} --force",
        c.timeout.as_secs()
    )))
}

/// The cluster enforces the timeout, so it holds even if this process ends.
async fn shut_down(
    c: &Context,
    connection: &mut Connection,
    name: &str,
    force: bool,
) -> Result<ExitCode, CliError> {
    let request = VmShutdownRequest {
        change: c.change(),
        vm: name.to_owned(),
        timeout_s: c.timeout.as_secs() as u32,
        force,
    };
    let started = connection
        .operations
        .vm_shutdown(request)
        .await?
        .into_inner();
    let words = if c.no_wait {
        operations::started(&started)
    } else {
        eprintln!("asked the guest of {name} to shut down");
        let ended = operations::wait(connection, started, None).await?;
        format!("✔ {name} {}", ended.summary)
    };
    c.print(&find(connection, name).await?, words)
}

/// Waits until the VM's monitor has applied a new definition. Fails if it could not, and warns of an earlier failure.
pub(super) async fn await_live_changes(
    c: &Context,
    connection: &mut Connection,
    before: &VmView,
    after: &VmView,
) -> Result<(), CliError> {
    let has_failed = !after.could_not.is_empty();
    if after.wish_waits || (has_failed && after.could_not != before.could_not) {
        await_power_action(c, connection, &after.name).await?;
    } else if has_failed {
        crate::client::warn(format!("{}: {}", after.name, after.could_not));
    }
    Ok(())
}

/// Waits until the VM's monitor has carried out the latest request.
pub(super) async fn await_power_action(
    c: &Context,
    connection: &mut Connection,
    name: &str,
) -> Result<VmView, CliError> {
    let vm = watch(connection, name, c.timeout, |vm| {
        c.no_wait || !vm.wish_waits
    })
    .await?;
    match (vm.wish_waits, vm.could_not.as_str()) {
        _ if c.no_wait => Ok(vm),
        (false, "") => Ok(vm),
        (false, why) => Err(CliError::Local(format!("{name}: {why}"))),
        (true, _) => Err(CliError::timed_out(format!(
            "{name} is {}; the request applies once it is running; see: clusterctl why vm/{name}",
            vm.state()
        ))),
    }
}
