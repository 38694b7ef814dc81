//! The client of one running monitor, the process that runs a VM and enforces its lease deadline.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cluster_model::{MigrationId, Token, VmId};
use proto::monitor as wire;
use proto::monitor::disk_fill_client::DiskFillClient;
use proto::monitor::monitor_client::MonitorClient;
use tonic::transport::Channel;

use crate::resources::host::process;

/// The default timeout.
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// A re-key resends all unanswered writes, and the monitor gives up by itself if they stall. 50 disks with 64 MiB each
/// take half a minute at 1 Gbit/s.
const REKEY_TIMEOUT: Duration = Duration::from_secs(600);
/// A step of a fill takes a second, and then flushes the disk.
const FILL_TIMEOUT: Duration = Duration::from_secs(60);

/// A connection to a monitor, with a snapshot of its status.
#[derive(Clone, Debug)]
pub struct Monitor {
    pub(super) folder: Arc<Path>,
    pub pid: u32,
    /// The last reported status.
    pub status: Arc<wire::MonitorStatus>,
    /// The migration that the monitor was started to receive.
    pub incoming: Option<MigrationId>,
    pub(super) client: MonitorClient<Channel>,
}

#[derive(Debug, thiserror::Error)]
pub enum MonitorError {
    #[error("cannot start a monitor in {}: {why}", folder.display())]
    NotStarted { folder: PathBuf, why: String },
    #[error("the monitor with nonce {nonce:016x} has exited")]
    Gone { nonce: u64 },
    #[error("the monitor of {vm} (pid {pid}) did not {what} within {} ms", within.as_millis())]
    TimedOut {
        vm: VmId,
        pid: u32,
        what: &'static str,
        within: Duration,
    },
    #[error("the monitor of {vm} (pid {pid}) did not {what}: {}", status.message())]
    Refused {
        vm: VmId,
        pid: u32,
        what: &'static str,
        status: Box<tonic::Status>,
    },
    #[error(
        "process {pid} of {vm} does not exit; it is blocked in the kernel, possibly on storage"
    )]
    Immortal { vm: VmId, pid: u32 },
}

impl Monitor {
    pub fn vm(&self) -> VmId {
        VmId(self.status.vm_id)
    }

    /// Returns the fencing token under which the disks are open.
    pub fn token(&self) -> Token {
        Token(self.status.token)
    }

    /// Returns the random ID that the monitor chose at startup.
    pub fn nonce(&self) -> u64 {
        self.status.nonce
    }

    /// Whether the guest is not running and has no writes in flight.
    pub fn stands_still(&self) -> bool {
        let phase = self.status.phase();
        let runs = matches!(phase, wire::Phase::Running | wire::Phase::Unspecified);
        !runs && !self.status.runs_without_disks && !self.status.writes_unanswered
    }

    /// Returns the monitor's current or last migration.
    pub fn migration(&self) -> Option<MigrationId> {
        let progress = self.status.migration.as_ref();
        progress
            .map(|progress| MigrationId(progress.migration_id))
            .or(self.incoming)
    }

    /// Returns the name of the monitor's directory.
    pub fn name(&self) -> &str {
        let name = self.folder.file_name();
        name.and_then(std::ffi::OsStr::to_str).unwrap_or_default()
    }

    pub(super) async fn call<T, F>(
        &self,
        what: &'static str,
        within: Duration,
        call: impl FnOnce(MonitorClient<Channel>) -> F,
    ) -> Result<T, MonitorError>
    where
        F: Future<Output = Result<tonic::Response<T>, tonic::Status>>,
    {
        let (vm, pid) = (self.vm(), self.pid);
        match tokio::time::timeout(within, call(self.client.clone())).await {
            Ok(Ok(reply)) => Ok(reply.into_inner()),
            Ok(Err(status)) => Err(MonitorError::Refused {
                vm,
                pid,
                what,
                status: Box::new(status),
            }),
            Err(_) => Err(MonitorError::TimedOut {
                vm,
                pid,
                what,
                within,
            }),
        }
    }

    /// Lets the guest run. Only [`crate::tasks::agent::permit::send`] calls it.
    pub(crate) async fn run(
        &self,
        permit: wire::RunPermit,
    ) -> Result<wire::RunReply, MonitorError> {
        self.call("run", CALL_TIMEOUT, |mut client| async move {
            client.run(permit).await
        })
        .await
    }

