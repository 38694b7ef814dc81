//! Adds and removes QEMU's disks and NICs while the VM runs, from hardware revision 4 on.
//!
//! A device's backend, its block nodes or its tap, stays until the monitor closes it. A device that the guest released can
//! therefore be plugged in again.

use std::collections::BTreeMap;
use std::fs::File;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use async_trait::async_trait;
use cluster_model::replicated::state::{Device, HardwareRevision};
use host_util::lock::MutexExt;
use migration_core::HostError;
use monitor_core::hypervisor::{Hotplug, PlugError, PlugState, WatchedDisk};
use serde_json::{Value, json};

use super::disks::Disks;
use super::guest::{QemuGuest, blocking};
use super::links::Link;
use crate::disks::VolumeFiles;
use crate::passed_taps::PassedTap;
use crate::qemu_process::qmp::QmpError;
use crate::qemu_process::{DeviceModels, device_id};
use crate::spec::{MachineDisk, MachineFile, MachineNic};

/// The interval between removal requests: a guest that is still booting misses one.
const REPEAT_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Clone, Debug)]
struct OpenDevice {
    state: PlugState,
    /// The `-device` options that the guest can observe.
    model: String,
    /// A NIC's backend.
    netdev: Option<String>,
    /// The descriptors of a tap that QEMU does not have yet.
    tap: Option<Arc<TapFiles>>,
}

#[derive(Debug)]
struct TapFiles {
    queues: Vec<File>,
    vhost: Vec<File>,
    /// Whether the one queue is a socket that leads to the NAT network.
    is_socket: bool,
}

/// The pluggable devices of one VM.
#[derive(Debug)]
pub(super) struct Devices {
    guest: Arc<QemuGuest>,
    disks: Arc<Disks>,
    files: VolumeFiles,
    models: DeviceModels,
    open: Mutex<BTreeMap<Device, OpenDevice>>,
}

