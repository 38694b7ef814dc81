//! Connects a session to the share.

use std::sync::Arc;

use async_trait::async_trait;
use session_store::{Result, StoreError};
use smb2::msg::close::CloseRequest;
use smb2::msg::dfs::{ReqGetDfsReferral, RespGetDfsReferral};
use smb2::msg::ioctl::{FSCTL_DFS_GET_REFERRALS, IoctlResponse};
use smb2::msg::tree_connect::{
    ShareType, TreeConnectRequest, TreeConnectRequestFlags, TreeConnectResponse,
};
use smb2::pack::{Pack, ReadCursor, Unpack, WriteCursor};
use smb2::types::flags::{Capabilities, FileAccessMask, ShareCapabilities, ShareFlags};
use smb2::types::status::NtStatus;
use smb2::types::{Command, FileId, TreeId};
use smb2::{Frame, NegotiatedParams};
use tokio::sync::Semaphore;

use crate::compound::Channel;
use crate::layout::SharePath;
use crate::link::{Link, decode, detached};
use crate::request::{self, CREDIT_BYTES, Request};
use crate::sign_in::SignedIn;
use crate::{SmbConfig, status};

/// The largest read or write. The library copies each message several times, which is cheap within the CPU's cache.
const CHUNK_BYTES_MAX: u32 = 512 << 10;
/// The reads and writes in flight, in credits of 64 KiB. It bounds the copies in memory, and the wait of other requests.
const TRANSFER_CREDITS_MAX: u16 = 256;

/// A session that is connected to the share.
pub(crate) struct Tree {
    pub(crate) link: Arc<Link>,
    pub(crate) params: NegotiatedParams,
    /// The volume's directory.
    pub(crate) root: SharePath,
    pub(crate) is_writable: bool,
    id: Option<TreeId>,
    /// The size of one read or write.
    pub(crate) chunk_bytes: u32,
    /// The credits that reads and writes may use.
    pub(crate) transfers: Arc<Semaphore>,
}

impl Tree {
    pub(crate) async fn connect(
        session: SignedIn,
        config: &SmbConfig,
        root: SharePath,
    ) -> Result<Arc<Tree>> {
        let link = &session.link;
        let name = format!(r"\\{}\{}", config.host, config.share);
        let reply = connect_to(link, name.clone()).await?;
        let status = reply.header.status;
        if let NtStatus::BAD_NETWORK_NAME | NtStatus::PATH_NOT_COVERED = status {
            refuse_referral(link, config, &root).await?;
        }
        if status != NtStatus::SUCCESS {
            return Err(refusal(status, &name));
        }
        let share: TreeConnectResponse = decode(&reply)?;
        if share.share_type != ShareType::Disk {
            return Err(StoreError::Invalid(format!("{name} is not a file share")));
        }
        if share.share_flags.contains(ShareFlags::ENCRYPT_DATA) {
            session.encrypt()?;
        }
        if share.capabilities.contains(ShareCapabilities::DFS) {
            refuse_referral(link, config, &root).await?;
        }
        if (share.share_flags).contains(ShareFlags::RESTRICT_EXCLUSIVE_OPENS) {
            return Err(StoreError::Invalid(format!(
                "{name} restricts exclusive opens, which Baton's locks need; turn that option of the share off"
            )));
        }
        // The rest is for other requests, because the library logs every wait for credits.
        let credits = (link.connection.credits() / 2).clamp(1, TRANSFER_CREDITS_MAX);
        Ok(Arc::new(Tree {
            chunk_bytes: chunk_bytes(&session.params, credits),
            link: session.link,
            params: session.params,
            root,
            is_writable: share.maximal_access & FileAccessMask::FILE_WRITE_DATA != 0,
            id: reply.header.tree_id,
            transfers: Arc::new(Semaphore::new(credits.into())),
        }))
    }

    pub(crate) fn session_id(&self) -> u64 {
        self.link.connection.session_id().0
    }

    /// Returns the path of a file in the volume.
    pub(crate) fn path(&self, name: &str) -> Result<SharePath> {
        if name.is_empty() {
            return Err(StoreError::Invalid("a file's name cannot be empty".into()));
        }
        self.root.join(name)
    }

    /// Sends a compound request, and returns its replies whatever their status. The future may be dropped.
    pub(crate) async fn send(self: &Arc<Tree>, requests: Vec<Request>) -> Result<Vec<Frame>> {
        let tree = self.clone();
        detached(async move { tree.send_attached(&requests).await }).await
    }

