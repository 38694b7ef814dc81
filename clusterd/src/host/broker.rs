//! This node's storage broker: kept running, and asked with time limits.

use std::fs::OpenOptions;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cluster_model::flow::DiskPosition;
use cluster_model::{
    ClusterState, Disk, Image, Keeps, LEVELS, Leftover, Name, NodeId, Sha256, Snapshot, SnapshotId,
    Token, Vm, VmId,
};
use proto::broker as wire;
use proto::broker::broker_client::BrokerClient;
use tokio::sync::mpsc;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;

use super::process;
use super::relays::Relays;

/// How long the broker may take to say who it is.
const DESCRIBE_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a started broker may take to answer.
const START_TIMEOUT: Duration = Duration::from_secs(10);
/// A claim that took longer burnt its token.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(5);
/// A server that does not answer by then is taken for silent.
const LOOK_TIMEOUT: Duration = Duration::from_secs(4);
/// Verifying and committing flushes what the lost owner left in the server.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(30);
/// Making a disk may copy an image, which goes on as long as that takes at this rate, bytes a second.
const CREATE_TIMEOUT: Duration = Duration::from_secs(600);
const COPY_BYTES_S: u64 = 1 << 20;
/// Certifying a volume floods it with writes for a while.
const ADOPT_TIMEOUT: Duration = Duration::from_secs(120);
/// Listing a volume asks for page after page.
const LIST_TIMEOUT: Duration = Duration::from_secs(30);
/// A backup that is copied more slowly than this is given up, bytes a second.
const BACKUP_BYTES_S: u64 = 1 << 20;
/// A part of a disk as it was is read or put back within seconds, where its storage answers.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(30);
/// How much of a disk is read at a time, bytes. Each call opens its files again.
const READ_BYTES: u32 = 16 << 20;
/// Anything else.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// This node's broker. Clones are the same one.
#[derive(Clone, Debug)]
pub struct Broker {
    program: PathBuf,
    socket: PathBuf,
    log: PathBuf,
    source: IpAddr,
    client: BrokerClient<Channel>,
    starting: std::sync::Arc<tokio::sync::Mutex<()>>,
    /// Whether this daemon has started a broker. One that is still too old then comes from the installed program, and stays.
    has_started: std::sync::Arc<AtomicBool>,
    relays: Relays,
}

/// The node on whose behalf the broker writes a VM's files.
#[derive(Clone, Copy, Debug)]
pub struct Writer {
    /// The node's uid.
    pub uid: u32,
    /// The node's lease deadline, which the broker enforces.
    pub deadline_ns: u64,
    /// Identifies its calls to [`Broker::renew`].
    pub lease_id: u64,
}

/// Why the broker did not do it.
#[derive(Debug, thiserror::Error)]
pub enum BrokerError {
    /// It does not run and could not be started.
    #[error("the storage broker {} does not start: {why}; see {}", program.display(), log.display())]
    NotStarted {
        /// Its program.
        program: PathBuf,
        /// What happened.
        why: String,
        /// Its log.
        log: PathBuf,
    },
    /// It did not answer in time.
    #[error("the storage broker did not {what} within {} ms", within.as_millis())]
    TimedOut {
        /// What was asked.
        what: &'static str,
        /// The limit.
        within: Duration,
    },
    /// It refused or failed.
    #[error("the storage broker could not {what}: {}", status.message())]
    Refused {
        /// What was asked.
        what: &'static str,
        /// What it says.
        status: Box<tonic::Status>,
    },
    /// A claim was not acknowledged by every file: its token is burnt.
    #[error("the claim of {token} for {vm} was not acknowledged: {why}")]
    Burnt {
        /// The machine.
        vm: VmId,
        /// The burnt token.
        token: Token,
        /// What the server said.
        why: String,
    },
    /// The storage refuses the machine's disks whatever the token.
    #[error("the disks of {vm} cannot be claimed: {why}")]
    ClaimRefused {
        /// The machine.
        vm: VmId,
        /// What the server said.
        why: String,
    },
    /// The machine's record names a volume that there is not.
    #[error("{vm} has a disk on volume `{volume}`, which the cluster does not know")]
    NoVolume {
        /// The machine.
        vm: VmId,
        /// Which volume.
        volume: String,
    },
}

/// A part of a disk as it was at a snapshot.
#[derive(Clone, Copy, Debug)]
pub struct DiskPart {
    /// Which of the machine's disks.
    pub disk: usize,
    /// The snapshot.
    pub snapshot: SnapshotId,
    /// Only what was written since this one.
    pub since: Option<SnapshotId>,
    /// From there on.
    pub offset: u64,
}

