//! Measures the delay from a lease deadline until the QEMU guest is frozen.
//!
//! Real leases last too long to sample hundreds, so the benchmark suspends the daemons and grants short leases itself.
//! The result is an upper bound, because the guest stops before its monitor reports the freeze.

use std::path::Path;

use anyhow::Context;
use host_util::clock::boottime_ns;
use host_util::testing::PATIENCE;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use proto::monitor::monitor_client::MonitorClient;
use proto::monitor::{MonitorStatus, Phase, RunPermit, WatchRequest};
use tests::figures::{self, percentile};
use tonic::Streaming;

use super::baton_vm::{BatonVm, VM};

/// Long enough for the guest to resume its work.
const LEASE_NS: u64 = 80_000_000;

pub async fn measure(result: &mut figures::Result, freezes: u32) -> anyhow::Result<()> {
    let ours = BatonVm::worker().await?;
    // Makes freezes coincide with writes in flight.
    ours.cluster.shell(VM, "worker pause 5").await?;
    let log_index = ours.cluster.vm(VM).await?.since_index;
    let arguments = ours.process("vmm").await?.arguments().map(Vec::into_iter)?;
    let control = arguments.skip_while(|word| word != "--control").nth(1);
    let control = control.context("the monitor has no socket")?;
    let mut monitor = MonitorClient::new(proto::unix::channel(Path::new(&control)));
    let mut statuses = monitor.watch(WatchRequest::default()).await?.into_inner();
    for node in &ours.cluster.local.nodes {
        kill(Pid::from_raw(node.pid), Signal::SIGSTOP)?;
    }
    let status = frozen(&mut statuses, 0).await?;

    let mut late_ms = Vec::new();
    for _ in 0..freezes {
        let lease_deadline_ns = boottime_ns() + LEASE_NS;
        let permit = RunPermit {
            vm_id: status.vm_id,
            token: status.token,
            nonce: status.nonce,
            log_index,
            lease_deadline_ns,
            ..Default::default()
        };
        monitor.run(permit).await?;
        frozen(&mut statuses, lease_deadline_ns).await?;
        late_ms.push(boottime_ns().saturating_sub(lease_deadline_ns) as f64 / 1e6);
    }
    result.add_latency("freeze_late", &late_ms);
    result.add("freeze_late_max_ms", percentile(&late_ms, 1.0), "ms");
    Ok(())
}

/// Waits until the monitor reports a freeze at `deadline_ns` or a later deadline.
async fn frozen(
    statuses: &mut Streaming<MonitorStatus>,
    deadline_ns: u64,
) -> anyhow::Result<MonitorStatus> {
    let frozen = async {
        loop {
            let status = statuses.message().await?.context("the monitor has ended")?;
            // While accepting a permit, the monitor reports the new deadline with the old phase.
            let lapsed = (deadline_ns..=boottime_ns()).contains(&status.lease_deadline_ns);
            if lapsed && status.phase() == Phase::Frozen {
                return Ok(status);
            }
        }
    };
    let frozen = tokio::time::timeout(PATIENCE, frozen).await;
    frozen.context("the machine does not freeze")?
}
