//! The `BackupFiles` gRPC service: file-level restore.

use std::sync::Arc;
use std::time::Duration;

use cluster_model::NodeId;
use futures::stream;
use proto::admin::backup_files_client::BackupFilesClient;
use proto::admin::backup_files_server::{BackupFiles, BackupFilesServer};
use proto::admin::*;
use tonic::transport::Channel;
use tonic::{Code, Status};
use vm_backup::DiskReader;

use super::backup_access::{BackupAccess, OpenBackup, may_see};
use super::{OperationsService, forwarded};
use crate::api::admin::error::status;
use crate::api::admin::pipeline::grpc_service;
use crate::api::admin::service::Answers;
use crate::api::admin::storage::disk_parts::fault_status;
use crate::api::admin::{AdminService, BackendError, Principal};
use crate::tasks::file_restore::{
    Entry, Error, File, FileSystem, GuestPath, Host, Kind, Session, Sessions, Source,
};

/// The longest wait for the appliance in one call, well below the timeouts of clients and proxies.
const OPEN_WAIT: Duration = Duration::from_secs(10);

pub(super) fn service(operations: &OperationsService) -> BackupFilesServer<BackupFilesService> {
    BackupFilesServer::new(BackupFilesService {
        admin: operations.admin.clone(),
        operations: operations.clone(),
        sessions: Sessions::default(),
    })
}

pub(super) struct BackupFilesService {
    admin: AdminService,
    operations: OperationsService,
    sessions: Sessions,
}

grpc_service! {
    impl BackupFiles for BackupFilesService via admin;
    unary {
        backup_files_open(BackupFilesOpenRequest) -> BackupFilesSession;
        backup_files_list(BackupFilesListRequest) -> BackupFilesListReply;
    }
    server_streams {
        backup_files_read(BackupFilesReadRequest) -> BackupFilesReadStream<BackupFileChunk>;
    }
}

enum Location {
    Here(Arc<Session>),
    Elsewhere(BackupFilesClient<Channel>),
}

impl BackupFilesService {
    fn client_of(&self, node: NodeId) -> Result<BackupFilesClient<Channel>, Status> {
        let channel = self.operations.node.node_channel(node);
        let channel = channel.map_err(|error| BackendError::Failed(error.to_string()))?;
        Ok(BackupFilesClient::new(channel))
    }

    async fn backup_files_open(
        &self,
        principal: &Principal,
        request: BackupFilesOpenRequest,
    ) -> Result<BackupFilesSession, Status> {
        let place = (request.from.as_str(), request.backup.as_str());
        let opened = (self.operations).open_backup(principal, place, &request.backup_key);
        let session = match opened.await? {
            BackupAccess::Here(backup) => self.session_for(principal, *backup).await?,
            BackupAccess::Elsewhere(node) => {
                let mut client = self.client_of(node)?;
                let reply = client.backup_files_open(forwarded(principal, request));
                return Ok(reply.await?.into_inner());
            }
        };
        let started = session.started(OPEN_WAIT).await.transpose();
        let started = started.inspect_err(|_| self.sessions.remove_if_ended(&session))?;
        Ok(BackupFilesSession {
            session: session.id.clone(),
            ready: started.is_some(),
            file_systems: started.into_iter().flatten().map(file_system).collect(),
        })
    }

    async fn session_for(
        &self,
        principal: &Principal,
        backup: OpenBackup,
    ) -> Result<Arc<Session>, Status> {
        let source = Source {
            user: principal.name(""),
            teams: principal.narrowed_to().cloned().unwrap_or_default(),
            from: backup.from,
            manifest: backup.manifest,
        };
        if let Some(session) = self.sessions.find(|it| it.source == source) {
            return Ok(session);
        }
        let (repository, mut disks) = (Arc::new(backup.repository), Vec::new());
        for (number, disk) in source.manifest.disks.iter().enumerate() {
            if source.manifest.spec["disks"][number]["bus"] != "nvram" {
                let disk = DiskReader::open(repository.clone(), disk).await;
                disks.push(disk.map_err(|error| fault_status(error.into()))?);
            }
        }
        let member = self.operations.member()?;
        let host = Host {
            uid: member.host.monitors.confiner().helper_uid(),
            has_kvm: self.operations.node.config().qemu_accel.here() == "kvm",
        };
        Ok(self
            .sessions
            .open((member.me.node, host), source, (repository, disks))?)
    }

    /// Finds the caller's session. Access is checked again, because the user's next token may have other tags.
    fn locate(&self, principal: &Principal, id: &str, backup: &str) -> Result<Location, Status> {
        let node = Sessions::node_of(id)?;
        if node != self.operations.member()?.me.node {
            let state = self.admin.state();
            let node = state.nodes.get(&node).ok_or(Error::NoSession)?;
            if node.liveness != cluster_model::Liveness::Up {
                return Err(Error::NoSession.into());
            }
            return self.client_of(node.id).map(Location::Elsewhere);
        }
        let backup = backup.strip_suffix(".json").unwrap_or(backup);
        let session = self.sessions.find(
            |Session {
                 id: own, source, ..
             }| {
                let is_named = own == id && source.manifest.name == backup;
                let is_allowed = may_see(principal, &self.admin.state(), &source.manifest)
                    && source.from.authorize(principal.who()).is_ok();
                is_named && is_allowed && source.user == principal.name("")
            },
        );
        Ok(Location::Here(session.ok_or(Error::NoSession)?))
    }

