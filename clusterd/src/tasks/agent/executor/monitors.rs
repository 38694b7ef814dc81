//! Performs the steps that start, update and terminate a VM's monitor process.

use std::time::Duration;

use cluster_model::node::flow::Answer;
use cluster_model::replicated::level::POST_COPY;
use cluster_model::{ClusterState, Desired, MigrationId, Token, VmId};
use host_util::failpoint;
use tokio::sync::oneshot;

use super::{Executor, copied_disks};
use crate::base::log::Log;
use crate::resources::host::monitor_config::{self, Incoming};
use crate::resources::host::monitors::{self, Monitor, Turn};
use crate::resources::host::port_security;
use crate::tasks::agent::step_error::StepError;

/// The time for a monitor to report its migration statistics before it is stopped.
const FINAL_STATUS_TIMEOUT: Duration = Duration::from_millis(300);

impl Executor {
    pub(super) async fn spawn_monitor(
        &mut self,
        vm: VmId,
        token: Token,
        migration: Option<MigrationId>,
    ) -> Result<(), StepError> {
        let port = match migration {
            Some(id) => Some(self.reserve_port(id).await?),
            None => None,
        };
        let (id, vm) = (vm, &*self.received(vm, migration)?);
        let incoming = match migration.zip(port.as_ref()) {
            Some((migration, port)) => Some(Incoming {
                migration_id: migration,
                source_migration_id: self.remote_end(migration).map(|it| it.key.migration),
                ticket: self
                    .ticket(migration)
                    .ok_or(StepError::BadTicket)?
                    .to_owned(),
                listen: port.addresses(),
                post_copy: self.state.level >= POST_COPY && self.may_use_post_copy(vm, migration),
                disks: copied_disks(vm).collect(),
            }),
            None => None,
        };
        let name = match migration {
            Some(migration) => monitors::name_of_incoming(vm.id, migration),
            None => monitors::name_of_start(vm.id, token),
        };
        let bridges = &self.context.me.config.bridges;
        let mut file = monitor_config::write(
            &self.state,
            vm,
            token,
            self.host_context(),
            bridges,
            incoming,
        )?;
        let monitors = self.context.host.monitors.clone();
        let rules = port_security::prepare(&self.context.log, &monitors, vm, file.nics()).await?;
        let connection = vm.pc().filter(|pc| !pc.san.is_empty()).map(|pc| {
            let ports = vm.virtual_ports(migration.is_some());
            self.san.clone().connect(pc.san.luns.clone(), ports)
        });
        let turn = Turn::of(vm, monitors.is_to_blame(id));
        let starts_max = self.state.settings.starts_max;
        let (queued, abandoned) = oneshot::channel::<()>();
        let log = self.context.log.clone();
        // The task outlives its flow, because cancelling it could leave a process untracked until the daemon restarts.
        // The monitor always enters the table, and the agent's next pass stops it if no flow needs it.
        self.building = Some(host_util::spawn(async move {
            let _reserved = (port, rules);
            // A destination is ready only once its monitor exists, so no memory is sent unless it has every LUN.
            if let Some(connection) = connection {
                file.set_lun_devices(connection.await?);
            }
            // Migrations have their own limit, and their source is waiting.
            let _slot = match migration {
                Some(_) => None,
                None => tokio::select! {
                    biased;
                    slot = monitors.start_slot(turn, starts_max) => Some(slot),
                    () = withdrawal(&log, id, token) => return Err(StepError::Withdrawn),
                    _ = abandoned => return Err(StepError::Withdrawn),
                },
            };
            failpoint::reach("agent.before_spawn").await?;
            match monitors.spawn(&name, file, migration.is_some()).await {
                Err(error) if monitors.is_to_blame(id) => Err(StepError::Overloaded(error)),
                started => Ok(started?),
            }
        }));
        self.queued = Some(queued);
        Ok(())
    }

    pub(super) async fn send_power_requests(&self, nonce: u64) -> Result<(), StepError> {
        let context = &self.context;
        let monitor = context.host.monitors.get(nonce)?;
        let mut wanted = monitor_config::wishes(
            &self.state,
            self.vm(monitor.vm())?,
            context.host.broker.relays(),
        )?;
        wanted.devices = self.configure_devices(&monitor).await?;
        // The memory limit must rise before the guest can use more.
        let limits = monitor_config::limits(self.vm(monitor.vm())?);
        context.host.monitors.set_limits(&monitor, &limits);
        let sent = monitor.tell_wishes(&wanted).await;
        context.host.monitors.refresh(nonce).await;
        Ok(sent?)
    }

    pub(super) async fn rekey(&self, nonce: u64, token: Token) -> Result<Answer, StepError> {
        let monitors = &self.context.host.monitors;
        let monitor = monitors.get(nonce)?;
        let devices = self.devices(self.vm(monitor.vm())?)?;
        let rekeyed = monitor.rekey_devices(token, Some(&devices)).await;
        monitors.refresh(nonce).await;
        rekeyed?;
        Ok(Answer::Monitor(self.view(&monitors.get(nonce)?)))
    }

    pub(super) async fn end(&self, nonce: u64, why: &str) -> Result<(), StepError> {
        let Ok(monitor) = self.context.host.monitors.get(nonce) else {
            return Ok(());
        };
        tracing::info!(vm = %monitor.vm(), pid = monitor.pid, why, "stopping a monitor");
        self.keep_measurements(&monitor).await;
        Ok(self.context.host.monitors.end(nonce, why).await?)
    }

    /// Saves a source monitor's statistics before it exits, for the migration's summary.
    async fn keep_measurements(&self, monitor: &Monitor) {
        let described = tokio::time::timeout(FINAL_STATUS_TIMEOUT, monitor.describe()).await;
        let status = described.ok().and_then(Result::ok);
        let progress = status.as_ref().unwrap_or(&monitor.status).migration.clone();
        if let Some(progress) = progress {
            let migration = MigrationId(progress.migration_id);
            self.context
                .measured
                .note(migration, |measured| measured.source = Some(progress));
        }
    }
}

/// Waits until the log no longer asks for the start of a VM under `token`.
async fn withdrawal(log: &Log, vm: VmId, token: Token) {
    let is_wanted = |state: &ClusterState| {
        state.vms.get(&vm).is_some_and(|it| {
            it.ownership.token == token && it.desired == Desired::Running && !it.leaves
        })
    };
    let mut states = log.raft.state();
    drop(states.wait_for(|state| !is_wanted(state)).await);
}
