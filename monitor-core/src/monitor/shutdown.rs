//! Stops a VM: asks the guest to shut down, and powers it off when the timeout expires.
//!
//! ```text
//!  NotAsked ─► Waiting ─┬─ the guest shuts down, or a forced stop ends it ─► Done
//!                       └─ the timeout expires ────────────────────────────► TimedOut
//! ```
//! The wait runs in the monitor, so it survives a restart of `clusterd`. It holds no lock: the guest can still be thawed and re-keyed.
//!
//! The *gate* allows or blocks the VM's execution and I/O. *Holding* it blocks disk I/O, and *closing* it also stops the
//! vCPUs. `check_call` rejects a caller whose fencing token is stale.

use std::sync::Arc;
use std::time::Duration;

use cluster_model::ids::Token;
use cluster_model::replicated::state::QemuConfig;
use tokio::time::Instant;

use super::{CallRejected, Monitor, blocking};
use crate::gate::PauseReason;
use crate::hypervisor::{DrainError, PauseTimedOut};
use crate::phase::{Event, InvalidTransition, Phase};

/// The timeout for draining the disks.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Debug, thiserror::Error)]
pub enum StopError {
    #[error(transparent)]
    NotForUs(#[from] CallRejected),
    /// The current phase does not allow a stop.
    #[error(transparent)]
    NotNow(#[from] InvalidTransition),
    #[error(transparent)]
    Pause(#[from] PauseTimedOut),
    #[error(
        "the vCPUs are stopped, but the disks cannot be flushed: {0}; force the stop to discard unflushed writes"
    )]
    Drain(#[from] DrainError),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shutdown {
    NotAsked,
    Waiting { since: Instant, timeout_s: u32 },
    Done,
    TimedOut,
}

impl Shutdown {
    pub(super) fn timeout_s(self) -> Option<u32> {
        match self {
            Shutdown::Waiting { timeout_s, .. } => Some(timeout_s),
            Shutdown::NotAsked | Shutdown::Done | Shutdown::TimedOut => None,
        }
    }
}

impl Monitor {
    /// Stops the VM and waits until it has stopped. Unless `force` is set, a running guest gets the timeout in force,
    /// or else the default, to shut down, and its disks are drained.
    pub async fn stop(&self, token: Option<Token>, force: bool) -> Result<(), StopError> {
        if self.prepare_stop(token, force).await? {
            let in_force = self.lock().shutdown.timeout_s();
            self.set_shutdown_timeout(in_force.unwrap_or(QemuConfig::SHUTDOWN_TIMEOUT_S));
            self.wait_for_guest().await;
        }
        self.power_off(force).await
    }

    /// Starts a graceful stop, or changes the timeout of the one in progress. Does not wait for the guest.
    pub async fn begin_stop(
        self: Arc<Self>,
        token: Token,
        timeout_s: u32,
    ) -> Result<(), StopError> {
        if !self.prepare_stop(Some(token), false).await? {
            return self.power_off(false).await;
        }
        match self.set_shutdown_timeout(timeout_s) {
            Shutdown::NotAsked => {
                host_util::spawn(async move {
                    self.wait_for_guest().await;
                    if let Err(error) = self.power_off(false).await {
                        tracing::warn!(%error, "the VM has not stopped yet");
                    }
                });
                Ok(())
            }
            Shutdown::Waiting { .. } => Ok(()),
            Shutdown::Done | Shutdown::TimedOut => self.power_off(false).await,
        }
    }

    /// Returns whether the guest should be asked to shut down.
    async fn prepare_stop(&self, token: Option<Token>, force: bool) -> Result<bool, StopError> {
        if let Some(token) = token {
            self.check_call(token, None, false)?;
        }
        self.end_send("the VM is being stopped").await;
        let asks = {
            let mut state = self.lock();
            state.phase.after(Event::ShutDown)?;
            state.stop_asked = true;
            state.phase.is_running() && !force
        };
        self.notify();
        if asks {
            // Resume a paused guest, which would not notice the request.
            self.set_standstill(PauseReason::Paused, false).await?;
        }
        Ok(asks)
    }

    /// Returns the previous state.
    fn set_shutdown_timeout(&self, timeout_s: u32) -> Shutdown {
        let mut state = self.lock();
        let before = state.shutdown;
        let since = match before {
            Shutdown::NotAsked => Instant::now(),
            Shutdown::Waiting { since, .. } => since,
            Shutdown::Done | Shutdown::TimedOut => return before,
        };
        state.shutdown = Shutdown::Waiting { since, timeout_s };
        drop(state);
        self.notify();
        before
    }

    async fn wait_for_guest(&self) {
        let mut changes = self.watch();
        let mut powered_down = self.machine.power_down();
        let outcome = loop {
            let deadline = {
                let state = self.lock();
                let Shutdown::Waiting { since, timeout_s } = state.shutdown else {
                    return;
                };
                if state.phase == Phase::Stopped {
                    break Shutdown::Done;
                }
                since + Duration::from_secs(timeout_s.into())
            };
            tokio::select! {
                biased;
                () = &mut powered_down => break Shutdown::Done,
                Ok(()) = changes.changed() => {}
                () = tokio::time::sleep_until(deadline) => {
                    tracing::warn!("the guest did not shut down in time; powering it off");
                    break Shutdown::TimedOut;
                }
            }
        };
        self.lock().shutdown = outcome;
        self.notify();
    }

    async fn power_off(&self, force: bool) -> Result<(), StopError> {
        let _operation = self.operation.lock().await;
        let phase = self.lock().phase;
        phase.after(Event::ShutDown)?;
        if phase == Phase::Stopped && !force {
            // Already stopped; any draining was done then.
            return Ok(());
        }
        self.shut_down(phase, force).await?;
        self.step(Event::ShutDown)?;
        Ok(())
    }

    /// Stops the vCPUs. Drains the disks only if the VM may still write and `force` is not set.
    pub(super) async fn shut_down(&self, phase: Phase, force: bool) -> Result<(), StopError> {
        let gate = self.machine.gate().clone();
        let drains = phase.is_running() && !force;
        if !drains {
            self.lock().undrained = true;
            blocking(move || gate.close()).await?;
            if phase.is_running() {
                self.save_allocations().await;
            }
            return Ok(());
        }
        blocking(move || gate.stop_vcpus()).await?;
        let drained = self.machine.drain(STOP_TIMEOUT).await;
        self.machine.gate().hold();
        self.save_allocations().await;
        Ok(drained?)
    }

    async fn save_allocations(&self) {
        let allocations = self.allocations();
        let saves: Vec<_> = allocations.iter().map(|it| it.save()).collect();
        futures::future::join_all(saves).await;
    }

    /// Ends the process, unless a newer token than the caller's has been seen.
    pub fn quit(&self, token: Token, reason: &str) -> Result<(), CallRejected> {
        self.check_call(token, None, false)?;
        tracing::info!(%token, reason, "exiting on request");
        self.ended.cancel();
        Ok(())
    }

    /// Closes the gate before the process exits.
    pub async fn end(&self) {
        let gate = self.machine.gate().clone();
        if let Err(error) = blocking(move || gate.close()).await {
            tracing::error!(%error, "cannot pause the VM before exiting");
        }
    }
}
