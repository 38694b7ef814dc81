//! Reports the outcome of a command that starts or stops a VM.

use std::process::ExitCode;

use proto::admin::VmState;

use super::query::{find, wait_for};
use crate::Context;
use crate::client::{CliError, Connection};
use crate::output::{self, Format};

/// Waits for `state` unless `--no-wait` is given, and prints the VM.
pub(super) async fn await_and_print(
    c: &Context,
    connection: &mut Connection,
    name: &str,
    state: VmState,
) -> Result<ExitCode, CliError> {
    let vm = if c.no_wait {
        find(connection, name).await?
    } else {
        if state == VmState::Running && c.output == Format::Table {
            super::image_disks::announce_copies(connection, name).await;
        }
        wait_for(connection, name, state, c.timeout).await?
    };
    match c.output {
        Format::Json => output::json(&vm)?,
        Format::Table if c.no_wait => output::text(format!(
            "{name} is {}, and should be {state}; see: clusterctl vm show {name}",
            vm.state()
        ))?,
        Format::Table if state == VmState::Running => {
            output::text(format!(
                "✔ {name} runs on {} with fencing token t{}",
                vm.node, vm.token
            ))?;
            super::image_disks::note_fills(&vm);
            if let Some(hint) = super::ssh::hint(connection, &vm).await {
                output::text(hint)?;
            }
        }
        Format::Table => output::text(format!("✔ {name} is {state}"))?,
    }
    Ok(ExitCode::SUCCESS)
}

/// Like [`await_and_print`] for a VM that starts. Warns if it does not run on `preferred`, unless that is empty.
pub(super) async fn await_start(
    c: &Context,
    connection: &mut Connection,
    name: &str,
    preferred: &str,
) -> Result<ExitCode, CliError> {
    let exit = await_and_print(c, connection, name, VmState::Running).await?;
    let preferred = preferred.strip_prefix("node/").unwrap_or(preferred);
    let is_checked = !preferred.is_empty() && !c.no_wait && c.output == Format::Table;
    if is_checked
        && find(connection, name)
            .await
            .is_ok_and(|vm| vm.node != preferred)
    {
        eprintln!(
            "warning: {name} did not start on {preferred}; try: clusterctl migrate {name} --to {preferred}"
        );
    }
    crate::client::accept_unconfirmed();
    Ok(exit)
}
