//! Waits for the disks and NICs that a change adds to or removes from a running VM.

use std::time::Duration;

use proto::admin::VmView;

use super::query::watch;
use crate::Context;
use crate::client::{CliError, Connection};

/// A guest that releases a device at all does so within seconds.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Returns the VM after the device changes that `after` has and `before` had not, or when the wait has ended.
pub(super) async fn wait(
    c: &Context,
    connection: &mut Connection,
    before: &VmView,
    after: &VmView,
) -> Result<VmView, CliError> {
    let is_done = |vm: &VmView| {
        let mut changes = vm.hotplugging.iter();
        changes.all(|change| before.hotplugging.contains(change))
    };
    if c.no_wait || is_done(after) {
        return Ok(after.clone());
    }
    let name = &after.name;
    let vm = watch(connection, name, c.timeout.min(TIMEOUT), is_done).await?;
    if !vm.hotplug_failure.is_empty() {
        let why = &vm.hotplug_failure;
        eprintln!(
            "warning: cannot add the device while {name} runs: {why}\nThe next start tries it again. To withdraw it, remove it by its file name or MAC address: clusterctl vm set {name} --remove-disk FILE, or --remove-nic MAC"
        );
    }
    Ok(vm)
}