    /// Copies more of an image into the disk whose block map is the file `map`.
    pub(crate) async fn fill_disk(
        &self,
        token: Token,
        map: String,
    ) -> Result<wire::FillDiskReply, MonitorError> {
        let request = wire::FillDiskRequest {
            token: token.0,
            map,
        };
        let channel = proto::unix::channel(super::directory::socket(&self.folder));
        self.call("fill a disk", FILL_TIMEOUT, |_| async move {
            DiskFillClient::new(channel).fill_disk(request).await
        })
        .await
    }

    /// Extends the lease deadline. `session` identifies this run of the daemon.
    pub async fn extend_lease(
        &self,
        lease_deadline_ns: u64,
        session: u64,
    ) -> Result<(), MonitorError> {
        self.send_extension(lease_deadline_ns, session, false).await
    }

    /// Holds the disks before a claim, whose rejection of the old token would otherwise pause the guest.
    pub(crate) async fn announce_rekey(&self, session: u64) -> Result<(), MonitorError> {
        self.send_extension(0, session, true).await
    }

    async fn send_extension(
        &self,
        lease_deadline_ns: u64,
        session: u64,
        rekey_follows: bool,
    ) -> Result<(), MonitorError> {
        let request = wire::ExtendLeaseRequest {
            token: self.status.token,
            rekey_follows,
            lease_deadline_ns,
            nonce: self.nonce(),
            session,
        };
        self.call("extend its lease", CALL_TIMEOUT, |mut client| async move {
            client.extend_lease(request).await
        })
        .await
        .map(drop)
    }

    /// Sets whether the VM may run on a storage lease.
    pub(crate) async fn allow_storage_lease(&self, allowed: bool) -> Result<(), MonitorError> {
        let nonce = self.nonce();
        let request = wire::AllowStorageLeaseRequest { nonce, allowed };
        self.call(
            "set its storage lease",
            CALL_TIMEOUT,
            |mut client| async move { client.allow_storage_lease(request).await },
        )
        .await
        .map(drop)
    }

    /// Shortens the lease deadline if it is later. The monitor then rejects earlier sessions.
    pub async fn shorten_lease(
        &self,
        lease_deadline_ns: u64,
        session: u64,
    ) -> Result<(), MonitorError> {
        let request = wire::ShortenLeaseRequest {
            nonce: self.nonce(),
            lease_deadline_ns,
            session,
        };
        self.call("shorten its lease", CALL_TIMEOUT, |mut client| async move {
            client.shorten_lease(request).await
        })
        .await
        .map(drop)
    }

    /// Sets the relays for redirected volumes. The monitor connects to all others directly.
    pub async fn take_ways(&self, routes: Vec<wire::Way>) -> Result<(), MonitorError> {
        let request = wire::TakeWaysRequest {
            nonce: self.nonce(),
            ways: routes,
        };
        let taken = self.call(
            "change its storage path",
            CALL_TIMEOUT,
            |mut client| async move { client.take_ways(request).await },
        );
        match taken.await {
            // Older monitors support only direct connections.
            Err(MonitorError::Refused { status, .. })
                if status.code() == tonic::Code::Unimplemented =>
            {
                Ok(())
            }
            taken => taken.map(drop),
        }
    }

    /// Switches to a newer fencing token, which must already be claimed and confirmed.
    pub async fn rekey(&self, token: Token) -> Result<(), MonitorError> {
        self.rekey_devices(token, None).await
    }

    /// Like [`Monitor::rekey`], with the devices that the VM has under `token`.
    pub(crate) async fn rekey_devices(
        &self,
        token: Token,
        devices: Option<&proto::machine_file::MachineDevices>,
    ) -> Result<(), MonitorError> {
        let devices = devices.and_then(|devices| serde_json::to_vec(devices).ok());
        let request = wire::RekeyRequest {
            devices: devices.unwrap_or_default(),
            token: token.0,
            nonce: self.nonce(),
        };
        self.call(
            "accept its fencing token",
            REKEY_TIMEOUT,
            |mut client| async move { client.rekey(request).await },
        )
        .await
        .map(drop)
    }

    /// Makes an incoming monitor accept only the source with this certificate fingerprint.
    pub async fn expect_source(
        &self,
        migration: MigrationId,
        fingerprint: Vec<u8>,
    ) -> Result<(), MonitorError> {
        let request = wire::ExpectSourceRequest {
            migration_id: migration.0,
            fingerprint,
        };
        self.call(
            "prepare for the migration source",
            CALL_TIMEOUT,
            |mut client| async move { client.expect_source(request).await },
        )
        .await
        .map(drop)
    }

