//! The gRPC service through which `clusterd` controls this monitor, on the monitor's Unix socket.
//!
//! No state belongs to a connection, so a client's death does not affect the VM. Handlers only convert requests.
//! [`Monitor`] validates their fencing token, which identifies the VM's owner, and their nonce, which identifies this
//! process.

mod errors;
mod fill;
mod send_request;

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use self::errors::refused;
use self::send_request::moved_file;
use cluster_model::SnapshotKind;
use cluster_model::ids::{LogIndex, MigrationId, SnapshotId, Token, VmId};
use cluster_model::storage::snapshots::SNAPSHOTS_MAX;
use futures::{Stream, StreamExt};
use migration_core::BandwidthCap;
use proto::monitor as wire;
use proto::monitor::monitor_server;
use storage_disk::relay::Relay;
use storage_disk::volume::VolumeUrlError;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use crate::console::ConsoleWriter;
use crate::monitor::{
    ActiveSnapshot, CopyRequest, DeviceError, Monitor, NewDeadline, SendRequest, WatchedState,
};
use crate::permit::Offered;

/// The longest interval between two statuses.
const WATCH_EVERY: Duration = Duration::from_secs(1);

/// The shortest interval between statuses that only report progress. Changes to [`WatchedState`] are sent at once,
/// because several can occur within this time during a cutover, while the guest is paused.
const WATCH_LEAST: Duration = Duration::from_millis(5);

/// The queue length per client. A slow client misses intermediate states.
const STREAM_MAX: usize = 4;

/// Console output in one message.
const CONSOLE_CHUNK_BYTES: usize = 16 << 10;

/// The gRPC service of one monitor.
#[derive(Clone, Debug)]
pub struct Control {
    monitor: Arc<Monitor>,
}

impl Control {
    pub fn new(monitor: Arc<Monitor>) -> monitor_server::MonitorServer<Control> {
        monitor_server::MonitorServer::new(Control { monitor })
    }
}

type Answers<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

#[tonic::async_trait]
impl monitor_server::Monitor for Control {
    type WatchStream = Answers<wire::MonitorStatus>;
    type ConsoleStream = Answers<wire::ConsoleOutput>;
    type DisksStream = Answers<wire::DiskBytes>;
    type ScreenStream = Answers<wire::DiskBytes>;

    async fn describe(
        &self,
        _: Request<wire::DescribeRequest>,
    ) -> Result<Response<wire::MonitorStatus>, Status> {
        Ok(Response::new(self.monitor.status()))
    }

    async fn watch(
        &self,
        _: Request<wire::WatchRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let (send, answers) = mpsc::channel(STREAM_MAX);
        host_util::spawn(watch(self.monitor.clone(), send));
        Ok(Response::new(Box::pin(ReceiverStream::new(answers))))
    }

    async fn run(
        &self,
        request: Request<wire::RunPermit>,
    ) -> Result<Response<wire::RunReply>, Status> {
        // Use a separate task, so that a client's disconnect cannot interrupt the step.
        let monitor = self.monitor.clone();
        let permit = offered(request.get_ref());
        let running_since_ns = finish(async move { monitor.run(&permit).await }).await??;
        Ok(Response::new(wire::RunReply { running_since_ns }))
    }

    async fn extend_lease(
        &self,
        request: Request<wire::ExtendLeaseRequest>,
    ) -> Result<Response<wire::ExtendLeaseReply>, Status> {
        let wire::ExtendLeaseRequest {
            token,
            lease_deadline_ns: deadline_ns,
            nonce,
            session,
            rekey_follows,
        } = *request.get_ref();
        let moved = NewDeadline {
            nonce,
            deadline_ns,
            session,
        };
        let phase = self.monitor.extend(Token(token), moved)?;
        if rekey_follows {
            self.monitor.expect_rekey(Token(token)).await;
        }
        let phase = crate::monitor::wire_phase(phase).into();
        Ok(Response::new(wire::ExtendLeaseReply { phase }))
    }

