//! Changes a running monitor's disks and NICs, and passes it the files and taps that it cannot open itself.

use std::ffi::OsStr;
use std::time::Duration;

use cluster_model::replicated::state::Device;
use cluster_model::{MigrationId, Token};
use proto::machine_file::{MachineDevices, MachineDisk, MachineNic};
use proto::monitor as wire;

use super::directory::socket;
use super::monitor::CALL_TIMEOUT;
use super::{HelperError, Monitor, MonitorError, Monitors};
use crate::resources::host::taps;

/// Opening a disk may have to connect to its server first.
const SET_TIMEOUT: Duration = Duration::from_secs(15);

/// The new files of a move in place.
#[derive(Debug)]
pub(crate) struct CopyTargets {
    /// The number and the new file of each disk that moves.
    pub disks: Vec<(usize, MachineDisk)>,
    /// The fencing token of the new files.
    pub token: Token,
}

impl Monitor {
    /// Returns the open devices with their reports; `None` if the monitor does not support hot-plugging.
    pub(crate) fn devices(&self) -> Option<impl Iterator<Item = (Device, wire::Device)> + Clone> {
        let devices = self.status.devices.as_ref()?.devices.iter();
        Some(devices.filter_map(|device| {
            let slot = u8::try_from(device.slot).ok()?;
            if device.is_nic {
                Some((Device::Nic(slot), *device))
            } else {
                Some((Device::Disk(slot), *device))
            }
        }))
    }

    fn lacks(&self, device: Option<Device>) -> bool {
        let mut open = self.devices().into_iter().flatten();
        device.is_some_and(|device| open.all(|(it, _)| it != device))
    }

    /// Names the taps of the NICs that [`Monitors::set_devices`] will add, and returns those NICs.
    pub(crate) fn name_new_taps(&self, wanted: &mut MachineDevices) -> Vec<MachineNic> {
        let mut new = Vec::new();
        for nic in wanted
            .nics
            .iter_mut()
            .filter(|nic| self.lacks(nic.device()))
        {
            // An earlier attempt may have created a tap that is in use by now.
            nic.tap = format!("bt{:08x}h", rand::random::<u32>());
            new.push(nic.clone());
        }
        new
    }

    /// Starts copying the disks to `targets`.
    pub(crate) async fn copy_disks(
        &self,
        (migration, bandwidth_max_bytes_s): (MigrationId, u64),
        targets: &CopyTargets,
        snapshot_files: Vec<wire::MovedSnapshotFile>,
    ) -> Result<(), MonitorError> {
        for (_, disk) in &targets.disks {
            let snapshots = disk.snapshots.iter().map(|snapshot| &snapshot.path);
            for path in snapshots.chain([&disk.path]) {
                self.hand_over(&disk.volume, path).await?;
            }
        }
        let disks = targets.disks.iter().map(|(number, disk)| wire::DiskTarget {
            disk: *number as u32,
            file: serde_json::to_vec(disk).unwrap_or_default(),
        });
        let request = wire::CopyDisksRequest {
            migration_id: migration.0,
            targets: disks.collect(),
            token: targets.token.0,
            snapshot_files,
            bandwidth_max_bytes_s,
        };
        let begun = self.call("copy its disks", CALL_TIMEOUT, |mut client| async move {
            client.copy_disks(request).await
        });
        begun.await.map(drop)
    }
}

impl Monitors {
    /// Makes a monitor's devices match `wanted`, which was decided at the log entry `entry`.
    ///
    /// Returns why the device that is being attached will never be added, if that is so.
    pub(crate) async fn set_devices(
        &self,
        monitor: &Monitor,
        (token, entry): (Token, u64),
        mut wanted: MachineDevices,
    ) -> Result<Option<String>, MonitorError> {
        self.pass_devices(monitor, &mut wanted).await;
        let request = wire::SetDevicesRequest {
            nonce: monitor.nonce(),
            token: token.0,
            entry,
            devices: serde_json::to_vec(&wanted).unwrap_or_default(),
        };
        let set = monitor.call("change its devices", SET_TIMEOUT, |mut client| async move {
            client.set_devices(request).await
        });
        match set.await {
            Err(MonitorError::Refused { status, .. }) if status.code() == tonic::Code::Aborted => {
                Ok(Some(status.message().to_owned()))
            }
            other => other.map(|_| None),
        }
    }

