//! `clusterctl vm stop`, and the steps that other commands use to stop a VM.

use std::process::ExitCode;
use std::time::Duration;

use proto::admin::{VmState, VmStopRequest, VmView};

use super::outcome::await_and_print;
use super::query::wait_for;
use crate::Context;
use crate::client::{CliError, Connection};

const POWER_OFF_TIMEOUT: Duration = Duration::from_secs(60);

/// A shorter `--timeout` limits only the client's wait: a script that polls with it must not cut a guest's power.
const GUEST_TIMEOUT_S_MIN: u32 = 30;

/// Stops a VM, and reports whether the guest had to be powered off.
pub(super) async fn run(c: &Context, name: &str, force: bool) -> Result<ExitCode, CliError> {
    let mut connection = c.connect().await?;
    let given_s = u32::try_from(c.timeout.as_secs()).ok();
    let timeout_s = given_s.filter(|given_s| c.timeout_given && *given_s >= GUEST_TIMEOUT_S_MIN);
    let request = VmStopRequest {
        change: c.change(),
        name: name.to_owned(),
        force,
        timeout_s,
    };
    let vm = connection.api.vm_stop(request).await?.into_inner().vm;
    let stopping = vm.filter(|vm| vm.state() == VmState::Stopping && !force && !c.no_wait);
    let guest_s = stopping.map_or(0, |vm| vm.shutdown_timeout_s);
    if guest_s == 0 {
        return await_and_print(c, &mut connection, name, VmState::Stopped).await;
    }
    eprintln!(
        "Waiting up to {guest_s} s for {name} to shut down. To power it off now: clusterctl vm stop {name} --force"
    );
    let wait = if c.timeout_given && timeout_s.is_none() {
        c.timeout
    } else {
        c.timeout
            .max(Duration::from_secs(guest_s.into()) + POWER_OFF_TIMEOUT)
    };
    let vm = wait_for(&mut connection, name, VmState::Stopped, wait).await?;
    let message = if vm.shutdown_timed_out {
        format!("! {name} is stopped: the guest did not shut down in time and was powered off")
    } else {
        format!("✔ {name} is stopped")
    };
    c.print(&vm, message)
}

/// Powers a VM off without asking the guest, and waits until it has stopped.
pub(crate) async fn power_off(
    c: &Context,
    connection: &mut Connection,
    name: &str,
) -> Result<VmView, CliError> {
    let request = VmStopRequest {
        change: c.change_of("force"),
        name: name.to_owned(),
        force: true,
        timeout_s: None,
    };
    connection.api.vm_stop(request).await?;
    wait_for(connection, name, VmState::Stopped, POWER_OFF_TIMEOUT).await
}