impl Devices {
    /// Starts with the devices of the machine file. Returns `None` if its hardware has no hot-plugging.
    pub fn start(
        file: &MachineFile,
        (guest, disks): (Arc<QemuGuest>, Arc<Disks>),
        files: VolumeFiles,
    ) -> Option<Arc<Devices>> {
        let pc = file.boot.pc()?;
        if pc.hardware_revision < HardwareRevision::V4 {
            return None;
        }
        let models = DeviceModels::of(file, pc);
        let plugged = |model, netdev| OpenDevice {
            state: PlugState::Plugged,
            model,
            netdev,
            tap: None,
        };
        let drives = file.disks.iter().enumerate();
        let drives = drives.filter_map(|(number, disk)| {
            Some((disk.device()?, plugged(models.disk(number, disk), None)))
        });
        let nics = file.nics.iter().enumerate().filter_map(|(number, nic)| {
            let netdev = Some(format!("net{number}"));
            Some((nic.device()?, plugged(models.nic(number, nic), netdev)))
        });
        let open = Mutex::new(drives.chain(nics).collect());
        let devices = Arc::new(Devices {
            guest,
            disks,
            files,
            models,
            open,
        });
        host_util::spawn(devices.clone().watch());
        Some(devices)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Device, OpenDevice>> {
        self.open.locked()
    }

    fn update(&self, device: Device, change: impl FnOnce(&mut OpenDevice)) {
        self.lock().get_mut(&device).map(change);
    }

    /// The devices that the guest has, in the form of [`crate::qemu_process::PreparedQemu::hardware`].
    pub fn hardware(&self) -> Vec<String> {
        let (open, deleted) = (self.lock(), self.guest.deleted.borrow().clone());
        let plugged = open.iter().filter(|(device, open)| {
            open.state != PlugState::Unplugged && !deleted.contains(&device_id(**device))
        });
        (plugged.map(|(_, open)| format!("-device {}", open.model))).collect()
    }

    /// Notes the devices that the guest releases, and repeats the requests that it has not answered.
    async fn watch(self: Arc<Self>) {
        let mut changes = self.guest.deleted.subscribe();
        loop {
            let deleted = changes.borrow_and_update().clone();
            for id in deleted {
                let mut devices = self.devices().into_iter().map(|(device, _)| device);
                if let Some(device) = devices.find(|device| device_id(*device) == id) {
                    self.flush(device).await;
                    self.update(device, |open| open.state = PlugState::Unplugged);
                    tracing::info!(%device, "the guest has released a device");
                }
                self.guest.deleted.send_if_modified(|all| all.remove(&id));
            }
            let changed = tokio::time::timeout(REPEAT_INTERVAL, changes.changed());
            if changed.await.is_err() {
                self.ask_guest();
            }
        }
    }

    async fn flush(&self, device: Device) {
        while let Some(drive) = self.disks.find(device)
            && let Err(error) = drive.served.flush().await
        {
            tracing::warn!(%device, %error, "cannot flush a released disk yet");
            tokio::time::sleep(REPEAT_INTERVAL).await;
        }
    }

    fn ask_guest(&self) {
        if !self.guest.runs() || *self.guest.sending.borrow() {
            return;
        }
        for (device, state) in self.devices() {
            if state == PlugState::Unplugging {
                self.guest
                    .post("device_del", json!({ "id": device_id(device) }));
            }
        }
    }

    /// Returns the `-device` options that name the device's backend, and creates that if necessary.
    async fn backend(&self, device: Device, open: &OpenDevice) -> Result<String, HostError> {
        if let Some(drive) = self.disks.find(device) {
            let node = self.disks.connect(&self.guest, &drive).await?;
            return Ok(self.models.disk_backend(&node, &drive.config));
        }
        let netdev = open.netdev.as_deref().ok_or("no such device")?;
        if let Some(tap) = open.tap.clone() {
            let (guest, id) = (self.guest.clone(), netdev.to_owned());
            let options = blocking(move || lend_tap(&guest, &id, &tap)).await?;
            self.guest.call("netdev_add", options).await?;
            self.update(device, |open| open.tap = None);
        }
        Ok(format!(",netdev={netdev}"))
    }

    async fn exists(&self, device: Device) -> Result<bool, HostError> {
        has_child(&self.guest, "/machine/peripheral", &device_id(device)).await
    }
}

/// Whether QEMU's object at `path` has a child with this name.
pub(super) async fn has_child(
    guest: &Arc<QemuGuest>,
    path: &str,
    name: &str,
) -> Result<bool, HostError> {
    let children = guest.call("qom-list", json!({ "path": path })).await?;
    let mut children = children.as_array().into_iter().flatten();
    Ok(children.any(|child| child["name"] == name))
}

/// Passes a tap's descriptors to QEMU, and returns the arguments of `netdev_add`.
fn lend_tap(guest: &QemuGuest, id: &str, tap: &TapFiles) -> Result<Value, HostError> {
    let lend = |files: &[File]| {
        let names = files.iter().map(|file| {
            let name = guest.unique_name();
            guest.lend(&name, file).map(|()| name)
        });
        let names: Result<Vec<String>, HostError> = names.collect();
        names.map(|names| Value::from(names.join(":")))
    };
    let plural = if tap.queues.len() > 1 { "s" } else { "" };
    let kind = if tap.is_socket { "socket" } else { "tap" };
    let mut options = json!({ "type": kind, "id": id });
    options[format!("fd{plural}")] = lend(&tap.queues)?;
    if !tap.vhost.is_empty() {
        options["vhost"] = true.into();
        options[format!("vhostfd{plural}")] = lend(&tap.vhost)?;
    }
    Ok(options)
}

/// Converts the value of `-device` to the arguments of `device_add`, which QEMU 9.2 and later require to be typed.
pub(super) fn typed(options: &str) -> Value {
    let typed = options.split(',').map(|option| {
        let (name, value) = option.split_once('=').unwrap_or(("driver", option));
        let value = match value {
            _ if matches!(name, "serial" | "device_id") => value.into(),
            "on" | "off" => Value::from(value == "on"),
            _ => value.parse::<u64>().map_or(value.into(), Value::from),
        };
        (name.to_owned(), value)
    });
    Value::Object(typed.collect())
}

#[async_trait]
impl Hotplug for Devices {
    fn devices(&self) -> Vec<(Device, PlugState)> {
        let open = self.lock();
        open.iter().map(|(id, open)| (*id, open.state)).collect()
    }

