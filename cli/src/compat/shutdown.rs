//! Enforces the timeout of `vm shutdown` on a cluster below format level 3.

use proto::admin::{VmView, Wish};

use crate::Context;
use crate::client::{CliError, Connection};
use crate::commands::vm::stop;

/// Refuses `--force-after-timeout` with `--no-wait`, because only a waiting client can power the VM off.
pub(crate) fn check_options(c: &Context, force: bool) -> Result<(), CliError> {
    if force && c.no_wait {
        return Err(CliError::local(
            "--force-after-timeout with --no-wait needs format level 3; see: clusterctl cluster upgrade status",
        ));
    }
    Ok(())
}

/// Waits for the shutdown, and with `force` powers the VM off after the timeout. Returns the VM and the outcome's text.
pub(crate) async fn wait(
    c: &Context,
    connection: &mut Connection,
    name: &str,
    before: &VmView,
    force: bool,
) -> Result<(VmView, &'static str), CliError> {
    let outcome = match stop::shut_down(c, connection, before, Wish::Shutdown).await {
        Err(CliError::Refused { code, .. }) if force && code == "E-TIMEOUT" => {
            let off = stop::power_off(c, connection, name);
            (off.await?, "did not shut down, and was powered off")
        }
        down => (down?, "has shut down"),
    };
    Ok(outcome)
}
