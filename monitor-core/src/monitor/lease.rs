//! Maintains the VM's lease deadline and fencing token, and rejects calls from former owners.

use std::time::Duration;

use cluster_model::ids::Token;
use futures::future::try_join_all;
use proto::machine_file::MachineDevices;

use super::{Monitor, blocking, wants_rekey};
use crate::gate::StaleIncarnation;
use crate::hypervisor::{Disk, PauseTimedOut, RekeyError};
use crate::phase::{Event, InvalidTransition, Phase};

/// For how long a server may take nothing of what is sent again when the disks are re-keyed.
const REKEY_TIMEOUT: Duration = Duration::from_secs(30);

/// A deadline as a life of `clusterd` moves it.
#[derive(Clone, Copy, Debug)]
pub struct NewDeadline {
    /// For which monitor.
    pub nonce: u64,
    /// CLOCK_BOOTTIME nanoseconds.
    pub deadline_ns: u64,
    /// Which life, by the entry that it registered by.
    pub session: u64,
}

/// A call's fencing token, nonce or incarnation is not the current one.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallRejected {
    /// Another life of the monitor.
    #[error("the call has another monitor's nonce: get this monitor's nonce with Describe")]
    OtherMonitor,
    /// An older token.
    #[error("the call has fencing token {offered}, but this monitor has already seen {highest}")]
    OlderToken {
        /// The call's.
        offered: Token,
        /// The highest seen.
        highest: Token,
    },
    /// A newer token than the disks'.
    #[error("the call has fencing token {offered}, but the disks use {disks}: re-key first")]
    NotRekeyed {
        /// The call's.
        offered: Token,
        /// The disks'.
        disks: Token,
    },
    /// A life of `clusterd` that has ended.
    #[error(transparent)]
    EarlierLife(#[from] StaleIncarnation),
}

/// Why a re-key did not complete.
#[derive(Debug, thiserror::Error)]
pub enum MonitorRekeyError {
    /// Not this monitor's token or nonce.
    #[error(transparent)]
    NotForUs(#[from] CallRejected),
    /// The phase does not allow it.
    #[error(transparent)]
    NotNow(#[from] InvalidTransition),
    /// The machine ran, and its vCPUs did not stop.
    #[error(transparent)]
    Pause(#[from] PauseTimedOut),
    /// A disk did not take it up.
    #[error("disk {index}: {source}")]
    Disk {
        /// Which.
        index: usize,
        /// Why.
        source: RekeyError,
    },
}

impl Monitor {
    /// Moves the lease's deadline; answers the phase.
    ///
    /// # Errors
    /// When the call is not for this monitor or its token.
    pub fn extend(&self, token: Token, moved: NewDeadline) -> Result<Phase, CallRejected> {
        self.check_call(token, Some(moved.nonce), true)?;
        let gate = self.machine.gate();
        gate.extend(moved.deadline_ns, moved.session)?;
        Ok(self.lock().phase)
    }

    /// Moves the lease's deadline back, and obeys no earlier life of `clusterd` from now on.
    ///
    /// # Errors
    /// When the call is not for this monitor, or of an earlier life itself.
    pub fn shorten(&self, moved: NewDeadline) -> Result<(), CallRejected> {
        if moved.nonce != self.nonce {
            return Err(CallRejected::OtherMonitor);
        }
        let gate = self.machine.gate();
        gate.shorten(moved.deadline_ns, moved.session)?;
        Ok(())
    }

    /// Compares a call's token and nonce with this monitor's, and notes a higher token.
    pub(super) fn check_call(
        &self,
        token: Token,
        nonce: Option<u64>,
        under_disks: bool,
    ) -> Result<(), CallRejected> {
        if nonce.is_some_and(|nonce| nonce != self.nonce) {
            return Err(CallRejected::OtherMonitor);
        }
        let mut state = self.lock();
        if token < state.highest_token {
            return Err(CallRejected::OlderToken {
                offered: token,
                highest: state.highest_token,
            });
        }
        state.highest_token = token;
        if under_disks && token != state.disk_token {
            return Err(CallRejected::NotRekeyed {
                offered: token,
                disks: state.disk_token,
            });
        }
        Ok(())
    }

    /// Puts the disks under a newer token, already claimed and confirmed. A permit for it may follow. A machine
    /// that runs under the older one is frozen first.
    ///
    /// # Errors
    /// See [`MonitorRekeyError`].
    pub async fn rekey(&self, token: Token, nonce: u64) -> Result<(), MonitorRekeyError> {
        self.rekey_devices((token, nonce), None).await
    }

    /// Like [`Monitor::rekey`]. `devices` are those that were claimed, which may have changed since the last token.
    pub(crate) async fn rekey_devices(
        &self,
        (token, nonce): (Token, u64),
        devices: Option<&MachineDevices>,
    ) -> Result<(), MonitorRekeyError> {
        let _operation = self.operation.lock().await;
        self.check_call(token, Some(nonce), false)?;
        let (present, running) = {
            let state = self.lock();
            (state.disk_token, state.phase == Phase::Running)
        };
        if running && present < token {
            let gate = self.machine.gate().clone();
            blocking(move || gate.close()).await?;
            self.step(Event::LeaseLapsed)?;
        }
        self.lock().phase.after(Event::Rekeyed)?;
        // A repeated call may come after later changes under the same token.
        if let Some(devices) = devices.filter(|_| present < token) {
            self.switch_to_copies(devices);
            self.close_detached(devices);
        }
        let disks = self.machine.current_disks().into_iter().enumerate();
        try_join_all(disks.map(|(index, disk)| async move {
            let under = disk.watch().borrow().token;
            let settled = under == token && !wants_rekey(&disk.watch().borrow().state);
            if settled {
                // A repeated call, or one that another disk's failure cut short.
                return Ok(());
            }
            disk.rekey(token, REKEY_TIMEOUT)
                .await
                .map_err(|source| MonitorRekeyError::Disk { index, source })
        }))
        .await?;
        self.lock().disk_token = token;
        if present < token {
            // Only an abort gives a source a new token. Its hypervisor cannot resume before post-copy has ended.
            self.lock().serving = None;
        }
        tracing::info!(%present, %token, "re-keyed");
        self.step(Event::Rekeyed)?;
        Ok(())
    }
}