    async fn find(
        &self,
        session: &Session,
        (file_system, path): (String, GuestPath),
        kind: Kind,
    ) -> Result<File, Error> {
        let found = session.run(move |appliance| {
            Box::pin(async move { appliance.find(&file_system, &path, kind).await })
        });
        (found.await).inspect_err(|_| self.sessions.remove_if_ended(session))
    }

    async fn backup_files_list(
        &self,
        principal: &Principal,
        request: BackupFilesListRequest,
    ) -> Result<BackupFilesListReply, Status> {
        let path = GuestPath::parse(&request.path)?;
        let session = match self.locate(principal, &request.session, &request.backup)? {
            Location::Here(session) => session,
            Location::Elsewhere(mut client) => {
                let reply = client.backup_files_list(forwarded(principal, request));
                return Ok(reply.await?.into_inner());
            }
        };
        let directory = self.find(&session, (request.file_system, path), Kind::Directory);
        let directory = directory.await?;
        let (file_system, page) = (directory.device.clone(), request.page);
        let listed = session
            .run(move |appliance| Box::pin(async move { appliance.list(&directory, &page).await }));
        let (entries, has_more) =
            (listed.await).inspect_err(|_| self.sessions.remove_if_ended(&session))?;
        let last = entries.last().filter(|_| has_more);
        Ok(BackupFilesListReply {
            file_system,
            next_page: last.map(|it| it.name.clone()).unwrap_or_default(),
            entries: entries.into_iter().map(entry).collect(),
        })
    }

    async fn backup_files_read(
        &self,
        principal: &Principal,
        request: BackupFilesReadRequest,
    ) -> Result<Answers<BackupFileChunk>, Status> {
        let path = GuestPath::parse(&request.path)?;
        let session = match self.locate(principal, &request.session, &request.backup)? {
            Location::Here(session) => session,
            Location::Elsewhere(mut client) => {
                let reply = client.backup_files_read(forwarded(principal, request));
                return Ok(Box::pin(reply.await?.into_inner()));
            }
        };
        let file = self.find(&session, (request.file_system, path), Kind::File);
        let (file, sessions) = (file.await?, self.sessions.clone());
        // An empty file has one chunk too, for its name.
        Ok(Box::pin(stream::try_unfold(Some(0), move |offset| {
            let (sessions, session, file) = (sessions.clone(), session.clone(), file.clone());
            async move {
                let Some(offset) = offset else {
                    return Ok(None);
                };
                let (name, size_bytes) = (file.path.name(), file.size_bytes);
                let data = session.run(move |appliance| {
                    Box::pin(async move { appliance.read(&file, offset).await })
                });
                let data = (data.await).inspect_err(|_| sessions.remove_if_ended(&session))?;
                let next = Some(offset + data.len() as u64).filter(|next| *next < size_bytes);
                let chunk = BackupFileChunk {
                    name,
                    size_bytes,
                    data,
                };
                Ok::<_, Status>(Some((chunk, next)))
            }
        })))
    }
}

fn file_system(found: FileSystem) -> GuestFileSystem {
    GuestFileSystem {
        device: found.device,
        format: found.format,
        label: found.label,
        size_bytes: found.size_bytes,
    }
}

fn entry(entry: Entry) -> BackupFileEntry {
    let kind = match entry.kind {
        Kind::File => "file",
        Kind::Directory => "directory",
        Kind::Link => "link",
        Kind::Other => "other",
        Kind::Unreadable => "unreadable",
    };
    BackupFileEntry {
        name: entry.name,
        kind: kind.into(),
        size_bytes: entry.size_bytes,
        modified_at_ms: entry.modified_at_ms,
    }
}

impl From<Error> for Status {
    fn from(error: Error) -> Status {
        let (code, stable) = match error {
            Error::Escape | Error::LongPath | Error::WrongKind { .. } | Error::Ambiguous(_) => {
                (Code::InvalidArgument, "E-INVALID")
            }
            Error::NoFile { .. } | Error::NoFileSystem(_) => (Code::NotFound, "E-NOTFOUND"),
            Error::NoSession => (Code::FailedPrecondition, "E-STALE"),
            Error::Mount { .. } | Error::Unreadable { .. } | Error::Damaged(_) => {
                (Code::DataLoss, "E-DAMAGED")
            }
            Error::Unverified(_) => (Code::Unavailable, "E-STORAGE"),
            Error::Busy => (Code::ResourceExhausted, "E-BUSY"),
            Error::NotInstalled | Error::Appliance(_) => (Code::FailedPrecondition, "E-QEMU"),
        };
        status(code, stable, error.to_string())
    }
}