    async fn allow_storage_lease(
        &self,
        request: Request<wire::AllowStorageLeaseRequest>,
    ) -> Result<Response<wire::AllowStorageLeaseReply>, Status> {
        let wire::AllowStorageLeaseRequest { nonce, allowed } = *request.get_ref();
        self.monitor.allow_storage_lease(nonce, allowed)?;
        Ok(Response::new(wire::AllowStorageLeaseReply {}))
    }

    async fn shorten_lease(
        &self,
        request: Request<wire::ShortenLeaseRequest>,
    ) -> Result<Response<wire::ShortenLeaseReply>, Status> {
        let wire::ShortenLeaseRequest {
            nonce,
            lease_deadline_ns: deadline_ns,
            session,
        } = *request.get_ref();
        self.monitor.shorten(NewDeadline {
            nonce,
            deadline_ns,
            session,
        })?;
        Ok(Response::new(wire::ShortenLeaseReply {}))
    }

    async fn rekey(
        &self,
        request: Request<wire::RekeyRequest>,
    ) -> Result<Response<wire::RekeyReply>, Status> {
        let monitor = self.monitor.clone();
        let request = request.into_inner();
        let call = (Token(request.token), request.nonce);
        let devices = (!request.devices.is_empty()).then(|| from_json(&request.devices));
        let devices = devices.transpose()?;
        finish(async move { monitor.rekey_devices(call, devices.as_ref()).await }).await??;
        Ok(Response::new(wire::RekeyReply {}))
    }

    async fn set_devices(
        &self,
        request: Request<wire::SetDevicesRequest>,
    ) -> Result<Response<wire::SetDevicesReply>, Status> {
        let (monitor, request) = (self.monitor.clone(), request.into_inner());
        let (call, wanted) = (
            (Token(request.token), request.nonce),
            from_json(&request.devices)?,
        );
        let set = finish(async move { monitor.set_devices(call, request.entry, &wanted).await });
        match set.await? {
            Ok(()) => Ok(Response::new(wire::SetDevicesReply {})),
            Err(DeviceError::Refused(why)) => Err(Status::aborted(why)),
            Err(DeviceError::NotForUs(error)) => Err(error.into()),
            Err(error) => Err(refused(error)),
        }
    }

    async fn copy_disks(
        &self,
        request: Request<wire::CopyDisksRequest>,
    ) -> Result<Response<wire::CopyDisksReply>, Status> {
        let request = request.into_inner();
        let targets = request.targets.iter();
        let targets = targets.map(|target| Ok((target.disk, from_json(&target.file)?)));
        self.monitor.copy_disks(CopyRequest {
            id: MigrationId(request.migration_id),
            targets: targets.collect::<Result<_, Status>>()?,
            token: Token(request.token),
            snapshot_files: request.snapshot_files.iter().map(moved_file).collect(),
            cap: BandwidthCap::new(request.bandwidth_max_bytes_s),
        })?;
        Ok(Response::new(wire::CopyDisksReply {}))
    }

    async fn take_ways(
        &self,
        request: Request<wire::TakeWaysRequest>,
    ) -> Result<Response<wire::TakeWaysReply>, Status> {
        let wire::TakeWaysRequest { nonce, ways } = request.into_inner();
        let bad = |error: &dyn std::fmt::Display| Status::invalid_argument(error.to_string());
        let routes = ways.iter().map(|route| {
            let volume = route
                .volume
                .parse()
                .map_err(|error: VolumeUrlError| bad(&error))?;
            let relay = Relay::parse(&route.relay, &route.certificate, &route.ticket);
            Ok((volume, relay.map_err(|error| bad(&error))?))
        });
        self.monitor
            .take_ways(nonce, &routes.collect::<Result<_, Status>>()?)?;
        Ok(Response::new(wire::TakeWaysReply {}))
    }

