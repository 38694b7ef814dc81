//! The client of one running monitor.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cluster_model::{MigrationId, Token, VmId};
use proto::monitor as wire;
use proto::monitor::monitor_client::MonitorClient;
use tonic::transport::Channel;

use crate::host::process;

/// Ordinary calls.
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// A re-key sends again what had no answer, however long that takes; the monitor itself gives up when nothing gets on. 50 disks with
/// 64 MiB each take half a minute over 1 Gbit/s.
const REKEY_TIMEOUT: Duration = Duration::from_secs(600);

/// A running monitor. Clones are the same one.
#[derive(Clone, Debug)]
pub struct Monitor {
    pub(super) folder: Arc<Path>,
    /// Its process.
    pub pid: u32,
    /// As it last described itself.
    pub status: Arc<wire::MonitorStatus>,
    /// The migration that it was started to receive, if it was.
    pub incoming: Option<MigrationId>,
    pub(super) client: MonitorClient<Channel>,
}

/// Why a monitor did not do something.
#[derive(Debug, thiserror::Error)]
pub enum MonitorError {
    /// It could not be started.
    #[error("cannot start a monitor in {}: {why}", folder.display())]
    NotStarted {
        /// Its folder.
        folder: PathBuf,
        /// What happened, with the end of its log.
        why: String,
    },
    /// It is not there any more.
    #[error("the monitor with nonce {nonce:016x} has exited")]
    Gone {
        /// Which.
        nonce: u64,
    },
    /// It did not answer in time.
    #[error("the monitor of {vm} (pid {pid}) did not {what} within {} ms", within.as_millis())]
    TimedOut {
        /// Its machine.
        vm: VmId,
        /// Its process.
        pid: u32,
        /// What was asked.
        what: &'static str,
        /// The limit.
        within: Duration,
    },
    /// It refused.
    #[error("the monitor of {vm} (pid {pid}) did not {what}: {}", status.message())]
    Refused {
        /// Its machine.
        vm: VmId,
        /// Its process.
        pid: u32,
        /// What was asked.
        what: &'static str,
        /// What it says.
        status: Box<tonic::Status>,
    },
    /// Its process is still there after SIGKILL.
    #[error(
        "process {pid} of {vm} does not exit; it is blocked in the kernel, possibly on storage"
    )]
    Immortal {
        /// Its machine.
        vm: VmId,
        /// Its process.
        pid: u32,
    },
}

impl Monitor {
    /// Its machine.
    pub fn vm(&self) -> VmId {
        VmId(self.status.vm_id)
    }

    /// The token that its disks are under.
    pub fn token(&self) -> Token {
        Token(self.status.token)
    }

    /// Drawn when it started.
    pub fn nonce(&self) -> u64 {
        self.status.nonce
    }

    /// Whether its machine writes nothing, whatever becomes of its node's lease.
    pub fn stands_still(&self) -> bool {
        let phase = self.status.phase();
        let runs = matches!(phase, wire::Phase::Running | wire::Phase::Unspecified);
        !runs && !self.status.writes_unanswered
    }

    /// The migration it has, or last had, a part in.
    pub fn migration(&self) -> Option<MigrationId> {
        let progress = self.status.migration.as_ref();
        progress
            .map(|progress| MigrationId(progress.migration_id))
            .or(self.incoming)
    }

    /// The name of its folder.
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

    /// Lets the guest run. Only [`crate::agent::permit::send`] calls it.
    pub(crate) async fn run(
        &self,
        permit: wire::RunPermit,
    ) -> Result<wire::RunReply, MonitorError> {
        self.call("run", CALL_TIMEOUT, |mut client| async move {
            client.run(permit).await
        })
        .await
    }

    /// Moves the lease deadline, for the life of `clusterd` that registered by entry `session`.
    ///
    /// # Errors
    /// See [`MonitorError`].
    pub async fn extend_lease(
        &self,
        lease_deadline_ns: u64,
        session: u64,
    ) -> Result<(), MonitorError> {
        let request = wire::ExtendLeaseRequest {
            token: self.status.token,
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

    /// Moves the lease deadline back, if it is later; from then on it obeys no earlier life of `clusterd`.
    ///
    /// # Errors
    /// See [`MonitorError`].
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

    /// Says through whom it reaches the servers of volumes; those that are not named: directly.
    ///
    /// # Errors
    /// See [`MonitorError`].
    pub async fn take_ways(&self, ways: Vec<wire::Way>) -> Result<(), MonitorError> {
        let request = wire::TakeWaysRequest {
            nonce: self.nonce(),
            ways,
        };
        let taken = self.call(
            "change its storage path",
            CALL_TIMEOUT,
            |mut client| async move { client.take_ways(request).await },
        );
        match taken.await {
            // One of an older release knows the direct way alone.
            Err(MonitorError::Refused { status, .. })
                if status.code() == tonic::Code::Unimplemented =>
            {
                Ok(())
            }
            taken => taken.map(drop),
        }
    }

    /// Gives it a newer token, already claimed and confirmed.
    ///
    /// # Errors
    /// See [`MonitorError`].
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

    /// Tells an incoming one which monitor will send; it lets in nobody else.
    ///
    /// # Errors
    /// See [`MonitorError`].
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

    /// Begins to send the machine.
    ///
    /// # Errors
    /// See [`MonitorError`].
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

    /// Has it send no more than that; 0: as much as it can.
    ///
    /// # Errors
    /// See [`MonitorError`].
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

    /// Ends the sending; `true` when it had said quiet.
    ///
    /// # Errors
    /// See [`MonitorError`].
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

    /// Asks the guest to stop; the monitor says STOPPED when its disks are flushed.
    ///
    /// # Errors
    /// See [`MonitorError`].
    pub async fn stop(&self, token: Token, force: bool) -> Result<(), MonitorError> {
        self.stop_within(token, force, None).await
    }

    /// Like [`Monitor::stop`]. With a timeout the call returns at once, and the monitor waits that long for the guest.
    ///
    /// # Errors
    /// See [`MonitorError`].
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

    /// One program that has its disks, speaking NBD.
    ///
    /// # Errors
    /// What the monitor says.
    pub async fn disks(
        &self,
        input: impl futures::Stream<Item = wire::DiskBytes> + Send + 'static,
    ) -> Result<tonic::Streaming<wire::DiskBytes>, tonic::Status> {
        let mut client = self.client.clone();
        client.disks(input).await.map(tonic::Response::into_inner)
    }

    /// One viewer of its screen, speaking RFB.
    ///
    /// # Errors
    /// What the monitor says.
    pub async fn screen(
        &self,
        input: impl futures::Stream<Item = wire::DiskBytes> + Send + 'static,
    ) -> Result<tonic::Streaming<wire::DiskBytes>, tonic::Status> {
        let mut client = self.client.clone();
        client.screen(input).await.map(tonic::Response::into_inner)
    }

    /// The serial console.
    ///
    /// # Errors
    /// What the monitor says.
    pub async fn console(
        &self,
        input: impl futures::Stream<Item = wire::ConsoleInput> + Send + 'static,
    ) -> Result<tonic::Streaming<wire::ConsoleOutput>, tonic::Status> {
        let mut client = self.client.clone();
        client.console(input).await.map(tonic::Response::into_inner)
    }

    /// How it stands now.
    ///
    /// # Errors
    /// See [`MonitorError`].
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
