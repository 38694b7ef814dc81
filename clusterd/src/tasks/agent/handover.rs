//! Sets up a live migration: chooses a port, waits for the destination and starts the source.
//!
//! The agent's executor calls these steps after the log has started the migration. Memory then flows directly between
//! the VM's two monitor processes. They receive each other's certificate fingerprints here, and accept no other peer.
//! The source also presents the *ticket*, a secret from the migration's record. No step here changes the VM's owner.

use std::net::SocketAddr;
use std::time::{Duration, Instant, SystemTime};

use cluster_model::node::flow::{Answer, Next, Ready, Step, WaitReason};
use cluster_model::remote::{RemoteEnd, printable};
use cluster_model::{
    HotGuest, Migration, MigrationId, MigrationOptions, MigrationState, NodeId, Transport, Vm,
};
use host_util::failpoint;
use proto::peer::peer_client::PeerClient;
use proto::peer::remote_client::RemoteClient;
use proto::{monitor as wire, peer as peer_wire};

use super::executor::Executor;
use super::readiness_timer::ReadinessTimer;
use super::step_error::StepError;
use crate::base::config::ADDRESSES_MAX;
use crate::resources::host::migration_ports::Reservation;
use crate::resources::host::networks::{migration_addresses, ways_to};

/// The timeout of one readiness request.
const ASK_TIMEOUT: Duration = Duration::from_secs(3);

impl Executor {
    pub(super) fn migration(&self, id: MigrationId) -> Option<&Migration> {
        self.state.migrations.get(&id)
    }

    pub(super) fn remote_end(&self, id: MigrationId) -> Option<&RemoteEnd> {
        self.migration(id)?.remote.as_deref()
    }

    /// Whether an incoming VM gets userfaultfd. QEMU keeps that access for life, so it gets it only on request.
    pub(super) fn may_use_post_copy(&self, vm: &Vm, id: MigrationId) -> bool {
        let policy = |known: &Migration| known.options.in_force(vm, &self.state).hot_guest;
        let is_wanted = self.migration(id).and_then(policy) == Some(HotGuest::PostCopy);
        self.remote_end(id).is_none() && (vm.pc().is_none() || is_wanted)
    }

    /// Returns the ticket of an active migration.
    pub(super) fn ticket(&self, id: MigrationId) -> Option<&str> {
        match &self.migration(id)?.state {
            MigrationState::Active { ticket, .. } => Some(ticket),
            MigrationState::Queued
            | MigrationState::CutOver { .. }
            | MigrationState::Aborted { .. } => None,
        }
    }

    /// Chooses the addresses for an incoming migration, with one port that is free on all of them.
    pub(super) async fn reserve_port(&self, id: MigrationId) -> Result<Reservation, StepError> {
        let config = &self.context.me.config;
        let mut listen = migration_addresses(config, &self.state);
        listen.truncate(ADDRESSES_MAX);
        if let Some(address) = self.detour(id, &listen).await {
            tracing::warn!(migration = %id, %address, "the migration network does not reach the source; using another cluster network");
            listen = vec![address];
        }
        if listen.is_empty() {
            let networks = self.state.settings.migration_networks.clone();
            return Err(StepError::OffNetworks { networks });
        }
        let table = self.context.host.monitors.table();
        let taken: Vec<u16> = table
            .borrow()
            .values()
            .flat_map(|monitor| awaited_ports(&monitor.status))
            .collect();
        // Start at a random port, because other processes use the range too.
        let ports = config.migration_ports;
        let count = usize::from(ports.last - ports.first) + 1;
        let first = rand::random_range(0..count);
        ports
            .ports()
            .cycle()
            .skip(first)
            .take(count)
            .filter(|port| !taken.contains(port))
            .find_map(|port| Reservation::new(&listen, port))
            .ok_or(StepError::NoPort {
                first: ports.first,
                last: ports.last,
            })
    }