    async fn keep_snapshots(
        &self,
        request: Request<wire::KeepSnapshotsRequest>,
    ) -> Result<Response<wire::KeepSnapshotsReply>, Status> {
        let monitor = self.monitor.clone();
        let request = request.into_inner();
        if request.snapshots.len() + request.retired.len() > SNAPSHOTS_MAX {
            return Err(Status::invalid_argument("too many snapshots"));
        }
        if let Some(timeout_s) = request.freeze_timeout_s {
            monitor.set_freeze_timeout(Duration::from_secs(timeout_s.into()));
        }
        monitor.set_skips_freeze(request.skips_freeze);
        let sizes = request.snapshots.iter();
        let sizes = sizes.map(|it| (SnapshotId(it.id), it.disk_bytes.clone()));
        monitor.set_snapshot_sizes(sizes.collect());
        let parse = |snapshot: wire::KeptSnapshot| ActiveSnapshot {
            id: SnapshotId(snapshot.id),
            keeps: if snapshot.changes_only {
                SnapshotKind::Changes
            } else {
                SnapshotKind::Contents
            },
            files: snapshot.files,
            memory: snapshot.memory,
        };
        let snapshots: Vec<ActiveSnapshot> = request.snapshots.into_iter().map(parse).collect();
        let retired: Vec<ActiveSnapshot> = request.retired.into_iter().map(parse).collect();
        let decided = (request.entry, request.before.map(SnapshotId));
        let grown = request.grown.into_iter();
        let grown: Vec<_> = grown
            .map(|grown| (grown.disk as usize, grown.size_bytes))
            .collect();
        let call = (Token(request.token), request.nonce);
        finish(async move {
            monitor
                .retire_snapshots(call, decided, &snapshots, &retired)
                .await?;
            monitor
                .keep_snapshots(call, request.entry, &snapshots, &grown)
                .await
        })
        .await??;
        Ok(Response::new(wire::KeepSnapshotsReply {}))
    }

    async fn expect_source(
        &self,
        request: Request<wire::ExpectSourceRequest>,
    ) -> Result<Response<wire::ExpectSourceReply>, Status> {
        let wire::ExpectSourceRequest {
            migration_id,
            fingerprint,
        } = request.get_ref();
        self.monitor
            .expect_source(MigrationId(*migration_id), fingerprint)?;
        Ok(Response::new(wire::ExpectSourceReply {}))
    }

    async fn send_migration(
        &self,
        request: Request<wire::SendMigrationRequest>,
    ) -> Result<Response<wire::SendMigrationReply>, Status> {
        self.monitor
            .send(SendRequest::try_from(request.get_ref())?)?;
        Ok(Response::new(wire::SendMigrationReply {}))
    }

    async fn limit_migration(
        &self,
        request: Request<wire::LimitMigrationRequest>,
    ) -> Result<Response<wire::LimitMigrationReply>, Status> {
        let wire::LimitMigrationRequest {
            migration_id,
            bandwidth_max_bytes_s,
        } = request.into_inner();
        let id = MigrationId(migration_id);
        self.monitor.limit(id, bandwidth_max_bytes_s)?;
        Ok(Response::new(wire::LimitMigrationReply {}))
    }

    async fn cancel_migration(
        &self,
        request: Request<wire::CancelMigrationRequest>,
    ) -> Result<Response<wire::CancelMigrationReply>, Status> {
        let wire::CancelMigrationRequest {
            migration_id,
            reason,
        } = request.into_inner();
        let monitor = self.monitor.clone();
        let said_quiet =
            finish(async move { monitor.cancel(MigrationId(migration_id), &reason).await })
                .await??;
        Ok(Response::new(wire::CancelMigrationReply { said_quiet }))
    }

    async fn stop(
        &self,
        request: Request<wire::StopRequest>,
    ) -> Result<Response<wire::StopReply>, Status> {
        let monitor = self.monitor.clone();
        let wire::StopRequest {
            token,
            force,
            shutdown_timeout_s,
        } = *request.get_ref();
        finish(async move {
            match shutdown_timeout_s.filter(|_| !force) {
                Some(timeout_s) => monitor.begin_stop(Token(token), timeout_s).await,
                None => monitor.stop(Some(Token(token)), force).await,
            }
        })
        .await??;
        Ok(Response::new(wire::StopReply {}))
    }

