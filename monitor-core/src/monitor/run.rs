//! Starts or resumes the guest under a run permit, and announces it on the network.

use std::time::Duration;

use host_util::failpoint::{self, Tripped};

use super::{Monitor, wants_rekey};
use crate::clock;
use crate::gate::GateRefused;
use crate::hypervisor::Disk;
use crate::permit::{Expected, Offered, PermitRefused, RunPermit};
use crate::phase::{Event, InvalidTransition, Phase};

/// The pauses between announcements where a guest begins to run: a port whose link has just come up forwards nothing for a
/// moment, and a frame may be lost.
const ANNOUNCED_AFTER: [Duration; 6] = [
    Duration::ZERO,
    Duration::from_millis(2),
    Duration::from_millis(50),
    Duration::from_millis(150),
    Duration::from_millis(250),
    Duration::from_millis(350),
];

/// Why the guest was not let go.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// The permit is not for this monitor now.
    #[error(transparent)]
    Permit(#[from] PermitRefused),
    /// The phase does not allow it.
    #[error(transparent)]
    NotNow(#[from] InvalidTransition),
    /// The permit's lease ended on its way, or its life of `clusterd` has.
    #[error(transparent)]
    Gate(#[from] GateRefused),
    /// A test asked for it.
    #[error(transparent)]
    Tripped(#[from] Tripped),
}

impl Monitor {
    /// Lets the guest run: start, resume, thaw, go on after a cancel. Answers since when (CLOCK_MONOTONIC ns).
    ///
    /// # Errors
    /// See [`RunError`].
    pub async fn run(&self, offered: &Offered) -> Result<u64, RunError> {
        let _operation = self.operation.lock().await;
        failpoint::reach("run.before").await?;
        // Its disks rest then. A frozen one's are held until it is let go, and its hypervisor may wait for them.
        if matches!(self.lock().phase, Phase::Quiet { .. }) {
            self.machine.settled().await;
        }
        let permit_ns = clock::monotonic_ns();
        let (permit, was) = {
            let mut state = self.lock();
            let expected = Expected {
                vm: self.config.vm,
                nonce: self.nonce,
                highest_token: state.highest_token,
                disk_token: state.disk_token,
            };
            let made = RunPermit::new(offered, &expected, clock::boottime_ns());
            if offered.vm == expected.vm && offered.nonce == expected.nonce {
                state.highest_token = state.highest_token.max(offered.token);
            }
            let made = made?;
            state.phase.after(Event::Permitted)?;
            (made, state.phase)
        };
        let log_index = permit.log_index();
        let running_ns = self.machine.gate().run(permit)?;
        {
            let mut state = self.lock();
            state.said_quiet = false;
            state.serving = None;
            state.disk_copies.clear();
            if let Some(migration) = &mut state.migration {
                migration.ran(was, permit_ns, running_ns);
            }
        }
        self.step(Event::Permitted)?;
        tracing::info!(%log_index, from = %was, "the guest is running");
        self.announce();
        self.check_disks();
        failpoint::reach("run.after").await?;
        Ok(running_ns)
    }

    /// Tells the networks where the machine is now, as long as it is here: it came, or its links were down while it stood still, and
    /// bridges have forgotten it.
    pub(super) fn announce(&self) {
        let machine = self.machine.clone();
        tokio::spawn(async move {
            for pause in ANNOUNCED_AFTER {
                tokio::time::sleep(pause).await;
                if !machine.gate().is_open() || machine.gate().stands_still() {
                    return;
                }
                machine.announce().await;
            }
        });
    }

    /// A disk may have wanted a re-key before the machine ran, when that did not count yet.
    fn check_disks(&self) {
        let refused = self
            .machine
            .current_disks()
            .iter()
            .any(|disk| wants_rekey(&disk.watch().borrow().state));
        if refused {
            tracing::warn!("a disk needs a new fencing token");
            self.freeze(Event::DiskRefused);
        }
    }
}