    /// Asks the destination once whether its monitor waits for this source.
    pub(super) async fn ask_ready(
        &mut self,
        to: NodeId,
        migration: MigrationId,
        nonce: u64,
    ) -> Result<Answer, StepError> {
        let monitor = self.context.host.monitors.get(nonce)?;
        self.asked_ready.get_or_insert(ReadinessTimer {
            migration,
            begun: Instant::now(),
            begun_at: SystemTime::now(),
        });
        let not_yet = |why: String| Answer::NotReady {
            why,
            for_good: false,
        };
        let (dialer, remote) = (&self.context.dialer, self.remote_end(migration));
        let node = self.state.nodes.get(&to).map(|node| &node.address);
        let address = remote
            .map(|it| &it.address)
            .or(node)
            .cloned()
            .unwrap_or_default();
        let channel = match remote {
            Some(remote) => dialer.remote_channel(&remote.cluster, &address),
            None => dialer.channel(&address),
        };
        let channel = match channel {
            Ok(channel) => channel,
            Err(error) => {
                return Ok(Answer::NotReady {
                    why: error.to_string(),
                    for_good: true,
                });
            }
        };
        let source_fingerprint = monitor.status.channel_fingerprint.clone();
        let asking = async {
            if let Some(remote) = remote {
                let request = peer_wire::RemoteIncomingRequest {
                    key: Some(crate::tasks::remote::keys::to_wire(remote.key)),
                    source_fingerprint,
                };
                return RemoteClient::new(channel).remote_incoming(request).await;
            }
            let request = peer_wire::PrepareIncomingRequest {
                migration_id: migration.0,
                from_node: self.context.me.node.0,
                source_fingerprint,
            };
            PeerClient::new(channel).prepare_incoming(request).await
        };
        let asked = tokio::time::timeout(ASK_TIMEOUT, asking).await;
        Ok(
            match asked.map(|answer| answer.map(tonic::Response::into_inner)) {
                Ok(Ok(reply)) if reply.ready => Answer::Ready(Ready {
                    addresses: reply.addresses,
                    fingerprint: reply.destination_fingerprint,
                }),
                Ok(Ok(reply)) if !reply.refused.is_empty() => Answer::NotReady {
                    why: printable(&reply.refused),
                    for_good: true,
                },
                Ok(Ok(_)) => not_yet("its monitor is still starting".to_owned()),
                Ok(Err(status)) => not_yet(printable(status.message())),
                Err(_) => not_yet(format!("{address} does not answer")),
            },
        )
    }

    /// Traces the wait for the destination, once the flow has stopped polling it.
    pub(super) fn note_asked(&mut self, next: &Next) {
        let name = match next {
            Next::Do(
                Step::AskReady { .. }
                | Step::Wait {
                    why: WaitReason::Destination,
                    ..
                },
            ) => return,
            Next::Do(Step::Send { .. }) => "setup: the destination is ready",
            Next::Do(_) | Next::Over { .. } => "setup: the destination is not ready",
        };
        if let Some(asked) = self.asked_ready.take() {
            crate::base::telemetry::step(
                self.context.log.cluster_id(),
                asked.migration,
                name,
                self.context.log.node_name().as_str(),
                asked.begun_at,
                asked.begun.elapsed(),
            );
        }
    }

    /// Gives the source's monitor access to the snapshot files that follow the VM's disks, and lists them.
    pub(super) async fn offer_snapshot_files(
        &self,
        nonce: u64,
        received: &Vm,
    ) -> Result<Vec<wire::MovedSnapshotFile>, StepError> {
        let (vm, host) = (self.vm(received.id)?, &self.context.host);
        let moved: Vec<usize> = super::executor::copied_disks(received).collect();
        let mut offered = Vec::new();
        for disk in moved {
            for snapshot in vm
                .snapshots
                .iter()
                .filter(|it| received.snapshot(it.id).is_some())
            {
                let Some((file, disk_bytes)) = snapshot.file_of(disk) else {
                    continue;
                };
                let token = host.broker.token_of(&self.state, vm.id, file).await?;
                let volume = self.state.volumes.get(&file.volume);
                let url = volume.map_or("", |volume| &volume.url);
                host.monitors.get(nonce)?.hand_over(url, &file.path).await?;
                offered.push(wire::MovedSnapshotFile {
                    disk: disk as u32,
                    snapshot: snapshot.id.0,
                    path: file.path.clone(),
                    token: token.unwrap_or(vm.ownership.token).0,
                    disk_bytes: Some(disk_bytes),
                });
            }
        }
        Ok(offered)
    }

