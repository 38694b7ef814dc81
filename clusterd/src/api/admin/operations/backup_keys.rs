//! The `BackupKeys` gRPC service, which manages the cluster's copies of the keys that encrypt VM backups.

use cluster_model::ClusterState;
use cluster_model::operations::{KeyCommand, OperationCommand};
use cluster_model::replicated::state::{Account, SignInMethod};
use proto::admin::backup_keys_client::BackupKeysClient;
use proto::admin::backup_keys_server::{BackupKeys, BackupKeysServer};
use proto::admin::{
    BackupKeyAddRequest, BackupKeyListReply, BackupKeyListRequest, BackupKeyRemoveRequest,
    BackupKeyUseRequest, BackupKeyView, Change, Done,
};
use tonic::{Code, Status};
use vm_backup::BackupKey;

use super::backup_access::parse_key;
use super::{OperationsService, forwarded};
use crate::api::admin::Principal;
use crate::api::admin::error::{invalid, not_found, status};
use crate::api::admin::pipeline::grpc_service;
use crate::api::admin::service::{AdminService, parse_change, volume_named};
use crate::resources::host::accounts;
use crate::tasks::operations::{key_record, repository};

const ID_DIGITS: usize = 16;

pub(super) fn service(operations: &OperationsService) -> BackupKeysServer<BackupKeysService> {
    BackupKeysServer::new(BackupKeysService {
        admin: operations.admin.clone(),
        operations: operations.clone(),
    })
}

pub(super) struct BackupKeysService {
    admin: AdminService,
    operations: OperationsService,
}

grpc_service! {
    impl BackupKeys for BackupKeysService via admin;
    unary {
        backup_key_add(BackupKeyAddRequest) -> BackupKeyView;
        backup_key_use(BackupKeyUseRequest) -> Done;
        backup_key_remove(BackupKeyRemoveRequest) -> Done;
        backup_key_list(BackupKeyListRequest) -> BackupKeyListReply;
    }
}

/// The error does not quote the text, because that may be a key.
fn parse_id(text: &str) -> Result<String, Status> {
    let id = text.trim().to_ascii_lowercase();
    if id.len() == ID_DIGITS && id.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        Ok(id)
    } else {
        Err(invalid(format!(
            "the ID of a backup key consists of {ID_DIGITS} hexadecimal digits"
        )))
    }
}

fn views(state: &ClusterState) -> impl Iterator<Item = BackupKeyView> {
    state.operations.keys.iter().map(|(id, key)| {
        let volumes = key.volumes.iter().filter_map(|it| state.volumes.get(it));
        BackupKeyView {
            id: id.clone(),
            added_at_ms: key.added_at_ms,
            volumes: volumes.map(|volume| volume.name.to_string()).collect(),
        }
    })
}

impl OperationsService {
    /// Encrypts a backup key for the log.
    pub(super) fn seal_key(&self, key: &BackupKey) -> Result<Account, Status> {
        let (member, passphrase) = (self.member()?, key.passphrase());
        let state = member.state();
        let secret = ("backup_key", SignInMethod::Password, passphrase.as_bytes());
        let sealed = member
            .keeper
            .seal_account(secret, |it| accounts::is_used(&state, it));
        sealed.map_err(|error| status(Code::Internal, "E-INTERNAL", error.to_string()))
    }
}

impl BackupKeysService {
    async fn change_keys(
        &self,
        principal: &Principal,
        change: Option<Change>,
        command: KeyCommand,
    ) -> Result<Done, Status> {
        let change = parse_change(principal, change)?;
        let state = self.admin.cluster_state()?;
        if let KeyCommand::Use { id: Some(id), .. } | KeyCommand::Remove { id } = &command
            && !state.operations.keys.contains_key(id)
            && self.admin.answered(&change)?.is_none()
        {
            return Err(not_found(&state, "backup key", id));
        }
        let command = OperationCommand::BackupKey(command);
        let (index, _) = self.operations.propose(&change, command).await?;
        Ok(Done { log_index: index.0 })
    }

    async fn backup_key_add(
        &self,
        principal: &Principal,
        request: BackupKeyAddRequest,
    ) -> Result<BackupKeyView, Status> {
        let key = parse_key(&request.backup_key)?;
        let (id, secret) = (key.id(), self.operations.seal_key(&key)?);
        let command = KeyCommand::Add { id, secret };
        self.change_keys(principal, request.change, command).await?;
        let state = self.admin.state();
        // The digest of a request omits the key, so a reused request ID passes for a repetition.
        let stored = views(&state).find(|view| view.id == key.id());
        stored.ok_or_else(|| invalid("the key was not stored; repeat the request with a new ID"))
    }

    async fn backup_key_use(
        &self,
        principal: &Principal,
        request: BackupKeyUseRequest,
    ) -> Result<Done, Status> {
        let id = Some(request.id.trim()).filter(|id| !id.eq_ignore_ascii_case("none"));
        let (member, state) = (self.operations.member()?, self.admin.cluster_state()?);
        let volume = volume_named(&state, &request.volume)?;
        let command = KeyCommand::Use {
            volume: volume.id,
            id: id.map(parse_id).transpose()?,
        };
        if state.is_borrowed(volume.id) {
            return self.change_keys(principal, request.change, command).await;
        }
        let writer = repository::node_reaching(&state, volume, member.me.node);
        if let Some(node) = writer.filter(|node| *node != member.me.node) {
            let mut client = BackupKeysClient::new(self.operations.channel_to(node)?);
            let reply = client.backup_key_use(forwarded(principal, request)).await?;
            return Ok(reply.into_inner());
        }
        let done = self.change_keys(principal, request.change, command).await?;
        if let Err(fault) = key_record::store(&member, volume.id).await {
            let message = format!(
                "cannot record the selection on {}: {fault}; backups to it may fail until you repeat this request",
                volume.name
            );
            return Err(status(Code::Unavailable, "E-STORAGE", message));
        }
        Ok(done)
    }

    async fn backup_key_remove(
        &self,
        principal: &Principal,
        request: BackupKeyRemoveRequest,
    ) -> Result<Done, Status> {
        let id = parse_id(&request.id)?;
        self.change_keys(principal, request.change, KeyCommand::Remove { id })
            .await
    }

    async fn backup_key_list(
        &self,
        _: &Principal,
        _: BackupKeyListRequest,
    ) -> Result<BackupKeyListReply, Status> {
        let state = self.admin.cluster_state()?;
        let mut keys: Vec<BackupKeyView> = views(&state).collect();
        keys.sort_by_key(|key| key.added_at_ms);
        Ok(BackupKeyListReply { keys })
    }
}
