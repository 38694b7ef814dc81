//! Applies requested actions, such as pause, reset or a CD change, to a running VM. Each is applied once, even if the request is
//! repeated or delayed.

use cluster_model::ids::Token;
use cluster_model::replicated::state::PowerAction;
use migration_core::HostError;
use proto::machine_file::MachineWishes;
use tokio::io::DuplexStream;

use super::{CallRejected, Monitor, blocking};
use crate::gate::PauseReason;
use crate::hypervisor::PauseTimedOut;
use crate::phase::Phase;

/// A failure after which the requested actions must be sent again.
#[derive(Debug, thiserror::Error)]
pub enum ActionError {
    #[error(transparent)]
    NotForUs(#[from] CallRejected),
    #[error("the VM is {0}; the action will be applied when it runs")]
    NotRunning(Phase),
    #[error(transparent)]
    Pause(#[from] PauseTimedOut),
}

impl Monitor {
    /// Applies actions that are newer than the last ones. If the hypervisor rejects one, the status reports it. It is
    /// not retried, because a pending action blocks migration.
    pub async fn take_wishes(
        &self,
        (token, nonce): (Token, u64),
        wanted: &MachineWishes,
    ) -> Result<(), ActionError> {
        self.check_call(token, Some(nonce), true)?;
        let _one_at_a_time = self.actions.lock().await;
        let (heard, requests) = (self.lock().actions_applied, wanted.wishes);
        if requests.since <= heard {
            return Ok(());
        }
        self.require_running()?;
        // This may wait for a server, so it runs outside the `operation` lock, which a thaw needs.
        let attended = self.machine.attend(wanted).await;
        self.apply_routes();
        self.lock().unapplied = attended
            .err()
            .map(|error| format!("the running VM differs from its definition: {error}"));
        let pressed = requests.one_shot_after(heard);
        {
            let _operation = self.operation.lock().await;
            self.require_running()?;
            self.set_standstill(PauseReason::Paused, requests.paused)
                .await?;
            if pressed == Some(PowerAction::Reset) {
                // A requested reset does not indicate a reboot loop.
                self.lock().rebooted_at.clear();
                self.guest_reset(Phase::Running).await;
            }
        }
        let done = match pressed {
            Some(PowerAction::Shutdown | PowerAction::Reboot) => {
                self.machine.press_power_button().await
            }
            _ => Ok(()),
        };
        self.note_outcome(done);
        self.lock().actions_applied = requests.since;
        self.notify();
        Ok(())
    }

    fn require_running(&self) -> Result<(), ActionError> {
        match self.lock().phase {
            Phase::Running => Ok(()),
            other => Err(ActionError::NotRunning(other)),
        }
    }

    /// Records the outcome of the last requested action for the status. Its success does not hide an unapplied change.
    pub(super) fn note_outcome(&self, done: Result<(), HostError>) {
        let failures = [
            done.err().map(|it| it.to_string()),
            self.lock().unapplied.clone(),
        ];
        let why = Vec::from_iter(failures.into_iter().flatten()).join("; ");
        if !why.is_empty() {
            tracing::warn!(why, "cannot apply a requested action");
        }
        self.lock().could_not = why;
    }

    pub(super) async fn set_standstill(
        &self,
        why: PauseReason,
        holds: bool,
    ) -> Result<(), PauseTimedOut> {
        let gate = self.machine.gate().clone();
        let was_paused = gate.stands_still();
        blocking(move || gate.set_standstill(why, holds)).await?;
        if was_paused {
            self.announce();
        }
        Ok(())
    }

    /// Connects a viewer to the screen of a running VM.
    pub async fn show_screen(&self, viewer: DuplexStream) -> Result<(), HostError> {
        self.require_running()?;
        self.machine.show_screen(viewer).await
    }
}