    /// Makes the source monitor start sending to the destination monitor.
    pub(super) async fn send(
        &self,
        nonce: u64,
        migration: MigrationId,
        ready: Ready,
        options: MigrationOptions,
    ) -> Result<(), StepError> {
        let ticket = self
            .ticket(migration)
            .and_then(|text| hex::decode(text).ok());
        let ticket = ticket.ok_or(StepError::BadTicket)?;
        failpoint::reach("agent.before_send").await?;
        let hot_guest = options.hot_guest.unwrap_or_default();
        let known = self.state.migrations.get(&migration);
        let bandwidth_max_bytes_s = known.map_or(0, |known| self.state.bandwidth_of(known));
        let networks = self.state.migration_networks();
        // A node of this cluster listens outside the migration networks only for a detour.
        let is_outside = |it: &String| {
            it.parse()
                .is_ok_and(|it: SocketAddr| networks.of_host(&[it.ip()]).is_empty())
        };
        let (addresses, from_addresses) =
            if self.remote_end(migration).is_none() && ready.addresses.iter().all(is_outside) {
                (ready.addresses, Vec::new())
            } else {
                ways_to(&networks, ready.addresses)
            };
        if addresses.is_empty() {
            let networks = self.state.settings.migration_networks.clone();
            return Err(StepError::NoRoute { networks });
        }
        if let Some(disk) =
            known.and_then(|known| cluster_model::storage::file_names::shared_file(&known.disks))
        {
            return Err(StepError::SharedFile {
                path: disk.path.clone(),
            });
        }
        let vm = known.and_then(|known| self.state.as_received(known.vm, Some(migration)));
        let disks = vm.iter().flat_map(|vm| super::executor::copied_disks(vm));
        let disks = disks
            .filter_map(|number| u32::try_from(number).ok())
            .collect();
        let snapshot_files = match &vm {
            Some(received) => self.offer_snapshot_files(nonce, received).await?,
            None => Vec::new(),
        };
        let request = wire::SendMigrationRequest {
            disks,
            snapshot_files,
            migration_id: migration.0,
            addresses,
            from_addresses,
            ticket,
            destination_fingerprint: ready.fingerprint,
            options: Some(wire::MigrationOptions {
                channels: options.channels,
                bandwidth_max_bytes_s,
                downtime_max_ms: options.downtime_max_ms,
                rounds_max: 0,
                slow_max_percent: hot_guest.slow_max_percent(),
                stop_max_ms: hot_guest.stop_max_ms(),
                post_copy: hot_guest == HotGuest::PostCopy,
                plain: options.transport == Some(Transport::Tcp),
                rdma: options.transport == Some(Transport::Rdma),
                fixed_us: known.map_or(0, |known| {
                    self.state.expected_fixed_us(known.vm).unwrap_or_default()
                }),
            }),
            traceparent: crate::base::telemetry::traceparent(
                self.context.log.cluster_id(),
                migration,
            ),
        };
        let sent = self
            .context
            .host
            .monitors
            .get(nonce)?
            .send_migration(request)
            .await;
        self.context.host.monitors.refresh(nonce).await;
        Ok(sent?)
    }
}

/// Lists the ports on which a monitor awaits its VM. Its status keeps the addresses after it has closed them.
fn awaited_ports(status: &proto::monitor::MonitorStatus) -> Vec<u16> {
    (status.incoming_addresses.iter())
        .filter(|_| status.phase() == proto::monitor::Phase::Incoming)
        .filter_map(|address| address.rsplit_once(':')?.1.parse().ok())
        .collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_vm_that_has_arrived_frees_its_port() {
        use proto::monitor::{MonitorStatus, Phase};
        let mut status = MonitorStatus {
            incoming_addresses: vec!["[::1]:7450".into()],
            ..Default::default()
        };
        status.set_phase(Phase::Incoming);
        assert_eq!(super::awaited_ports(&status), [7450]);
        status.set_phase(Phase::Running);
        assert!(super::awaited_ports(&status).is_empty());
    }
}
