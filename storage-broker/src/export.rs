//! `storage-broker export`: serves a disk read-only to NBD clients, under its fencing token.
//!
//! ```text
//!  check the disk's token ─► open ─► serve clients ─┬─ stop requested ─► exit
//!                                                   └─ token changed ─► exit with an error
//! ```
//! Clients wait while the storage server is unresponsive. Only the cluster knows a disk's snapshots and backups, which a
//! write would corrupt, so writing needs `clusterctl vm export`.

mod listener;

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use cluster_model::VolumeKind;
use cluster_model::ids::Token;
use cluster_model::replicated::state::split_map_path;
use nbd::Export;
use nfs_server::ServerTlsError;
use storage_disk::dialer::Dialer;
use storage_disk::disk::{
    CALL_TIMEOUT, Disk, DiskSpec, DiskState, OpenError, RekeyReason, open_disk,
};
use storage_disk::store::{Store, VolumeError, VolumeRef};
use storage_disk::volume::DiskPath;

use crate::offline::{self, OfflineVolume};
use listener::ExportListener;

/// The default uid for requests from outside the cluster. Access depends on the token, not on the uid.
pub const STRANGER_UID: u32 = 65_533;

/// The token must be polled, because an idle export sends no requests and a directory rejects none.
const TOKEN_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The command-line options of `storage-broker export`.
#[derive(Clone, Debug, clap::Args)]
#[group(skip)]
pub struct ExportArgs {
    /// Address of the volume, as given to `clusterctl volume add`: `nfs://HOST/EXPORT`, `lun:DEVICE` or `dir:PATH`
    #[arg(long, value_name = "URL")]
    pub volume: String,
    /// Path of the disk file on the volume
    #[arg(long, value_name = "PATH")]
    pub disk: DiskPath,
    /// Current fencing token of the disk, as shown by `clusterctl volume files` or `storage-broker check-lun`
    #[arg(long, value_name = "TOKEN", value_parser = parse_token)]
    pub token: Token,
    /// User ID for requests to the storage server; must not be the owner of the volume's files
    #[arg(long, value_name = "UID", default_value_t = STRANGER_UID)]
    pub uid: u32,
    /// Certificate authority that signs the storage server's certificate (PEM)
    #[arg(long, value_name = "FILE")]
    pub tls_ca: Option<PathBuf>,
    /// Ignored: an export is always read-only
    #[arg(long, hide = true)]
    pub read_only: bool,
    /// Listen on this Unix socket; only its owner can connect
    #[arg(long, value_name = "PATH", required_unless_present = "listen")]
    pub socket: Option<PathBuf>,
    /// Listen on this address with TLS; clients must present a certificate
    #[arg(long, value_name = "ADDRESS:PORT", conflicts_with = "socket", requires_all = ["tls_cert", "tls_key", "tls_client_ca"])]
    pub listen: Option<SocketAddr>,
    /// Certificate to present to clients (PEM: the server certificate, then its chain)
    #[arg(long, value_name = "FILE", requires = "listen")]
    pub tls_cert: Option<PathBuf>,
    /// Private key of the certificate (PEM)
    #[arg(long, value_name = "FILE", requires = "listen")]
    pub tls_key: Option<PathBuf>,
    /// Certificate authority that signs the certificates of authorized clients (PEM)
    #[arg(long, value_name = "FILE", requires = "listen")]
    pub tls_client_ca: Option<PathBuf>,
}

#[derive(Debug, thiserror::Error)]
#[error("expected a fencing token such as t12")]
struct InvalidToken;

/// Parses a token such as `t12` or `12`.
fn parse_token(text: &str) -> Result<Token, InvalidToken> {
    match text.strip_prefix('t').unwrap_or(text).parse() {
        Ok(number) if (1..Token::LIMIT).contains(&number) => Ok(Token(number)),
        _ => Err(InvalidToken),
    }
}

/// A failure to start or continue an export.
#[derive(Debug, thiserror::Error)]
pub enum ExportError {
    #[error(transparent)]
    Volume(#[from] VolumeError),
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error(
        "user {uid} owns the volume's files, so the storage server would not fence it: choose another --uid"
    )]
    OwnersUid { uid: u32 },
    #[error(
        "disk `{path}` has fencing token {present}, not {given}: its VM has been started since; `clusterctl volume files VOLUME` shows the tokens"
    )]
    OtherToken {
        path: DiskPath,
        present: Token,
        given: Token,
    },
    /// The server rejects the token.
    #[error(
        "disk `{path}` no longer accepts fencing token {token}: {reason}; find its owner with `clusterctl volume files \
         VOLUME`, and export it again with its current token"
    )]
    Refused {
        path: DiskPath,
        token: Token,
        reason: RekeyReason,
    },
    /// The file system lost data (`dir:` only).
    #[error("disk `{path}` has failed: {reason}")]
    Failed { path: DiskPath, reason: String },
    #[error(transparent)]
    Authority(io::Error),
    #[error(transparent)]
    Tls(#[from] ServerTlsError),
    #[error("cannot listen on {at}: {source}")]
    Listen { at: String, source: io::Error },
}

