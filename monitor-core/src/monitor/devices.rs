//! Adds and removes a running VM's disks and NICs; `cluster_model::node::hotplug` describes the steps.
//!
//! Other calls refer to disks by number. The list of disks therefore changes only when `clusterd` asks, never when the guest
//! releases one.

use std::sync::Arc;

use cluster_model::ids::Token;
use cluster_model::replicated::state::Device;
use migration_core::HostError;
use proto::machine_file::MachineDevices;

use super::{CallRejected, Monitor};
use crate::hypervisor::{Disk, Hotplug, PlugError, PlugState, WatchedDisk};
use crate::phase::Phase;

#[derive(Debug, thiserror::Error)]
pub(crate) enum DeviceError {
    #[error(transparent)]
    NotForUs(#[from] CallRejected),
    #[error("this VM's hardware does not support hot-plugging")]
    Unsupported,
    #[error("the VM is {0}; its devices will be changed when it runs")]
    NotRunning(Phase),
    #[error("the request is older than the current device configuration")]
    Late,
    /// The request may be repeated.
    #[error("cannot add {0} now: {1}")]
    Unfinished(Device, #[source] HostError),
    /// The device that is being attached will never be added for this request.
    #[error("{0}")]
    Refused(String),
}

impl Monitor {
    /// Makes the VM's devices match `wanted`, which was decided at the log entry `entry`.
    pub(crate) async fn set_devices(
        &self,
        call: (Token, u64),
        entry: u64,
        wanted: &MachineDevices,
    ) -> Result<(), DeviceError> {
        let hotplug = self.machine.hotplug().ok_or(DeviceError::Unsupported)?;
        let _one_at_a_time = self.actions.lock().await;
        {
            let _operation = self.operation.lock().await;
            self.may_change_devices(call, entry)?;
            self.close_detached(wanted);
        }
        let added = self.add_devices(hotplug, (call, entry), wanted).await;
        hotplug.request_removal(&wanted.removed);
        self.notify();
        added
    }

    fn may_change_devices(&self, call: (Token, u64), entry: u64) -> Result<(), DeviceError> {
        self.check_call(call.0, Some(call.1), true)?;
        let mut state = self.lock();
        if state.phase != Phase::Running {
            return Err(DeviceError::NotRunning(state.phase));
        }
        // Shared with the snapshot calls, so that a late one cannot use outdated disk numbers.
        if entry < state.disk_config_entry {
            return Err(DeviceError::Late);
        }
        state.disk_config_entry = entry;
        Ok(())
    }

    async fn add_devices(
        &self,
        hotplug: &dyn Hotplug,
        (call, entry): ((Token, u64), u64),
        wanted: &MachineDevices,
    ) -> Result<(), DeviceError> {
        for device in wanted.devices() {
            let attaching = wanted.attaching.filter(|(new, _)| *new == device);
            let attaching = attaching.map(|(_, entry)| entry);
            // The log may be taking the device out again, so no repeated request may add it.
            if let Some((refused, why)) = &self.lock().refused_device
                && Some(*refused) == attaching
            {
                return Err(DeviceError::Refused(why.clone()));
            }
            let mut known = hotplug.devices().into_iter();
            let state = known.find_map(|(known, state)| (known == device).then_some(state));
            let plugged = match state {
                None => match self.open_new_disk(device, wanted, call.0).await {
                    Ok(disk) => {
                        let _operation = self.operation.lock().await;
                        self.may_change_devices(call, entry)?;
                        self.insert_device(hotplug, device, wanted, disk)
                    }
                    Err(error) => Err(PlugError::Refused(error)),
                },
                Some(PlugState::Unplugged) if !wanted.removed.contains(&device) => Ok(()),
                Some(_) => continue,
            };
            let plugged = match plugged {
                Ok(()) => hotplug.plug(device).await,
                failed => failed,
            };
            match (plugged, attaching) {
                (Ok(()), _) => tracing::info!(%device, "plugged in a device"),
                (Err(PlugError::Refused(why)), Some(entry)) => {
                    let _operation = self.operation.lock().await;
                    self.close_device(hotplug, device);
                    self.lock().refused_device = Some((entry, why.to_string()));
                    return Err(DeviceError::Refused(why.to_string()));
                }
                (Err(PlugError::Refused(why) | PlugError::Unknown(why)), _) => {
                    return Err(DeviceError::Unfinished(device, why));
                }
            }
        }
        Ok(())
    }

    async fn open_new_disk(
        &self,
        device: Device,
        wanted: &MachineDevices,
        token: Token,
    ) -> Result<Option<Arc<WatchedDisk>>, HostError> {
        if let Some(problem) = &wanted.problem {
            return Err(problem.clone().into());
        }
        let Some((_, config)) = wanted.disk(device) else {
            return Ok(None);
        };
        let files = self.machine.disk_files().ok_or("cannot open disks")?;
        let file = files.open(config, token).await?;
        let (volume, path) = (config.volume.clone(), config.path.clone());
        let disk = WatchedDisk::new(file, Vec::new()).with_location(volume, path);
        Ok(Some(Arc::new(disk)))
    }

    fn insert_device(
        &self,
        hotplug: &dyn Hotplug,
        device: Device,
        wanted: &MachineDevices,
        disk: Option<Arc<WatchedDisk>>,
    ) -> Result<(), PlugError> {
        let Some(((number, config), disk)) = wanted.disk(device).zip(disk) else {
            let nic = wanted.nics.iter().find(|nic| nic.device() == Some(device));
            let nic = nic.ok_or_else(|| PlugError::Refused("no such device".into()))?;
            return hotplug.insert_nic(nic).map_err(PlugError::Refused);
        };
        if let Some(allocation) = disk.allocation() {
            allocation.maintain();
        }
        let inserted = hotplug.insert_disk(number, config, disk.clone());
        inserted.map_err(PlugError::Refused)?;
        self.apply_routes();
        self.machine.gate().add_disk(disk.clone());
        self.watch_disk(&disk);
        Ok(())
    }

    /// Closes the devices that have left the VM's record. The caller holds the `operation` lock.
    pub(super) fn close_detached(&self, wanted: &MachineDevices) {
        let Some(hotplug) = self.machine.hotplug() else {
            return;
        };
        for (device, state) in hotplug.devices() {
            if state == PlugState::Unplugged && wanted.devices().all(|listed| listed != device) {
                self.close_device(hotplug, device);
                tracing::info!(%device, "closed a removed device");
            }
        }
    }

    fn close_device(&self, hotplug: &dyn Hotplug, device: Device) {
        if let Some(disk) = hotplug.close(device) {
            self.machine.gate().remove_disk(&(disk as Arc<dyn Disk>));
        }
    }
}