    async fn quit(
        &self,
        request: Request<wire::QuitRequest>,
    ) -> Result<Response<wire::QuitReply>, Status> {
        let wire::QuitRequest { token, reason } = request.into_inner();
        self.monitor.quit(Token(token), &reason)?;
        Ok(Response::new(wire::QuitReply {}))
    }

    async fn console(
        &self,
        request: Request<Streaming<wire::ConsoleInput>>,
    ) -> Result<Response<Self::ConsoleStream>, Status> {
        let (send, answers) = mpsc::channel(STREAM_MAX);
        host_util::spawn(console(self.monitor.clone(), request.into_inner(), send));
        Ok(Response::new(Box::pin(ReceiverStream::new(answers))))
    }

    async fn tell_wishes(
        &self,
        request: Request<wire::TellWishesRequest>,
    ) -> Result<Response<wire::TellWishesReply>, Status> {
        let (monitor, request) = (self.monitor.clone(), request.into_inner());
        let wanted = from_json(&request.wishes)?;
        let call = (Token(request.token), request.nonce);
        finish(async move { monitor.take_wishes(call, &wanted).await }).await??;
        Ok(Response::new(wire::TellWishesReply {}))
    }

    async fn screen(
        &self,
        request: Request<Streaming<wire::DiskBytes>>,
    ) -> Result<Response<Self::ScreenStream>, Status> {
        let bytes = request.into_inner().map(|sent| sent.map(|sent| sent.data));
        let (viewer, answers) = proto::pipe::of_stream(bytes);
        self.monitor
            .show_screen(viewer)
            .await
            .map_err(|error| refused(&*error))?;
        let answers = answers.take_until(self.monitor.ended().clone().cancelled_owned());
        let answers = answers.map(|data| Ok(wire::DiskBytes { data: data? }));
        Ok(Response::new(Box::pin(answers)))
    }

    async fn disks(
        &self,
        request: Request<Streaming<wire::DiskBytes>>,
    ) -> Result<Response<Self::DisksStream>, Status> {
        let exports = self.monitor.exports().ok_or_else(|| {
            Status::failed_precondition(
                "the VM's disks are in use by its guest: stop the VM, then export them",
            )
        })?;
        let bytes = request.into_inner().map(|sent| sent.map(|sent| sent.data));
        let (client, answers) = proto::pipe::of_stream(bytes);
        let ended = self.monitor.ended().clone();
        self.monitor.export_runtime().spawn(async move {
            let served = ended.run_until_cancelled(nbd::serve(client, &exports));
            if let Some(Err(error)) = served.await {
                tracing::warn!(%error, "an NBD client disconnected");
            }
        });
        let answers = answers.map(|data| Ok(wire::DiskBytes { data: data? }));
        Ok(Response::new(Box::pin(answers)))
    }
}

/// Runs a step to completion, even if the client disconnects.
async fn finish<T: Send + 'static>(
    step: impl Future<Output = T> + Send + 'static,
) -> Result<T, Status> {
    host_util::spawn(step)
        .await
        .map_err(|error| Status::internal(format!("the monitor failed: {error}")))
}

async fn watch(monitor: Arc<Monitor>, send: mpsc::Sender<Result<wire::MonitorStatus, Status>>) {
    let mut changes = monitor.watch();
    loop {
        changes.borrow_and_update();
        // Read this before the status, so that a change in between is reported twice rather than late.
        let reported = monitor.watched_state();
        if send.send(Ok(monitor.status())).await.is_err() {
            return;
        }
        tokio::select! {
            () = due(&monitor, &mut changes, reported) => {}
            () = send.closed() => return,
        }
    }
}

/// Waits until the next status is due, after `reported` was just sent.
async fn due(monitor: &Monitor, changes: &mut watch::Receiver<u64>, reported: WatchedState) {
    let reported_at = Instant::now();
    let mut due_at = reported_at + WATCH_EVERY;
    while monitor.watched_state() == reported {
        tokio::select! {
            biased;
            () = tokio::time::sleep_until(due_at) => return,
            changed = changes.changed() => match changed {
                Ok(()) => due_at = reported_at + WATCH_LEAST,
                Err(_) => return,
            },
        }
    }
}