/// A snapshot's file of one of a machine's disks.
fn snapshot_file(snapshot: &Snapshot, number: usize) -> Option<wire::SnapshotFile> {
    let file = snapshot.files.get(number)?;
    Some(wire::SnapshotFile {
        path: file.path.clone(),
        id: snapshot.id.0,
        changes_only: snapshot.keeps == Keeps::Changes,
        disk_bytes: snapshot.disk_bytes.get(number).copied()?,
    })
}

fn read_through(vm: &Vm, snapshot: SnapshotId, number: usize) -> Vec<wire::SnapshotFile> {
    let through = vm.read_through(snapshot);
    let through = through.into_iter().flatten();
    through
        .filter_map(|known| snapshot_file(known, number))
        .collect()
}

/// Whether a process was started with this socket, whether or not it answers.
fn runs_on(socket: &Path) -> bool {
    let processes = process::of_folder(socket.parent().unwrap_or(socket));
    processes.into_iter().any(|pid| {
        let line = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        let mut arguments = line.split(|byte| *byte == 0);
        arguments.any(|argument| argument == socket.as_os_str().as_encoded_bytes())
    })
}

fn refused(what: &'static str) -> impl Fn(tonic::Status) -> BrokerError {
    move |status| BrokerError::Refused {
        what,
        status: Box::new(status),
    }
}

fn sum(what: &'static str, content: &wire::DiskContent) -> Result<Sha256, BrokerError> {
    let sum = content.sha256[..].try_into().map(Sha256);
    sum.map_err(|_| refused(what)(tonic::Status::internal("its content has no sum")))
}

/// The longest answer that is read, bytes: the names of 100,000 files.
const LIST_BYTES_MAX: usize = 32 << 20;

impl BrokerError {
    /// Whether the storage did not answer, or said that it cannot now: it may at another time, for the same machine.
    pub fn is_passing(&self) -> bool {
        match self {
            BrokerError::TimedOut { .. } => true,
            BrokerError::Refused { status, .. } => matches!(
                status.code(),
                tonic::Code::Unavailable | tonic::Code::Aborted | tonic::Code::DeadlineExceeded
            ),
            BrokerError::NotStarted { .. }
            | BrokerError::Burnt { .. }
            | BrokerError::ClaimRefused { .. }
            | BrokerError::NoVolume { .. } => false,
        }
    }
}

impl Broker {
    /// The broker on `<data_dir>/broker.sock`; connections to storage servers come from `source`.
    pub fn new(program: PathBuf, data_dir: &Path, source: IpAddr) -> Broker {
        let socket = data_dir.join("broker.sock");
        Broker {
            program,
            client: BrokerClient::new(proto::unix::channel(&socket))
                .max_decoding_message_size(LIST_BYTES_MAX),
            socket,
            log: data_dir.join("broker.log"),
            source,
            starting: std::sync::Arc::default(),
            has_started: std::sync::Arc::default(),
            relays: Relays::default(),
        }
    }

    /// The socket on which the broker serves.
    pub fn socket(&self) -> &Path {
        &self.socket
    }

