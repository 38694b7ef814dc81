//! Limits the guest's disk I/O with QEMU's throttling.
//!
//! QEMU suspends its throttling while it drains a disk, so a limit never delays a pause, a reset or the cutover. A limit in the
//! monitor would hold back the very requests that QEMU then waits for. The monitor's own I/O, such as a backup, is not limited.
//!
//! QEMU may merge adjacent requests into one, and lets an idle disk use a tenth of a second's allowance at once.

use std::sync::Arc;

use cluster_model::replicated::state::DiskLimits;
use migration_core::HostError;
use serde_json::{Value, json};

use super::guest::QemuGuest;

/// QEMU's highest limit (THROTTLE_VALUE_MAX). It stands for no limit, because QEMU drains a disk to turn throttling off, and
/// would hang while the storage does.
const UNLIMITED: u64 = 1_000_000_000_000_000;

/// Sets the limits of the devices on these block nodes. Nodes without a device are skipped.
pub(super) async fn apply(
    guest: &Arc<QemuGuest>,
    nodes: &[(String, DiskLimits)],
) -> Result<(), HostError> {
    if nodes.is_empty() {
        return Ok(());
    }
    let devices = guest.call("query-block", Value::Null).await?;
    for (node, limits) in nodes {
        let mut all = devices.as_array().into_iter().flatten();
        let Some(device) = all.find(|it| it["inserted"]["node-name"] == node.as_str()) else {
            continue;
        };
        let arguments = json!({
            "id": device["qdev"],
            "iops": limits.iops,
            "iops_rd": limits.read_iops,
            "iops_wr": limits.write_iops,
            "bps": if limits.is_unlimited() { UNLIMITED } else { limits.bytes_s },
            "bps_rd": limits.read_bytes_s,
            "bps_wr": limits.write_bytes_s,
        });
        guest.call("block_set_io_throttle", arguments).await?;
    }
    Ok(())
}
