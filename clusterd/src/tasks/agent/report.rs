//! Reports a finished migration: the destination fetches the source's measurements and proposes the summary.
//!
//! The agent runs this step after the guest has resumed. A missing source only leaves the statistics incomplete. In a
//! move *in place*, one monitor copied the disks, so it provides the figures of both sides.

use std::time::{Duration, SystemTime};

use cluster_model::remote::Request;
use cluster_model::{Command, Migration, MigrationId, SUMMARY_BYTES_MAX, VmId};
use proto::monitor as wire;
use proto::peer::SourceProgressRequest;
use proto::peer::peer_client::PeerClient;

use super::executor::Executor;
use super::step_error::StepError;
use super::summary::{is_whole, put_together, used_transport};
use crate::tasks::remote::client::{exchange, node_client};
use crate::tasks::remote::keys;

/// Attempts are limited because the source may have failed.
const ASK_TRIES: u32 = 5;
const ASK_TIMEOUT: Duration = Duration::from_secs(1);
const ASK_PAUSE: Duration = Duration::from_millis(100);

impl Executor {
    /// Combines both sides' measurements and records the summary in the log.
    pub(super) async fn report(&self, vm: VmId, id: MigrationId) -> Result<(), StepError> {
        let Some(migration) = self.migration(id) else {
            return Ok(());
        };
        let progress = self.own_progress(vm, id).await;
        let nodes = &self.state.nodes;
        let (from, to) = (nodes.get(&migration.from), nodes.get(&migration.to));
        let same_host = match (from, to) {
            (Some(from), Some(to)) => from.incarnation == to.incarnation,
            _ => migration.remote.as_ref().is_some_and(|it| it.is_same_host),
        };
        let source = if migration.options.is_in_place() {
            Some(progress.clone())
        } else {
            self.ask_source(migration).await
        };
        let handover = self.context.measured.of(id).handover;
        let mut summary = put_together(source.as_ref(), &progress, &handover, same_host);
        if self.state.level >= cluster_model::replicated::level::USED_TRANSPORTS {
            let is_qemu = self.state.vms.get(&vm).is_some_and(|vm| vm.pc().is_some());
            let used = |source| used_transport(source, migration.options.transport, is_qemu);
            summary.transport = source.as_ref().and_then(used);
        }
        // Convert the time at which the guest resumed to wall time.
        let running_ns = progress.timings.map_or(0, |timings| timings.running_ns);
        let ago_ns = self
            .context
            .host
            .clock
            .monotonic_ns()
            .saturating_sub(running_ns.max(1));
        let running_at = SystemTime::now() - Duration::from_nanos(ago_ns);
        crate::base::telemetry::migration_ended(
            self.context.log.cluster_id(),
            self.context.log.node_name().as_str(),
            &self.state,
            migration,
            &summary,
            running_at,
        );
        if summary.bytes() > SUMMARY_BYTES_MAX {
            summary.rounds.clear();
        }
        if let Some(remote) = &migration.remote {
            let (key, summary) = (remote.key, Box::new(summary.clone()));
            let (dialer, request) = (&self.context.dialer, Request::Report { key, summary });
            // The source only displays these figures, so a failure is not retried.
            let _ = exchange(dialer, &self.state, &remote.cluster, &request).await;
        }
        let command = Command::ReportMigration {
            migration: id,
            summary,
        };
        self.propose(None, command).await
    }

    /// Returns the local monitor's measurements, and fetches them if its final report has not arrived yet.
    async fn own_progress(&self, vm: VmId, id: MigrationId) -> wire::MigrationProgress {
        let monitors = &self.context.host.monitors;
        let in_place = self
            .migration(id)
            .is_some_and(|it| it.options.is_in_place());
        let find = || {
            let table = monitors.table().borrow().clone();
            let mut of_vm = table.values().filter(|monitor| monitor.vm() == vm);
            let found = of_vm.find(|monitor| {
                if in_place {
                    monitor.migration() == Some(id)
                } else {
                    monitor.incoming == Some(id)
                }
            })?;
            Some((found.nonce(), found.status.migration.clone()?))
        };
        let runs = |progress: &wire::MigrationProgress| {
            let timings = progress.timings.as_ref();
            timings.is_some_and(|timings| timings.running_ns != 0)
        };
        match find() {
            Some((_, progress)) if runs(&progress) => return progress,
            Some((nonce, _)) => monitors.refresh(nonce).await,
            None => {}
        }
        find().map(|(_, progress)| progress).unwrap_or_default()
    }

    async fn source_progress(&self, migration: &Migration) -> Option<Vec<u8>> {
        let dialer = &self.context.dialer;
        let reply = match &migration.remote {
            Some(remote) => {
                let mut client = node_client(dialer, &remote.cluster, &remote.address).ok()?;
                client.remote_progress(keys::to_wire(remote.key)).await
            }
            None => {
                let address = &self.state.nodes.get(&migration.from)?.address;
                let migration_id = migration.id.0;
                let mut client = PeerClient::new(dialer.channel(address).ok()?);
                client
                    .source_progress(SourceProgressRequest { migration_id })
                    .await
            }
        };
        Some(reply.ok()?.into_inner().progress)
    }

    async fn ask_source(&self, migration: &Migration) -> Option<wire::MigrationProgress> {
        let (id, mut last) = (migration.id, None);
        for _ in 0..ASK_TRIES {
            let asked = tokio::time::timeout(ASK_TIMEOUT, self.source_progress(migration)).await;
            if let Ok(Some(json)) = asked
                && let Ok(progress) = serde_json::from_slice(&json)
            {
                if is_whole(&progress) {
                    return Some(progress);
                }
                last = Some(progress);
            }
            tokio::time::sleep(ASK_PAUSE).await;
        }
        tracing::info!(migration = %id, "cannot get all migration statistics from the source");
        last
    }
}
