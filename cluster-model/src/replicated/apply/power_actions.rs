//! Applies power actions on a running VM: pause, resume, reset, shutdown and reboot.
//!
//! ```text
//!  action ─► Vm::wishes ─► the owner passes it to the monitor until acknowledged ─► the VM may migrate again
//! ```
//!
//! Power actions are rejected during a migration. The destination therefore starts with the actions that the source
//! has completed, and a reset happens once.

use super::specs::bad;
use super::{Applied, Entry};
use crate::ids::VmId;
use crate::replicated::event::{Object, Severity};
use crate::replicated::rejection::Rejection;
use crate::replicated::reply::Outcome;
use crate::replicated::state::{ClusterState, Desired, OneShotPowerAction, PowerAction, Vm};
use crate::text::text;

/// A shutdown counts as part of a requested reboot for this long, which allows for slow guest updates.
const REBOOT_WITHIN_MS: u64 = 3_600_000;

impl Vm {
    /// Whether its guest, which has shut down now, did so in order to reboot.
    pub(super) fn is_rebooting(&self, at_ms: u64) -> bool {
        self.wishes.pressed.is_some_and(|pressed| {
            pressed.wish == PowerAction::Reboot
                && at_ms.saturating_sub(pressed.at_ms) < REBOOT_WITHIN_MS
        })
    }
}

impl ClusterState {
    /// Refuses power actions during a migration or a memory snapshot.
    pub(super) fn check_accepts_power_action(&self, known: &Vm) -> Result<(), Rejection> {
        let vm = known.id;
        if let Some(migration) = self.active_migration(vm) {
            let migration = migration.id;
            return Err(Rejection::AlreadyMigrating { vm, migration });
        }
        known
            .saving()
            .map_or(Ok(()), |_| Err(Rejection::Saving { vm }))
    }

    pub(super) fn request_power_action(
        &mut self,
        entry: &mut Entry<'_>,
        vm: VmId,
        action: PowerAction,
    ) -> Applied {
        let known = self.vm(vm)?;
        let name = known.name.clone();
        if known.exported {
            return Err(Rejection::Exported { vm });
        }
        if !known.ownership.activated || known.desired != Desired::Running {
            return Err(Rejection::NotRunning { vm });
        }
        self.check_accepts_power_action(known)?;
        let (kind, words) = match action {
            PowerAction::Shutdown | PowerAction::Reboot if known.pc().is_none() => {
                let problem = text!(NoPowerButton, name);
                return bad(text!(FieldVm), problem);
            }
            PowerAction::Pause => ("vm.paused", text!(AskedToPause)),
            PowerAction::Resume => ("vm.resumed", text!(AskedToResume)),
            PowerAction::Reset => ("vm.reset-asked", text!(AskedToReset)),
            PowerAction::Shutdown => ("vm.shutdown-asked", text!(AskedToShutDown)),
            PowerAction::Reboot => ("vm.reboot-asked", text!(AskedToReboot)),
        };
        let requests = &mut self.vm_mut(vm)?.wishes;
        requests.since = entry.index;
        requests.paused = action == PowerAction::Pause;
        if !matches!(action, PowerAction::Pause | PowerAction::Resume) {
            requests.pressed = Some(OneShotPowerAction {
                wish: action,
                entry: entry.index,
                at_ms: entry.at_ms,
            });
        }
        let detail = text!(PowerRequested, name, words);
        self.note(
            entry,
            Severity::Info,
            vec![Object::Vm(vm)],
            kind,
            detail,
            None,
        );
        Ok(Outcome::Nothing)
    }
}