async fn console(
    monitor: Arc<Monitor>,
    mut input: Streaming<wire::ConsoleInput>,
    send: mpsc::Sender<Result<wire::ConsoleOutput, Status>>,
) {
    let console = monitor.console().clone();
    let mut writer = ConsoleWriter::new(console.clone());
    let (mut written, mut taken) = (console.watch_output(), console.watch_taken());
    let (mut position, mut reported) = (0, None);
    let mut typing = true;
    loop {
        written.borrow_and_update();
        writer.go_on();
        let reached = Some(writer.taken(*taken.borrow_and_update()));
        // Check this before reading the output, so that the last output is not lost.
        let ends = monitor.ended().is_cancelled();
        let (data, end) = console.output_from(position);
        position = end - data.len() as u64;
        // The first message also shows the client that this monitor reports consumed input.
        let count = (reached != reported && data.is_empty()).then_some(&[][..]);
        for chunk in data.chunks(CONSOLE_CHUNK_BYTES).chain(count) {
            let output = wire::ConsoleOutput {
                data: chunk.to_vec(),
                taken: reached,
                position,
            };
            position += chunk.len() as u64;
            if send.send(Ok(output)).await.is_err() {
                return;
            }
            reported = reached;
        }
        if ends {
            return;
        }
        tokio::select! {
            changed = written.changed() => if changed.is_err() { return },
            changed = taken.changed() => if changed.is_err() { return },
            typed = input.message(), if typing && !writer.waits() => match typed {
                Ok(Some(typed)) => writer.press(&typed.data),
                // The client has closed its input or disconnected. Sending detects the latter.
                Ok(None) | Err(_) => typing = false,
            },
            () = monitor.ended().cancelled() => {}
            () = send.closed() => return,
        }
    }
}

fn from_json<T: serde::de::DeserializeOwned>(json: &[u8]) -> Result<T, Status> {
    serde_json::from_slice(json).map_err(|error| Status::invalid_argument(error.to_string()))
}

/// Converts a run permit from its wire form, without validating it.
pub fn offered(permit: &wire::RunPermit) -> Offered {
    Offered {
        vm: VmId(permit.vm_id),
        token: Token(permit.token),
        log_index: LogIndex(permit.log_index),
        deadline_ns: permit.lease_deadline_ns,
        nonce: permit.nonce,
        session: permit.session,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::phase::Event;
    use crate::testing::{self, config};

    /// The paused clock advances only during waits, so an immediate report takes no time.
    #[tokio::test(start_paused = true)]
    async fn only_progress_reports_are_rate_limited() {
        let (monitor, _machine) = testing::monitor(config(None));
        let (send, mut statuses) = mpsc::channel(64);
        tokio::spawn(super::watch(monitor.clone(), send));
        let first = statuses.recv().await.unwrap().unwrap();
        assert_eq!(first.phase(), wire::Phase::Ready);

        let begun = Instant::now();
        for (event, phase) in [
            (Event::Permitted, wire::Phase::Running),
            (Event::LeaseLapsed, wire::Phase::Frozen),
            (Event::DiskRefused, wire::Phase::Refused),
            (Event::ShutDown, wire::Phase::Stopped),
        ] {
            monitor.step(event).unwrap();
            let status = statuses.recv().await.unwrap().unwrap();
            assert_eq!(status.phase(), phase);
            assert_eq!(begun.elapsed(), Duration::ZERO, "{event} was told late");
        }

        for _ in 0..100 {
            monitor.notify();
            tokio::task::yield_now().await;
        }
        assert!(statuses.try_recv().is_err(), "progress is not told at once");
        statuses.recv().await.unwrap().unwrap();
        let waited = begun.elapsed();
        assert!(
            (WATCH_LEAST..2 * WATCH_LEAST).contains(&waited),
            "{waited:?}"
        );
        assert!(statuses.try_recv().is_err(), "all of it in one status");

        statuses.recv().await.unwrap().unwrap();
        assert!(begun.elapsed() >= waited + WATCH_EVERY, "nothing changed");
    }
}