/// Exports a disk until `stop` resolves. Calls `ready` with the NBD address once clients can connect.
pub async fn export(
    args: ExportArgs,
    ready: impl FnOnce(&str),
    stop: impl Future<Output = ()>,
) -> Result<(), ExportError> {
    let authority = match &args.tls_ca {
        Some(path) => proto::ca_file::read_as_pem(path).map_err(ExportError::Authority)?,
        None => String::new(),
    };
    let url = user_text::volume::url(&args.volume);
    let volume = VolumeRef::parse(&url, &authority, "unknown", STRANGER_UID)?;
    let offline = OfflineVolume::open(volume).await?;
    let volume = offline.volume.clone();
    let owner = TokenCheck::new(&offline, &args)?;
    owner.check_token().await?;
    owner.check_complete().await?;
    let spec = DiskSpec {
        relay: volume.relay,
        arrives: false,
        size_bytes_max: u64::MAX,
        volume: volume.url,
        tls: volume.tls,
        path: args.disk.clone(),
        uid: args.uid,
        token: args.token,
        call_timeout: CALL_TIMEOUT,
    };
    let disk = open_disk(&spec, &Dialer::default()).await?;
    let listener = ExportListener::open(&args).await?;
    ready(listener.address());
    let exports = [Export {
        name: args.disk.to_string(),
        disk: disk.clone(),
        read_only: true,
    }];
    tokio::select! {
        () = listener.serve(exports.into()) => Ok(()),
        () = stop => Ok(()),
        error = refused(&*disk, &args) => Err(error),
        error = owner.changed() => Err(error),
    }
}

/// Waits until the disk needs a new token or has failed.
async fn refused(disk: &dyn Disk, args: &ExportArgs) -> ExportError {
    let path = args.disk.clone();
    let mut status = disk.watch();
    loop {
        match &status.borrow_and_update().state {
            DiskState::NeedsRekey { reason, .. } => {
                return ExportError::Refused {
                    path,
                    token: args.token,
                    reason: reason.clone(),
                };
            }
            DiskState::Failed { reason } => {
                let reason = reason.clone();
                return ExportError::Failed { path, reason };
            }
            DiskState::Ready | DiskState::Reconnecting { .. } | DiskState::Stalled { .. } => {}
        }
        if status.changed().await.is_err() {
            let reason = "it was closed".into();
            return ExportError::Failed { path, reason };
        }
    }
}

/// Compares the export's token with the one on the volume.
struct TokenCheck {
    store: Store,
    /// `None` if no cluster has adopted the volume, in which case nothing is checked.
    volume: Option<VolumeRef>,
    path: DiskPath,
    token: Token,
}

impl TokenCheck {
    fn new(offline: &OfflineVolume, args: &ExportArgs) -> Result<TokenCheck, ExportError> {
        if offline.volume.url.kind() == VolumeKind::Nfs && offline.volume.broker_uid == args.uid {
            return Err(ExportError::OwnersUid { uid: args.uid });
        }
        Ok(TokenCheck {
            store: Store::new(Dialer::default()),
            volume: offline.has_cluster.then(|| offline.volume.clone()),
            path: args.disk.clone(),
            token: args.token,
        })
    }

    /// Fails if the disk has another token.
    async fn check_token(&self) -> Result<(), ExportError> {
        let Some(volume) = &self.volume else {
            return Ok(());
        };
        let found = self.store.stat(volume, &self.path).await?;
        match found.and_then(|(_, stat)| Token::from_gid(stat.gid)) {
            Some(present) if present != self.token => Err(ExportError::OtherToken {
                path: self.path.clone(),
                present,
                given: self.token,
            }),
            _ => Ok(()),
        }
    }

    /// Fails if the disk has a block map, because its file then lacks the blocks that are in an image.
    async fn check_complete(&self) -> Result<(), ExportError> {
        let Some(volume) = &self.volume else {
            return Ok(());
        };
        let is_its_map =
            |file: &str| split_map_path(file).is_some_and(|(disk, _)| disk == self.path.as_str());
        let mut files = self.store.list(volume).await?.into_iter();
        match files.find(|(file, _)| is_its_map(file)) {
            Some((map, _)) => {
                let why = format!(
                    "{} is incomplete without its image (see `{map}`); use `clusterctl vm export`, after `clusterctl cluster recover --scan` if the cluster is lost",
                    self.path
                );
                Err(offline::failed(&volume.url, "export a disk", &why).into())
            }
            None => Ok(()),
        }
    }

    /// Waits until the disk has another token. Errors from an unreachable volume are ignored.
    async fn changed(&self) -> ExportError {
        loop {
            tokio::time::sleep(TOKEN_CHECK_INTERVAL).await;
            if let Err(error @ ExportError::OtherToken { .. }) = self.check_token().await {
                return error;
            }
        }
    }
}