    fn insert_disk(
        &self,
        number: usize,
        config: &MachineDisk,
        disk: Arc<WatchedDisk>,
    ) -> Result<(), HostError> {
        let device = config.device().ok_or("the disk has no slot")?;
        let thread = self.files.insert(number, config)?;
        self.disks.insert(number, config, disk, thread);
        let open = OpenDevice {
            state: PlugState::Unplugged,
            model: self.models.disk(number, config),
            netdev: None,
            tap: None,
        };
        self.lock().insert(device, open);
        Ok(())
    }

    fn insert_nic(&self, config: &MachineNic) -> Result<(), HostError> {
        let device = config.device().ok_or("the NIC has no slot")?;
        let PassedTap { mut tap, vhost } = PassedTap::take(self.files.passed(), config)?;
        if vhost.is_empty() && self.models.can_use_vhost(config) {
            tracing::warn!(mac = config.mac, "the new NIC runs without vhost-net");
            tap.vhost_error = Some("unavailable when a NIC was added".into());
        }
        let queues = tap.queues().map(File::try_clone);
        let queues = queues.collect::<Result<_, _>>()?;
        let (netdev, is_socket) = (self.guest.unique_name(), tap.switch().is_some());
        let link = Link::new(config, netdev.clone(), tap)?;
        self.guest.links().add(link);
        let open = OpenDevice {
            state: PlugState::Unplugged,
            model: self.models.nic(0, config),
            netdev: Some(netdev),
            tap: Some(Arc::new(TapFiles {
                queues,
                vhost,
                is_socket,
            })),
        };
        self.lock().insert(device, open);
        Ok(())
    }

    async fn plug(&self, device: Device) -> Result<(), PlugError> {
        let open = self.lock().get(&device).cloned();
        let open = open.ok_or_else(|| PlugError::Refused("no such device".into()))?;
        if *self.guest.sending.borrow() {
            return Err(PlugError::Unknown(
                "QEMU is still ending a migration".into(),
            ));
        }
        // An earlier attempt may have succeeded after its timeout.
        if !self.exists(device).await.map_err(PlugError::Unknown)? {
            let backend = self.backend(device, &open).await;
            let options = typed(&(open.model + &backend.map_err(PlugError::Refused)?));
            let added = self.guest.call("device_add", options).await;
            added.map_err(|error| match error.downcast_ref() {
                Some(QmpError::Refused { .. }) => PlugError::Refused(error),
                _ => PlugError::Unknown(error),
            })?;
        }
        let is_down = move |nic: &MachineNic| nic.link_down && nic.device() == Some(device);
        let configured = match device {
            Device::Disk(_) => self.disks.throttle(&self.guest).await,
            Device::Nic(_) => self.guest.show_links(is_down).await,
        };
        configured.map_err(PlugError::Unknown)?;
        self.update(device, |open| open.state = PlugState::Plugged);
        Ok(())
    }

    fn request_removal(&self, devices: &[Device]) {
        for (device, open) in self.lock().iter_mut() {
            open.state = match (open.state, devices.contains(device)) {
                (PlugState::Unplugged, _) => PlugState::Unplugged,
                (_, true) => PlugState::Unplugging,
                (_, false) => PlugState::Plugged,
            };
        }
        self.ask_guest();
    }

    fn close(&self, device: Device) -> Option<Arc<WatchedDisk>> {
        if let Some(netdev) = self.lock().remove(&device)?.netdev {
            self.guest.links().remove(device);
            self.guest.post("netdev_del", json!({ "id": netdev }));
        }
        let (number, disk) = self.disks.remove(&self.guest, device)?;
        self.files.remove(number);
        Some(disk)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn device_options_get_the_types_of_their_properties() {
        let expected =
            json!({ "driver": "e1000e", "addr": "0x1", "mq": true, "vectors": 6, "romfile": "" });
        assert_eq!(typed("e1000e,addr=0x1,mq=on,vectors=6,romfile="), expected);
        assert_eq!(typed("scsi-hd,serial=007")["serial"], "007");
    }
}
