//! Helpers for the tests of invalid input.

use anyhow::ensure;

use crate::cluster::TestCluster;
use crate::ctl::CommandOutput;

/// Returns the metadata for a mutating request.
pub fn change() -> Option<proto::admin::Change> {
    Some(clusterctl::client::change(None, "test"))
}

/// Checks that a command failed with all of `words` and did not panic.
pub fn refused(what: &str, output: &CommandOutput, words: &[&str]) -> anyhow::Result<()> {
    ensure!(
        output.refuses_with(words) && !output.err.contains("panicked"),
        "{what} should be refused with {words:?}; code {}: {} {}",
        output.code,
        output.out,
        output.err
    );
    Ok(())
}

/// Checks that the VM still runs on the same node, with the same token and without a reboot.
pub async fn ensure_undisturbed(
    cluster: &TestCluster,
    before: &proto::admin::VmView,
) -> anyhow::Result<()> {
    let guest = cluster.wait_progress(&before.name).await?;
    let now = cluster.vm(&before.name).await?;
    ensure!(
        guest.found_at_boot == 0 && now.token == before.token && now.node == before.node,
        "{before:?} became {now:?}"
    );
    Ok(())
}
