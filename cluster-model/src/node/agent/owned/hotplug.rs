//! Decides the owner's next step in adding or removing a running VM's devices; see [`crate::node::hotplug`].

use super::Owned;
use crate::node::agent::{Act, MonitorView};
use crate::replicated::rules::hotplug::DeviceSet;
use crate::replicated::state::{Device, HotplugStep, SnapshotKind};

impl Owned<'_> {
    fn record_step(&self, step: HotplugStep) -> Act {
        Act::Hotplug {
            vm: self.vm.id,
            token: self.record().token,
            step,
        }
    }

    fn set_devices(&self, monitor: &MonitorView) -> Act {
        Act::SetDevices {
            vm: self.vm.id,
            token: self.record().token,
            nonce: monitor.nonce,
        }
    }

    /// Makes the monitor's devices match the record. Migrations and snapshots depend on that, so this goes first.
    pub(super) fn match_devices(&self, monitor: &MonitorView) -> Option<Act> {
        let found = monitor.attends.devices?;
        let matches = found.open == self.vm.devices().collect();
        if let Some((device, _)) = self.vm.hotplug.attaching {
            return Some(if matches && !found.unplugged.contains(device) {
                self.record_step(HotplugStep::Attached)
            } else {
                self.set_devices(monitor)
            });
        }
        if !matches {
            return Some(self.set_devices(monitor));
        }
        let mut devices = self.vm.devices();
        let released = devices.find(|device| found.unplugged.contains(*device))?;
        if let Some(migration) = self.state.active_migration(self.vm.id) {
            return Some(Act::ProposeAbort {
                vm: self.vm.id,
                migration: migration.id,
                reason: format!("the guest released {released} during the migration; try again"),
            });
        }
        if !self
            .state
            .device_changes(self.vm)
            .removed
            .contains(&released)
        {
            return Some(self.set_devices(monitor));
        }
        if matches!(released, Device::Disk(_)) && !self.vm.snapshots_are_settled() {
            return self.delete_trackers();
        }
        Some(self.record_step(HotplugStep::Detach { device: released }))
    }

    /// Begins the next pending change.
    pub(super) fn change_devices(&self, monitor: &MonitorView) -> Option<Act> {
        let found = monitor.attends.devices?;
        if self.state.active_migration(self.vm.id).is_some() || self.vm.remainder.is_some() {
            return None;
        }
        let changes = self.state.device_changes(self.vm);
        let removed = changes.removed.iter().copied();
        let unplugging: DeviceSet = removed
            .filter(|it| !found.unplugged.contains(*it))
            .collect();
        if unplugging != found.unplugging {
            return Some(self.set_devices(monitor));
        }
        let device = changes.next_addition(self.vm)?;
        if let Device::Disk(_) = device {
            if self.vm.has_contents_kept() && !monitor.attends.follows_snapshot_layouts {
                return None;
            }
            if !self.vm.snapshots_are_settled() {
                return self.delete_trackers();
            }
            if changes.needs_newer_token(self.vm) {
                return Some(self.record_step(HotplugStep::Prepare));
            }
        }
        let defined = self.vm.defined;
        Some(self.record_step(HotplugStep::Attach { device, defined }))
    }

    /// Deletes the change trackers, because each has a file per disk. Returns `None` if all are already being deleted.
    fn delete_trackers(&self) -> Option<Act> {
        let mut snapshots = self.vm.snapshots.iter();
        let has_trackers = snapshots.any(|it| it.keeps == SnapshotKind::Changes && !it.deleted);
        has_trackers.then(|| self.record_step(HotplugStep::Prepare))
    }
}
