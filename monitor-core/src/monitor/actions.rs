//! Applies requested actions, such as pause, reset or a CD change, to a running VM. Each is applied once, even if the request is
//! repeated or delayed.

use cluster_model::ids::Token;
use cluster_model::replicated::state::Wish;
use migration_core::HostError;
use proto::machine_file::MachineWishes;
use tokio::io::DuplexStream;

use super::{CallRejected, Monitor, blocking};
use crate::gate::PauseReason;
use crate::hypervisor::PauseTimedOut;
use crate::phase::Phase;

/// Why the requested actions must be sent again.
#[derive(Debug, thiserror::Error)]
pub enum ActionError {
    /// Not this monitor's token or nonce.
    #[error(transparent)]
    NotForUs(#[from] CallRejected),
    /// Its guest does not run.
    #[error("the VM is {0}; the action will be applied when it runs")]
    NotRunning(Phase),
    /// A vCPU does not stop.
    #[error(transparent)]
    Pause(#[from] PauseTimedOut),
}

impl Monitor {
    /// Carries out wishes that are newer than the last. What its hypervisor refuses of them is told in its status, and not tried
    /// for ever: the machine could not move meanwhile.
    ///
    /// # Errors
    /// See [`ActionError`].
    pub async fn take_wishes(
        &self,
        (token, nonce): (Token, u64),
        wanted: &MachineWishes,
    ) -> Result<(), ActionError> {
        self.check_call(token, Some(nonce), true)?;
        let _one_at_a_time = self.wishing.lock().await;
        let (heard, wishes) = (self.lock().wishes_heard, wanted.wishes);
        if wishes.since <= heard {
            return Ok(());
        }
        self.is_to_run()?;
        // It may wait for a server; a thaw does not wait for it.
        let mut done = self.machine.attend(wanted).await;
        let pressed = wishes.pressed_after(heard);
        {
            let _operation = self.operation.lock().await;
            self.is_to_run()?;
            self.set_standstill(PauseReason::Paused, wishes.paused)
                .await?;
            if pressed == Some(Wish::Reset) {
                // Who is asked to reboot does not do so because it never comes up.
                self.lock().rebooted_at.clear();
                self.guest_reset(Phase::Running).await;
            }
        }
        if matches!(pressed, Some(Wish::Shutdown | Wish::Reboot)) {
            done = done.and(self.machine.press_power_button().await);
        }
        self.note_outcome(done);
        self.lock().wishes_heard = wishes.since;
        self.notify();
        Ok(())
    }

    fn is_to_run(&self) -> Result<(), ActionError> {
        match self.lock().phase {
            Phase::Running => Ok(()),
            other => Err(ActionError::NotRunning(other)),
        }
    }

    /// The status says what came of the last thing that people wanted.
    pub(super) fn note_outcome(&self, done: Result<(), HostError>) {
        let why = done.err().map(|error| error.to_string());
        if let Some(why) = &why {
            tracing::warn!(why, "cannot apply a requested action");
        }
        self.lock().could_not = why.unwrap_or_default();
    }

    pub(super) async fn set_standstill(
        &self,
        why: PauseReason,
        holds: bool,
    ) -> Result<(), PauseTimedOut> {
        let gate = self.machine.gate().clone();
        let stood = gate.stands_still();
        blocking(move || gate.set_standstill(why, holds)).await?;
        if stood {
            self.announce();
        }
        Ok(())
    }

    /// Shows the machine's screen to a viewer.
    ///
    /// # Errors
    /// When it has none, or does not run.
    pub async fn show_screen(&self, viewer: DuplexStream) -> Result<(), HostError> {
        self.is_to_run()?;
        self.machine.show_screen(viewer).await
    }
}