    /// Starts the daemon if none answers on its socket, and replaces one that has outlived an upgrade.
    ///
    /// # Errors
    /// When it does not answer in time.
    pub async fn ensure(&self) -> Result<(), BrokerError> {
        let is_current = |daemon: &wire::DescribeReply| {
            daemon.level >= LEVELS.newest || self.has_started.load(Ordering::Relaxed)
        };
        if self.describe().await.as_ref().is_some_and(is_current) {
            return Ok(());
        }
        let _one = self.starting.lock().await;
        match self.describe().await {
            Some(daemon) if is_current(&daemon) => return Ok(()),
            Some(outdated) => self.replace(outdated.pid).await?,
            None => {}
        }
        // Not killed when dropped: it outlives this daemon, and the runtime reaps it.
        let mut child = self.spawn().map_err(|error| self.not_started(&error))?;
        tracing::info!(pid = child.id(), "storage broker started");
        let deadline = tokio::time::Instant::now() + START_TIMEOUT;
        loop {
            if self.answers().await {
                self.has_started.store(true, Ordering::Relaxed);
                return Ok(());
            }
            if let Ok(Some(status)) = child.try_wait() {
                return Err(self.not_started(&format_args!("it ended with {status}")));
            }
            if tokio::time::Instant::now() > deadline {
                let _ = child.start_kill();
                return Err(self.not_started(&"it does not answer"));
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Ends an outdated broker, and waits until its socket is free.
    async fn replace(&self, pid: u32) -> Result<(), BrokerError> {
        tracing::info!(pid, "replacing the storage broker of an older release");
        let folder = self.socket.parent().unwrap_or(&self.socket);
        process::kill(pid, folder);
        let gone = async {
            while !process::is_gone(pid, folder) || self.answers().await {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        let gone = tokio::time::timeout(START_TIMEOUT, gone).await;
        gone.map_err(|_| {
            self.not_started(&format_args!(
                "the older broker, process {pid}, does not exit"
            ))
        })
    }

    /// Whether it is certain that no revert or merge can write any more: the broker says so, or has exited.
    pub async fn is_idle(&self) -> bool {
        if let Some(daemon) = self.describe().await {
            return daemon.writers == 0;
        }
        let socket = self.socket.clone();
        let exited = tokio::task::spawn_blocking(move || !runs_on(&socket));
        exited.await.unwrap_or(false)
    }

    fn not_started(&self, why: &dyn std::fmt::Display) -> BrokerError {
        BrokerError::NotStarted {
            program: self.program.clone(),
            why: why.to_string(),
            log: self.log.clone(),
        }
    }

    /// Ends the daemon, if one answers: it holds files open below the data directory.
    pub async fn end(&self) {
        if let (Some(daemon), Some(folder)) = (self.describe().await, self.socket.parent()) {
            process::kill(daemon.pid, folder);
        }
    }

    /// Ends a broker that was started with a different source address. The next request starts a new one.
    pub async fn end_if_reconfigured(&self) {
        let wanted = (!self.source.is_unspecified()).then_some(self.source);
        let running = self
            .describe()
            .await
            .and_then(|broker| broker.source_address);
        if running.is_some_and(|address| address.parse().ok() != wanted) {
            self.end().await;
        }
    }

    async fn answers(&self) -> bool {
        self.describe().await.is_some()
    }

    async fn describe(&self) -> Option<wire::DescribeReply> {
        let mut client = self.client.clone();
        let described = client.describe(wire::DescribeRequest {});
        let described = tokio::time::timeout(DESCRIBE_TIMEOUT, described).await;
        Some(described.ok()?.ok()?.into_inner())
    }

    fn spawn(&self) -> std::io::Result<tokio::process::Child> {
        let log = OpenOptions::new()
            .create(true)
            .append(true)
            .open(&self.log)?;
        let mut command = tokio::process::Command::new(&self.program);
        command.arg("serve").arg("--socket").arg(&self.socket);
        if !self.source.is_unspecified() {
            command.args(["--source-address", &self.source.to_string()]);
        }
        command
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            // Signals to this daemon's terminal are not for it.
            .process_group(0)
            .spawn()
    }

    async fn call<T, F>(
        &self,
        what: &'static str,
        within: Duration,
        call: impl FnOnce(BrokerClient<Channel>) -> F,
    ) -> Result<T, BrokerError>
    where
        F: Future<Output = Result<tonic::Response<T>, tonic::Status>>,
    {
        match tokio::time::timeout(within, call(self.client.clone())).await {
            Ok(Ok(reply)) => Ok(reply.into_inner()),
            Ok(Err(status)) => Err(BrokerError::Refused {
                what,
                status: Box::new(status),
            }),
            Err(_) => Err(BrokerError::TimedOut { what, within }),
        }
    }

    /// Claims every file of a machine for `token`, each once.
    ///
    /// # Errors
    /// [`BrokerError::Burnt`] or [`BrokerError::ClaimRefused`] for anything but an acknowledgement by every
    /// file: the token must not be claimed again.
    pub async fn claim(
        &self,
        state: &ClusterState,
        vm: &Vm,
        token: Token,
    ) -> Result<(), BrokerError> {
        self.claim_files(state, vm.id, vm.written().collect(), token)
            .await
    }

    /// As [`Broker::claim`], for some of a VM's files.
    ///
    /// # Errors
    /// See [`Broker::claim`].
    pub async fn claim_files(
        &self,
        state: &ClusterState,
        vm: VmId,
        files: Vec<&Disk>,
        token: Token,
    ) -> Result<(), BrokerError> {
        let files = wire_files(state, vm, files, &self.relays)?;
        let burnt = |why: String| BrokerError::Burnt { vm, token, why };
        if !files.is_empty() {
            let request = wire::ClaimRequest {
                files,
                token: token.0,
            };
            let reply = self
                .call("claim", CLAIM_TIMEOUT, |mut client| async move {
                    client.claim(request).await
                })
                .await
                .map_err(|error| burnt(error.to_string()))?;
            if reply.refused {
                return Err(BrokerError::ClaimRefused {
                    vm,
                    why: reply.error,
                });
            }
            if !reply.acknowledged {
                return Err(burnt(reply.error));
            }
        }
        Ok(())
    }

    /// Sees whether the storage answers for every file of a machine. Nothing is changed. Says which token the newest is under.
    ///
    /// # Errors
    /// When it does not.
    pub async fn look_at_disks(
        &self,
        state: &ClusterState,
        vm: &Vm,
    ) -> Result<Option<Token>, BrokerError> {
        let files = files(state, vm, &self.relays)?;
        if files.is_empty() {
            return Ok(None);
        }
        let stats = self.stat(files).await?;
        let found = stats.iter().filter(|stat| stat.found);
        Ok(found.filter_map(|stat| Token::from_gid(stat.gid)).max())
    }

    /// The token that a file is under, if it exists and has one.
    ///
    /// # Errors
    /// When the storage does not answer.
    pub async fn token_of(
        &self,
        state: &ClusterState,
        vm: VmId,
        disk: &Disk,
    ) -> Result<Option<Token>, BrokerError> {
        let stats = self
            .stat(vec![file(state, vm, disk, &self.relays)?])
            .await?;
        Ok(stats.first().and_then(|stat| Token::from_gid(stat.gid)))
    }

    /// What the servers say of files now; an error where one does not.
    async fn stat(&self, files: Vec<wire::File>) -> Result<Vec<wire::DiskStat>, BrokerError> {
        self.ensure().await?;
        let what = "look at disks";
        let request = wire::StatDisksRequest { files };
        let reply = self.call(what, LOOK_TIMEOUT, |mut client| async move {
            client.stat_disks(request).await
        });
        let stats = reply.await?.stats;
        match stats.iter().find(|stat| !stat.error.is_empty()) {
            None => Ok(stats),
            Some(stat) => Err(BrokerError::Refused {
                what,
                status: Box::new(tonic::Status::unavailable(&stat.error)),
            }),
        }
    }

    /// After a takeover's settle time: every file still carries `token`, and what the earlier owner
    /// left unstable in the server is on its disk.
    ///
    /// # Errors
    /// When a file carries another token, or the server did not answer.
    pub async fn verify_and_commit(
        &self,
        state: &ClusterState,
        vm: &Vm,
        token: Token,
    ) -> Result<(), BrokerError> {
        self.commit_files(state, vm.id, vm.written().collect(), token)
            .await
    }

    /// As [`Broker::verify_and_commit`], for some of a VM's files.
    ///
    /// # Errors
    /// See [`Broker::verify_and_commit`].
    pub async fn commit_files(
        &self,
        state: &ClusterState,
        vm: VmId,
        files: Vec<&Disk>,
        token: Token,
    ) -> Result<(), BrokerError> {
        let files = wire_files(state, vm, files, &self.relays)?;
        if files.is_empty() {
            return Ok(());
        }
        let request = wire::VerifyAndCommitRequest {
            files,
            token: token.0,
        };
        let reply = self
            .call(
                "verify the claim",
                VERIFY_TIMEOUT,
                |mut client| async move { client.verify_and_commit(request).await },
            )
            .await?;
        if reply.ok {
            Ok(())
        } else if reply.refused {
            Err(BrokerError::ClaimRefused {
                vm,
                why: reply.error,
            })
        } else {
            Err(BrokerError::Burnt {
                vm,
                token,
                why: reply.error,
            })
        }
    }

    /// Makes the files of a machine's disks and snapshots under `token`; those that an earlier try made are kept,
    /// those that it began are begun anew.
    ///
    /// # Errors
    /// When the server or an image refuses.
    pub async fn create_disks(
        &self,
        state: &ClusterState,
        vm: &Vm,
        token: Token,
    ) -> Result<(), BrokerError> {
        let snapshots = vm.snapshots.iter().flat_map(|known| &known.files);
        for disk in vm.disks.iter().chain(snapshots).filter(|disk| !disk.made) {
            let file = self::file(state, vm.id, disk, &self.relays)?;
            let image = disk.image.as_deref().and_then(|name| Name::new(name).ok());
            let image = image.and_then(|name| state.images.get(&name));
            let within = CREATE_TIMEOUT + Duration::from_secs(disk.size_bytes / COPY_BYTES_S);
            let request = wire::CreateDiskRequest {
                volume: file.volume,
                path: file.path,
                size_bytes: disk.size_bytes,
                token: token.0,
                image: disk.image.clone().unwrap_or_default(),
                since: disk.since.0,
                from: image.and_then(|image| self.opened(state, image, vm.ownership.owner)),
            };
            self.call("make a disk", within, |mut client| async move {
                client.create_disk(request).await
            })
            .await?;
        }
        Ok(())
    }

    /// Has the files of a machine's disks be as large as they are to be, under the token that it runs under.
    ///
    /// # Errors
    /// When the server refuses.
    pub async fn grow_disks(
        &self,
        state: &ClusterState,
        vm: &Vm,
        token: Token,
    ) -> Result<(), BrokerError> {
        for disk in &vm.disks {
            let Some(size_bytes) = disk.grows_to else {
                continue;
            };
            let file = file(state, vm.id, disk, &self.relays)?;
            let request = wire::GrowDiskRequest {
                volume: file.volume,
                path: file.path,
                size_bytes,
                token: token.0,
            };
            let what = "grow a disk";
            let grown = self.call(what, SNAPSHOT_TIMEOUT, |mut client| async move {
                client.grow_disk(request).await
            });
            grown.await?;
        }
        Ok(())
    }

    /// An image as its file is opened by a node.
    fn opened(
        &self,
        state: &ClusterState,
        image: &Image,
        by: Option<NodeId>,
    ) -> Option<wire::OpenedDisk> {
        let known = state.volumes.get(&image.volume)?;
        let uid = by.and_then(|node| state.nodes.get(&node)).map(|it| it.uid);
        Some(wire::OpenedDisk {
            file: Some(wire::File {
                volume: Some(volume(state, known, &self.relays)),
                path: image.path.clone(),
            }),
            uid: uid.unwrap_or_default(),
            token: image.token.0,
        })
    }

    /// Makes an image's file, by the node that brings it in, and fills it with what comes; answers with the sum of its content.
    ///
    /// # Errors
    /// When the storage refuses, or what comes is no content of such a disk.
    pub async fn fill_image(
        &self,
        state: &ClusterState,
        image: &Image,
        parts: mpsc::Receiver<wire::WriteDiskPart>,
    ) -> Result<Sha256, BrokerError> {
        let disk = self.opened(state, image, Some(image.through));
        let file = disk.as_ref().and_then(|disk| disk.file.clone());
        let request = wire::CreateDiskRequest {
            volume: file.and_then(|file| file.volume),
            path: image.path.clone(),
            size_bytes: image.size_bytes,
            token: image.token.0,
            ..wire::CreateDiskRequest::default()
        };
        self.ensure().await?;
        self.call("make a disk", CREATE_TIMEOUT, |mut client| async move {
            client.create_disk(request).await
        })
        .await?;
        let first = wire::WriteDiskPart {
            disk,
            ..wire::WriteDiskPart::default()
        };
        let parts = tokio_stream::once(first).chain(ReceiverStream::new(parts));
        // Whoever brings it may be as slow as they like, but not silent: the broker sees to that.
        let written = self.client.clone().write_disk(parts).await;
        let what = "fill a disk";
        let content = written.map_err(refused(what))?.into_inner();
        sum(what, &content)
    }

    /// Reads an image to its end, saying how far it is; answers with the sum of its content.
    ///
    /// # Errors
    /// When it cannot be read.
    pub async fn sum_image(
        &self,
        state: &ClusterState,
        (image, by): (&Image, NodeId),
        said: impl Fn(u64),
    ) -> Result<Sha256, BrokerError> {
        let request = wire::SumDiskRequest {
            disk: self.opened(state, image, Some(by)),
        };
        self.ensure().await?;
        let what = "read an image";
        let mut client = self.client.clone();
        let answers = client.sum_disk(request).await.map_err(refused(what))?;
        let mut answers = answers.into_inner();
        loop {
            let silent = |_| BrokerError::TimedOut {
                what,
                within: SNAPSHOT_TIMEOUT,
            };
            let content = tokio::time::timeout(SNAPSHOT_TIMEOUT, answers.message()).await;
            let content = content.map_err(silent)?.map_err(refused(what))?;
            match content {
                Some(content) if content.sha256.is_empty() => said(content.bytes),
                content => return sum(what, &content.unwrap_or_default()),
            }
        }
    }

    /// Puts the next part of a VM's disks back to the snapshot that it reverts to. Returns where to continue, if anywhere.
    ///
    /// # Errors
    /// When the storage refuses, or the lease expires.
    pub async fn revert_part(
        &self,
        state: &ClusterState,
        vm: &Vm,
        writer: Writer,
        token: Token,
        from: DiskPosition,
    ) -> Result<Option<DiskPosition>, BrokerError> {
        let snapshot = vm.reverts_to.and_then(|id| vm.snapshot(id));
        let (Some(snapshot), Some(disk)) = (snapshot, vm.disks.get(from.disk)) else {
            return Ok(None);
        };
        let file = file(state, vm.id, disk, &self.relays)?;
        let kept = vm.written_snapshots();
        let request = wire::RevertDiskRequest {
            volume: file.volume,
            path: file.path,
            uid: writer.uid,
            token: token.0,
            disk_bytes: snapshot.disk_bytes.get(from.disk).copied().unwrap_or(0),
            through: read_through(vm, snapshot.id, from.disk),
            kept: kept.filter_map(|it| snapshot_file(it, from.disk)).collect(),
            offset: from.offset,
            deadline_ns: Some(writer.deadline_ns),
            lease_id: writer.lease_id,
        };
        let reverted = self.call("revert a disk", SNAPSHOT_TIMEOUT, |mut client| async move {
            client.revert_disk(request).await
        });
        let (disk, offset) = match reverted.await?.next {
            Some(offset) => (from.disk, offset),
            None => (from.disk + 1, 0),
        };
        Ok((disk < vm.disks.len()).then_some(DiskPosition { disk, offset }))
    }

    /// Reverts all disks without a deadline, while `stands` holds. A node must use [`Broker::revert_part`] instead.
    ///
    /// # Errors
    /// If the storage fails, or `stands` returns `false`.
    #[doc(hidden)]
    pub async fn revert(
        &self,
        state: &ClusterState,
        vm: &Vm,
        (uid, token): (u32, Token),
        stands: impl Fn() -> bool,
    ) -> Result<(), BrokerError> {
        let mut next = Some(DiskPosition { disk: 0, offset: 0 });
        while let Some(from) = next {
            if !stands() {
                let why = "it has another owner".into();
                return Err(BrokerError::Burnt {
                    vm: vm.id,
                    token,
                    why,
                });
            }
            let writer = Writer {
                uid,
                deadline_ns: u64::MAX,
                lease_id: Default::default(),
            };
            next = self.revert_part(state, vm, writer, token, from).await?;
        }
        Ok(())
    }

    /// Takes one step of a VM's merge on all of its disks, and returns what remains of each.
    ///
    /// # Errors
    /// When a disk fails and no other makes progress.
    pub async fn merge(
        &self,
        state: &ClusterState,
        vm: &Vm,
        writer: Writer,
    ) -> Result<Vec<u64>, BrokerError> {
        let Some(merge) = vm.merge() else {
            return Ok(Vec::new());
        };
        let mut calls = Vec::new();
        for (number, (disk, remaining)) in
            merge.source.files.iter().zip(merge.remaining).enumerate()
        {
            let request = wire::MergeSnapshotRequest {
                volume: file(state, vm.id, disk, &self.relays)?.volume,
                uid: writer.uid,
                source: snapshot_file(merge.source, number),
                target: snapshot_file(merge.target, number),
                remaining_bytes: *remaining,
                deadline_ns: writer.deadline_ns,
                lease_id: writer.lease_id,
            };
            let what = "merge a deleted snapshot";
            calls.push(self.call(what, SNAPSHOT_TIMEOUT, |mut client| async move {
                client.merge_snapshot(request).await
            }));
        }
        let (mut remaining, mut failure) = (merge.remaining.to_vec(), None);
        for (remaining, reply) in remaining
            .iter_mut()
            .zip(futures::future::join_all(calls).await)
        {
            match reply {
                Ok(reply) => *remaining = reply.remaining_bytes,
                Err(error) => failure = Some(error),
            }
        }
        match failure {
            Some(error) if remaining == merge.remaining => Err(error),
            _ => Ok(remaining),
        }
    }

    /// Extends the deadline of a writer's calls in progress. If this fails, they end at the old one.
    pub async fn renew(&self, writer: Writer, deadline_ns: u64) {
        let request = wire::RenewLeaseRequest {
            lease_id: writer.lease_id,
            deadline_ns,
        };
        let renewed = self.call("renew a lease", CALL_TIMEOUT, |mut client| async move {
            client.renew_lease(request).await
        });
        if let Err(error) = renewed.await {
            tracing::debug!(%error, "the broker's lease was not renewed");
        }
    }

    /// The space that a snapshot's files occupy.
    ///
    /// # Errors
    /// When the storage does not answer.
    pub async fn measure(
        &self,
        state: &ClusterState,
        vm: VmId,
        snapshot: &Snapshot,
    ) -> Result<u64, BrokerError> {
        let files = wire_files(state, vm, &snapshot.files, &self.relays)?;
        self.ensure().await?;
        let measured = self.call(
            "measure a snapshot",
            LOOK_TIMEOUT,
            |mut client| async move {
                client
                    .measure_files(wire::MeasureFilesRequest { files })
                    .await
            },
        );
        Ok(measured.await?.used_bytes.iter().sum())
    }

    /// What one of a machine's disks held at a snapshot, from `offset` on; only what was written since `since`, if that is asked
    /// for. Good as long as the log has no other files for it to be read through.
    ///
    /// # Errors
    /// When the storage refuses.
    pub async fn read_disk(
        &self,
        state: &ClusterState,
        vm: &Vm,
        uid: u32,
        part: &DiskPart,
    ) -> Result<wire::ReadDiskReply, BrokerError> {
        let unknown = || BrokerError::NoVolume {
            vm: vm.id,
            volume: format!("disk {}", part.disk),
        };
        let disk = vm.disks.get(part.disk).ok_or_else(unknown)?;
        // Nothing keeps a deleted snapshot's files up to date, so reading them would give wrong data.
        let readable = |id| {
            let found = vm.snapshot(id).filter(|it| it.taken && !it.deleted);
            let gone = || tonic::Status::not_found(format!("snapshot {id} was deleted"));
            found.ok_or_else(|| refused("read a disk")(gone()))
        };
        let snapshot = readable(part.snapshot)?;
        let since = part.since.map(readable).transpose()?;
        // Its machine has not run since.
        if since.is_some_and(|since| !since.is_made()) {
            return Ok(wire::ReadDiskReply::default());
        }
        let file = file(state, vm.id, disk, &self.relays)?;
        let request = wire::ReadDiskRequest {
            volume: file.volume,
            path: file.path,
            uid,
            disk_bytes: snapshot.disk_bytes.get(part.disk).copied().unwrap_or(0),
            through: read_through(vm, snapshot.id, part.disk),
            since: since.and_then(|since| snapshot_file(since, part.disk)),
            offset: part.offset,
            bytes_max: READ_BYTES,
        };
        self.ensure().await?;
        self.call("read a disk", SNAPSHOT_TIMEOUT, |mut client| async move {
            client.read_disk(request).await
        })
        .await
    }

    /// Which file has the name of one that belongs to no machine, for [`Broker::delete_file`]; empty where none has it.
    ///
    /// # Errors
    /// When the server does not say.
    pub async fn find_file(
        &self,
        state: &ClusterState,
        file: &Leftover,
    ) -> Result<Vec<u8>, BrokerError> {
        let known = state.volumes.get(&file.volume);
        let files = known.map(|known| wire::File {
            volume: Some(volume(state, known, &self.relays)),
            path: file.path.clone(),
        });
        let stats = self.stat(files.into_iter().collect()).await?;
        Ok(stats.into_iter().next().unwrap_or_default().file)
    }

    /// Deletes a file that belongs to no machine, if it still is the one that was found.
    ///
    /// # Errors
    /// When the server refuses; a file that is not there is no error, nor is one that is somebody else's by now.
    pub async fn delete_file(
        &self,
        state: &ClusterState,
        file: &Leftover,
        found: Vec<u8>,
    ) -> Result<(), BrokerError> {
        let Some(known) = state.volumes.get(&file.volume) else {
            return Ok(());
        };
        let request = wire::DeleteDiskRequest {
            volume: Some(volume(state, known, &self.relays)),
            path: file.path.clone(),
            token: file.token.0,
            since: file.since.0,
            file: Some(found),
        };
        let deleted = self
            .call("delete a disk", CALL_TIMEOUT, |mut client| async move {
                client.delete_disk(request).await
            })
            .await;
        match deleted {
            Err(BrokerError::Refused { status, .. })
                if matches!(
                    status.code(),
                    tonic::Code::NotFound | tonic::Code::AlreadyExists
                ) =>
            {
                tracing::warn!(
                    path = file.path,
                    why = status.message(),
                    "a file is left alone"
                );
                Ok(())
            }
            other => other.map(drop),
        }
    }

    /// Every disk file of a volume, as its server says now.
    ///
    /// # Errors
    /// When it does not answer.
    pub async fn list_disks(
        &self,
        request: wire::ListDisksRequest,
    ) -> Result<Vec<wire::ListedDisk>, BrokerError> {
        self.ensure().await?;
        let listed = self.call("list the files", LIST_TIMEOUT, |mut client| async move {
            client.list_disks(request).await
        });
        listed.await.map(|reply| reply.disks)
    }

    /// Adds a file of this host to the backups on a volume and removes some; answers with the names and bytes of those that
    /// are there.
    ///
    /// # Errors
    /// When the volume does not take it.
    pub async fn keep_backups(
        &self,
        state: &ClusterState,
        volume: &cluster_model::Volume,
        add: Option<&Path>,
        remove: Vec<String>,
    ) -> Result<Vec<(String, u64)>, BrokerError> {
        self.ensure().await?;
        let request = wire::KeepBackupsRequest {
            volume: Some(self::volume(state, volume, &self.relays)),
            add: add.map_or_else(String::new, |file| file.display().to_string()),
            remove,
        };
        // A large one on a slow link takes its time.
        let bytes = add.and_then(|file| file.metadata().ok());
        let seconds = bytes.map_or(0, |file| file.len() / BACKUP_BYTES_S);
        let patience = LIST_TIMEOUT + Duration::from_secs(seconds);
        let kept = self.call("keep a backup", patience, |mut client| async move {
            client.keep_backups(request).await
        });
        let kept = kept.await?.backups.into_iter();
        Ok(kept.map(|one| (one.name, one.size_bytes)).collect())
    }

    /// Through whom the servers of volumes are reached.
    pub fn relays(&self) -> &Relays {
        &self.relays
    }

    /// Lets other nodes through to storage servers.
    ///
    /// # Errors
    /// When the broker does not answer, or has no port for it.
    pub async fn relay(
        &self,
        request: wire::RelayRequest,
    ) -> Result<wire::RelayReply, BrokerError> {
        self.ensure().await?;
        let what = "let other nodes through";
        self.call(what, CALL_TIMEOUT, |mut client| async move {
            client.relay(request).await
        })
        .await
    }

    /// Looks at a volume without changing it, by the direct way.
    ///
    /// # Errors
    /// When the broker does not answer; what is wrong with the volume is in the reply.
    pub async fn probe_volume(
        &self,
        request: wire::ProbeVolumeRequest,
    ) -> Result<wire::VolumeProbe, BrokerError> {
        self.ensure().await?;
        self.call(
            "look at the volume",
            CALL_TIMEOUT,
            |mut client| async move { client.probe_volume(request).await },
        )
        .await
    }

    /// Makes a volume this cluster's and certifies its fence.
    ///
    /// # Errors
    /// When the volume is another cluster's, read-only, full or unreachable.
    pub async fn adopt_volume(
        &self,
        request: wire::AdoptVolumeRequest,
    ) -> Result<wire::AdoptVolumeReply, BrokerError> {
        self.ensure().await?;
        self.call("adopt the volume", ADOPT_TIMEOUT, |mut client| async move {
            client.adopt_volume(request).await
        })
        .await
    }
}

/// A volume as the broker and the monitors are told of it.
pub fn volume(
    state: &ClusterState,
    volume: &cluster_model::Volume,
    relays: &Relays,
) -> wire::Volume {
    wire::Volume {
        url: volume.url.clone(),
        cluster_id: state
            .cluster
            .as_ref()
            .map_or_else(String::new, |cluster| cluster.id.clone()),
        broker_uid: state
            .cluster
            .as_ref()
            .map_or(0, |cluster| cluster.broker_uid),
        fence_class: volume.fence.as_str().to_owned(),
        tls_ca: volume.tls_ca.clone().unwrap_or_default(),
        relay: relays.to(volume.id),
    }
}

/// A file of a machine.
fn file(
    state: &ClusterState,
    vm: VmId,
    disk: &Disk,
    relays: &Relays,
) -> Result<wire::File, BrokerError> {
    let known = state.volumes.get(&disk.volume);
    let known = known.ok_or_else(|| BrokerError::NoVolume {
        vm,
        volume: disk.volume.to_string(),
    })?;
    Ok(wire::File {
        volume: Some(volume(state, known, relays)),
        path: disk.path.clone(),
    })
}

/// The files that a machine writes: its disks in their order, then its snapshots'.
///
/// # Errors
/// [`BrokerError::NoVolume`].
pub fn files(
    state: &ClusterState,
    vm: &Vm,
    relays: &Relays,
) -> Result<Vec<wire::File>, BrokerError> {
    wire_files(state, vm.id, vm.written(), relays)
}

fn wire_files<'d>(
    state: &ClusterState,
    vm: VmId,
    files: impl IntoIterator<Item = &'d Disk>,
    relays: &Relays,
) -> Result<Vec<wire::File>, BrokerError> {
    let files = files.into_iter();
    files.map(|disk| file(state, vm, disk, relays)).collect()
}