    /// The same, but the future must be polled to its end.
    pub(crate) async fn send_attached(&self, requests: &[Request]) -> Result<Vec<Frame>> {
        self.link.send(self.id, requests).await
    }

    /// Fails unless a request on the file at `path` has succeeded.
    pub(crate) fn check(&self, reply: &Frame, path: &SharePath) -> Result<()> {
        match reply.header.status {
            NtStatus::SUCCESS => Ok(()),
            status => Err(status::file_error(
                reply.header.command,
                status,
                path.as_str(),
                self.is_writable,
            )),
        }
    }
}

#[async_trait]
impl Channel for Tree {
    async fn exchange(&self, requests: &[Request]) -> Result<Vec<Frame>> {
        self.send_attached(requests).await
    }

    async fn ensure_closed(&self, file_id: FileId) {
        let (connection, body) = (&self.link.connection, CloseRequest { flags: 0, file_id });
        let closing = connection.execute(Command::Close, &body, self.id);
        if let Err(error) = self.link.watched(closing).await {
            self.link.end(error);
        }
    }
}

fn chunk_bytes(params: &NegotiatedParams, credits: u16) -> u32 {
    if !params.capabilities.contains(Capabilities::LARGE_MTU) {
        return CREDIT_BYTES;
    }
    CHUNK_BYTES_MAX
        .min(params.max_read_size.min(params.max_write_size))
        .min(u32::from(credits) * CREDIT_BYTES)
}

pub(crate) async fn connect_to(link: &Link, path: String) -> Result<Frame> {
    let flags = TreeConnectRequestFlags(0);
    let request = Request::new(Command::TreeConnect, TreeConnectRequest { flags, path });
    link.send_one(None, request).await
}

fn refusal(status: NtStatus, share: &str) -> StoreError {
    StoreError::Unavailable(match status {
        // A clustered server also says this while it moves a share.
        NtStatus::BAD_NETWORK_NAME => format!(
            "the share {share} does not exist; check its name, and that its directory exists on the server"
        ),
        NtStatus::ACCESS_DENIED => format!(
            "the account has no permission for the share {share}; allow it to read and write the share, and check \
             that the share is not guest-only"
        ),
        _ => format!("the server refused the share {share} with {status}; check its log"),
    })
}

/// Fails if DFS places the volume on another share. Its target could change, and hosts would then lock different files.
async fn refuse_referral(link: &Link, config: &SmbConfig, root: &SharePath) -> Result<()> {
    let share = format!(r"\{}\{}", config.host, config.share);
    let path = format!(r"{share}\{}", root.to_wire());
    let path = path.trim_end_matches('\\');
    let Some(referral) = referral(link, &config.host, path).await? else {
        return Ok(());
    };
    let targets = referral.entries.iter().filter_map(|it| it.target_address());
    let targets: Vec<_> = targets.map(|it| it.trim_end_matches('\\')).collect();
    // The root of a namespace refers to itself.
    if targets.is_empty() || targets.iter().any(|it| it.eq_ignore_ascii_case(&share)) {
        return Ok(());
    }
    Err(StoreError::Invalid(format!(
        r"\{path} is a DFS referral to \{}, which Baton does not follow; use that share instead",
        targets[0]
    )))
}

async fn referral(link: &Link, host: &str, path: &str) -> Result<Option<RespGetDfsReferral>> {
    let pipes = connect_to(link, format!(r"\\{host}\IPC$")).await?;
    if pipes.header.status != NtStatus::SUCCESS {
        return Ok(None);
    }
    let question = ReqGetDfsReferral {
        max_referral_level: 3,
        request_file_name: path.into(),
    };
    let mut input = WriteCursor::new();
    question.pack(&mut input);
    let (code, input) = (FSCTL_DFS_GET_REFERRALS, input.into_inner());
    let request = request::control(FileId::SENTINEL, code, input, request::OUTPUT_BYTES_MAX);
    let reply = link.send_one(pipes.header.tree_id, request).await?;
    if reply.header.status != NtStatus::SUCCESS {
        return Ok(None);
    }
    let output = decode::<IoctlResponse>(&reply)?.output_data;
    Ok(RespGetDfsReferral::unpack(&mut ReadCursor::new(&output)).ok())
}