    /// Passes the files and taps of new devices to a monitor. `wanted.problem` keeps the first error.
    async fn pass_devices(&self, monitor: &Monitor, wanted: &mut MachineDevices) {
        for disk in wanted
            .disks
            .iter()
            .filter(|disk| monitor.lacks(disk.device()))
        {
            let passed = monitor.hand_over(&disk.volume, &disk.path).await;
            wanted.problem = wanted
                .problem
                .take()
                .or(passed.err().map(|error| error.to_string()));
        }
        for nic in wanted.nics.iter().filter(|nic| monitor.lacks(nic.device())) {
            // The monitor will refuse the NIC, whose port security may be missing.
            if wanted.problem.is_some() {
                break;
            }
            let error = self.pass_tap(monitor, nic).await.err();
            wanted.problem = error.map(|it| it.to_string().trim_start_matches("vmm: ").to_owned());
        }
    }

    /// Gives a monitor's taps the bridges, VLANs and rates in `wanted`. `wanted.problem` keeps the first error.
    pub(crate) async fn configure_taps(&self, monitor: &Monitor, wanted: &mut MachineDevices) {
        let Some(taps) = &monitor.status.taps else {
            return;
        };
        for nic in &mut wanted.nics {
            let Some(name) = taps.names.get(&nic.mac) else {
                continue;
            };
            // A compromised monitor could name another VM's tap, or the host's uplink.
            if !name.is_empty() && !taps::held_by(monitor.pid).any(|held| held == *name) {
                let problem = format!("cannot find the tap of the NIC {}", nic.mac);
                wanted.problem.get_or_insert(problem);
                continue;
            }
            nic.tap.clone_from(name);
            let error = self.configure_tap(nic).await.err();
            let problem = error.map(|it| it.to_string().trim_start_matches("vmm: ").to_owned());
            wanted.problem = wanted.problem.take().or(problem);
        }
    }

    async fn configure_tap(&self, nic: &MachineNic) -> Result<(), HelperError> {
        let nic = serde_json::to_string(nic)?;
        let arguments: [&OsStr; 2] = ["--configure-tap".as_ref(), nic.as_ref()];
        let configured = super::spawn::ask(&self.inner.program, &arguments).await;
        configured.map(drop)
    }

    async fn pass_tap(&self, monitor: &Monitor, nic: &MachineNic) -> Result<(), HelperError> {
        let nic = serde_json::to_string(nic)?;
        let (config, control) = (monitor.folder.join("config.json"), socket(&monitor.folder));
        let arguments = [
            "--pass-tap".as_ref(),
            config.as_os_str(),
            control.as_os_str(),
            nic.as_ref(),
        ];
        let passed = super::spawn::ask(&self.inner.program, &arguments).await;
        passed.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::option_types::MONITOR_UIDS;
    use crate::resources::host::confine::Confiner;
    use crate::resources::host::monitors::directory::client;

    #[tokio::test]
    async fn a_new_nic_keeps_an_earlier_error() {
        let data = tempfile::tempdir().unwrap();
        let confiner = Confiner::of_host(MONITOR_UIDS, data.path());
        let monitors = Monitors::recover("true".into(), data.path(), confiner)
            .await
            .unwrap();
        let monitor = Monitor {
            folder: data.path().into(),
            pid: 0,
            status: Default::default(),
            incoming: None,
            client: client(data.path()),
        };
        let nic = r#"{"tap": "", "bridge": "br0", "mac": "02:00:00:00:00:01", "slot": 0}"#;
        let mut wanted = MachineDevices {
            nics: vec![serde_json::from_str(nic).unwrap()],
            problem: Some("no watchdog".to_owned()),
            ..Default::default()
        };
        monitors.pass_devices(&monitor, &mut wanted).await;
        assert_eq!(wanted.problem.as_deref(), Some("no watchdog"));
    }
}
