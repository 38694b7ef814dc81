//! Keeps the guest running on a [storage lease](cluster_model::ownership::storage_lease) when `clusterd` no longer
//! extends its deadline.
//!
//! All disks must accept a probe, because the next owner may have only some of them.

use std::sync::Weak;
use std::time::Duration;

use cluster_model::ownership::storage_lease::PERIOD_MS;
use futures::future::try_join_all;
use tokio::time::{sleep, timeout};

use super::{CallRejected, Monitor, blocking};
use crate::clock;
use crate::hypervisor::Disk;
use crate::phase::{Event, Phase};

/// The longest sleep, because the deadline can be shortened and storage leases can be turned on meanwhile.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The shortest time between two rounds of probes.
const PAUSE: Duration = Duration::from_millis(50);
/// The time before the next round after a disk has not accepted its probe.
const RETRY_PAUSE: Duration = Duration::from_millis(300);
/// A renewal is logged if there was none for this long.
const QUIET_NS: u64 = 10_000_000_000;
/// A later answer would grant nothing.
const PROBE_TIMEOUT: Duration = Duration::from_millis(PERIOD_MS as u64);

/// Probes the disks whenever the deadline is near, until the monitor is dropped.
pub(super) async fn renew(monitor: Weak<Monitor>) {
    let mut is_failing = false;
    let mut renewed_ns: Option<u64> = None;
    while let Some(monitor) = monitor.upgrade() {
        let is_allowed = monitor.lock().has_storage_lease;
        let at_ns = monitor.machine.gate().probe_at_ns().filter(|_| is_allowed);
        let now_ns = clock::boottime_ns();
        let pause = match at_ns.map(|at_ns| at_ns.saturating_sub(now_ns)) {
            None => CHECK_INTERVAL,
            Some(ahead_ns @ 1..) => Duration::from_nanos(ahead_ns).min(CHECK_INTERVAL),
            Some(0) if monitor.probe_disks(!is_failing).await => {
                is_failing = false;
                monitor.use_storage_lease(now_ns).await;
                if renewed_ns
                    .replace(now_ns)
                    .is_none_or(|at_ns| now_ns - at_ns > QUIET_NS)
                {
                    tracing::warn!("the node lease is late; the VM is using its storage lease");
                }
                PAUSE
            }
            Some(0) => {
                is_failing = true;
                RETRY_PAUSE
            }
        };
        drop(monitor);
        sleep(pause).await;
    }
}

impl Monitor {
    /// Sets whether the VM may run on a storage lease. Fails if the nonce is another monitor's.
    pub(crate) fn allow_storage_lease(
        &self,
        nonce: u64,
        allowed: bool,
    ) -> Result<(), CallRejected> {
        if nonce != self.nonce {
            return Err(CallRejected::OtherMonitor);
        }
        self.lock().has_storage_lease = allowed;
        self.notify();
        Ok(())
    }

    /// Returns whether all disks accept the newest token that this monitor knows.
    async fn probe_disks(&self, logs_failure: bool) -> bool {
        let disks = self.machine.current_disks();
        let probes = try_join_all(disks.iter().map(|disk| disk.probe_fence()));
        match timeout(PROBE_TIMEOUT, probes).await {
            Ok(Ok(tokens)) => {
                let highest = self.lock().highest_token;
                return !tokens.is_empty() && tokens.iter().all(|token| *token == highest);
            }
            Ok(Err(error)) if logs_failure => {
                tracing::warn!(%error, "cannot renew the storage lease")
            }
            Err(_) if logs_failure => {
                tracing::warn!("cannot renew the storage lease: no answer in time")
            }
            Ok(Err(_)) | Err(_) => {}
        }
        false
    }

    /// Extends the deadline, and resumes a guest that was paused only because it had passed.
    async fn use_storage_lease(&self, sent_ns: u64) {
        let gate = self.machine.gate().clone();
        if !gate.probed(sent_ns) {
            return;
        }
        let _operation = self.operation.lock().await;
        // The phase is still `Running` if the expiry has not been handled yet.
        let may_run = matches!(self.lock().phase, Phase::Frozen | Phase::Running);
        if !may_run || !blocking(move || gate.resume(sent_ns)).await {
            return;
        }
        match self.step(Event::Permitted) {
            Ok(_) => tracing::info!("the guest is running again on its storage lease"),
            // Whatever changed the phase has closed the gate too.
            Err(error) => tracing::warn!(%error, "the guest was paused again while it resumed"),
        }
        self.announce();
    }
}
