//! Performs the agent's steps that change a running VM's devices: hot-plugging, and storage moves *in place*, in which
//! the VM's monitor copies its disks to another volume without migrating the guest.

use cluster_model::replicated::state::Device;
use cluster_model::{MigrationId, Token, Vm, VmId};
use host_util::failpoint;
use proto::machine_file::MachineDevices;

use super::executor::{Executor, copied_disks};
use super::step_error::StepError;
use crate::resources::host::monitor_config;
use crate::resources::host::monitors::{CopyTargets, Monitor};
use crate::resources::host::port_security;

impl Executor {
    /// Converts the devices in a VM's record to the monitor's format.
    pub(super) fn devices(&self, vm: &Vm) -> Result<MachineDevices, StepError> {
        let bridges = &self.context.me.config.bridges;
        Ok(monitor_config::devices(
            &self.state,
            vm,
            self.host_context(),
            bridges,
        )?)
    }

    /// Configures a monitor's taps, and returns the devices whose other options it must apply itself.
    pub(super) async fn configure_devices(
        &self,
        monitor: &Monitor,
    ) -> Result<Option<MachineDevices>, StepError> {
        if monitor.status.taps.is_none() {
            return Ok(None);
        }
        let mut wanted = self.devices(self.vm(monitor.vm())?)?;
        let monitors = &self.context.host.monitors;
        let _change = monitors.tap_lock().read().await;
        monitors.configure_taps(monitor, &mut wanted).await;
        Ok(Some(wanted))
    }

    pub(super) async fn make_new_disk(
        &self,
        vm: VmId,
        token: Token,
        device: Device,
    ) -> Result<(), StepError> {
        let mut vm = self.vm(vm)?.clone();
        let changes = self.state.device_changes(&vm);
        vm.disks = changes.new_disk(device).cloned().into_iter().collect();
        vm.snapshots.clear();
        let broker = &self.context.host.broker;
        broker.create_disks(&self.state, &vm, token).await?;
        Ok(failpoint::reach("agent.after_new_disk").await?)
    }

    pub(super) async fn set_devices(&self, nonce: u64) -> Result<(), StepError> {
        let host = &self.context.host;
        failpoint::reach("agent.before_set_devices").await?;
        let monitor = host.monitors.get(nonce)?;
        let vm = self.vm(monitor.vm())?;
        let mut wanted = self.devices(vm)?;
        if self.state.shared_directories(vm).next().is_some()
            && let Err(error) = host.watchdog.armed().await
        {
            wanted.problem = Some(error.to_string());
        }
        let new = monitor.name_new_taps(&mut wanted);
        let reservation = port_security::prepare(&self.context.log, &host.monitors, vm, &new).await;
        if let Err(error) = &reservation {
            wanted.problem = Some(error.to_string());
        }
        let decided = (vm.ownership.token, self.state.applied.0);
        let refusal = host.monitors.set_devices(&monitor, decided, wanted).await;
        host.monitors.refresh(nonce).await;
        refusal?.map_or(Ok(()), |why| Err(StepError::DeviceRefused(why)))
    }

    pub(super) async fn copy_disks(&self, nonce: u64, id: MigrationId) -> Result<(), StepError> {
        let monitors = &self.context.host.monitors;
        failpoint::reach("agent.before_send").await?;
        let monitor = monitors.get(nonce)?;
        let moved = self.received(monitor.vm(), Some(id))?;
        let all = self.devices(&moved)?.disks.into_iter().enumerate();
        let numbers: Vec<usize> = copied_disks(&moved).collect();
        let targets = CopyTargets {
            disks: all.filter(|(number, _)| numbers.contains(number)).collect(),
            token: (numbers.first()).map_or(Token::NONE, |number| moved.disks[*number].since),
        };
        let limit = self
            .migration(id)
            .map_or(0, |it| self.state.bandwidth_of(it));
        let snapshot_files = self.offer_snapshot_files(nonce, &moved).await?;
        let begun = monitor
            .copy_disks((id, limit), &targets, snapshot_files)
            .await;
        monitors.refresh(nonce).await;
        Ok(begun?)
    }
}