    /// Starts sending the VM.
    pub async fn send_migration(
        &self,
        request: wire::SendMigrationRequest,
    ) -> Result<(), MonitorError> {
        self.call(
            "start the migration",
            CALL_TIMEOUT,
            |mut client| async move { client.send_migration(request).await },
        )
        .await
        .map(drop)
    }

    /// Limits a migration's bandwidth; 0 removes the limit.
    pub async fn limit_migration(
        &self,
        migration: MigrationId,
        bandwidth_max_bytes_s: u64,
    ) -> Result<(), MonitorError> {
        let request = wire::LimitMigrationRequest {
            migration_id: migration.0,
            bandwidth_max_bytes_s,
        };
        self.call(
            "apply the bandwidth limit",
            CALL_TIMEOUT,
            |mut client| async move { client.limit_migration(request).await },
        )
        .await
        .map(drop)
    }

    /// Stops sending. Returns whether the source had reported *quiet*, after which resuming requires a new token.
    pub async fn cancel_migration(
        &self,
        migration: MigrationId,
        reason: &str,
    ) -> Result<bool, MonitorError> {
        let request = wire::CancelMigrationRequest {
            migration_id: migration.0,
            reason: reason.to_owned(),
        };
        self.call(
            "stop the migration",
            CALL_TIMEOUT,
            |mut client| async move { client.cancel_migration(request).await },
        )
        .await
        .map(|reply| reply.said_quiet)
    }

    /// Asks the guest to stop. The monitor reports STOPPED once its disks are flushed.
    pub async fn stop(&self, token: Token, force: bool) -> Result<(), MonitorError> {
        self.stop_within(token, force, None).await
    }

    /// Like [`Monitor::stop`]. With a timeout the call returns at once, and the monitor waits that long for the guest.
    pub async fn stop_within(
        &self,
        token: Token,
        force: bool,
        shutdown_timeout_s: Option<u32>,
    ) -> Result<(), MonitorError> {
        let request = wire::StopRequest {
            token: token.0,
            force,
            shutdown_timeout_s,
        };
        self.call("stop", CALL_TIMEOUT, |mut client| async move {
            client.stop(request).await
        })
        .await
        .map(drop)
    }

    /// Opens an NBD connection to the exported disks.
    pub async fn disks(
        &self,
        input: impl futures::Stream<Item = wire::DiskBytes> + Send + 'static,
    ) -> Result<tonic::Streaming<wire::DiskBytes>, tonic::Status> {
        let mut client = self.client.clone();
        client.disks(input).await.map(tonic::Response::into_inner)
    }

    /// Opens an RFB connection to the screen.
    pub async fn screen(
        &self,
        input: impl futures::Stream<Item = wire::DiskBytes> + Send + 'static,
    ) -> Result<tonic::Streaming<wire::DiskBytes>, tonic::Status> {
        let mut client = self.client.clone();
        client.screen(input).await.map(tonic::Response::into_inner)
    }

    /// Attaches to the serial console.
    pub async fn console(
        &self,
        input: impl futures::Stream<Item = wire::ConsoleInput> + Send + 'static,
    ) -> Result<tonic::Streaming<wire::ConsoleOutput>, tonic::Status> {
        let mut client = self.client.clone();
        client.console(input).await.map(tonic::Response::into_inner)
    }

    /// Fetches the current status.
    pub async fn describe(&self) -> Result<wire::MonitorStatus, MonitorError> {
        self.call("report its status", CALL_TIMEOUT, |mut client| async move {
            client.describe(wire::DescribeRequest {}).await
        })
        .await
    }

    pub(super) fn is_gone(&self) -> bool {
        process::is_gone(self.pid, &self.folder)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_guest_that_runs_during_a_rekey_does_not_stand_still() {
        let folder = tempfile::tempdir().unwrap();
        for runs_without_disks in [false, true] {
            let status = wire::MonitorStatus {
                phase: wire::Phase::Refused.into(),
                runs_without_disks,
                ..Default::default()
            };
            let monitor = Monitor {
                folder: folder.path().into(),
                pid: 0,
                status: status.into(),
                incoming: None,
                client: super::super::client(folder.path()),
            };
            assert_eq!(monitor.stands_still(), !runs_without_disks);
        }
    }
}
