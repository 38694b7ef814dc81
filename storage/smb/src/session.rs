//! The operations of one sign-in.

use std::collections::HashSet;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt, stream};
use session_store::{Draft, File, FileInfo, NewFile, Result, Session, Space, StoreError};
use smb2::crypto::encryption::Cipher;
use smb2::msg::logoff::LogoffRequest;
use smb2::msg::query_info::QueryInfoResponse;
use smb2::msg::write::WriteResponse;
use smb2::types::Command;

use crate::account::{Account, Method};
use crate::compound::Step;
use crate::contents::{number_at, read_data};
use crate::disk::Disk;
use crate::draft::SmbDraft;
use crate::handle::{Attributes, Handle, visit};
use crate::layout::{self, SharePath};
use crate::link::{decode, detached};
use crate::private_file::PrivateFile;
use crate::request::{self, Mode, Request};
use crate::sign_in::sign_in;
use crate::status::{found, malformed};
use crate::tree::Tree;
use crate::{SmbConfig, anonymous, directory, limitations, lock, token};

/// The deepest directory that is searched for disks. Samba shows a loop of symbolic links as endless directories.
const DEPTH_MAX: usize = 16;
/// The disks whose attributes a listing reads at once, to hide the network's latency.
const CONCURRENT_STATS: usize = 16;

pub(crate) struct SmbSession {
    pub(crate) tree: Arc<Tree>,
    pub(crate) config: Arc<SmbConfig>,
    pub(crate) account: Arc<Account>,
}

impl SmbSession {
    async fn attributes(&self, path: &SharePath) -> Result<Attributes> {
        Ok(visit(&self.tree, path, Mode::Stat, None).await?.0)
    }

    fn private_path(&self, name: &str) -> Result<SharePath> {
        if !layout::is_private(name) {
            let text = format!("`{name}` is not a private file");
            return Err(StoreError::Invalid(text));
        }
        self.tree.path(name)
    }

    /// Returns the names of the files that have a sidecar.
    async fn disk_names(&self) -> Result<Vec<String>> {
        let mut disks = Vec::new();
        let mut pending = vec![(SharePath::default(), 0)];
        while let Some((relative, depth)) = pending.pop() {
            let path = self.tree.root.join(relative.as_str())?;
            let entries = match directory::list(&self.tree, &path, "*").await {
                // A file system's root has directories that only its administrator may read, such as `lost+found`.
                Err(StoreError::Unavailable(cause) | StoreError::ReadOnly(cause)) if depth > 0 => {
                    tracing::debug!(cause, "skipping a directory in the search for disks");
                    continue;
                }
                other => other?,
            };
            let names: HashSet<_> = entries.iter().map(|it| it.name.as_str()).collect();
            for entry in entries.iter().filter(|it| !layout::is_private(&it.name)) {
                let child = relative.child(&entry.name);
                if entry.is_directory {
                    pending.extend((depth < DEPTH_MAX).then_some((child, depth + 1)));
                } else if names.contains(layout::sidecar_name(&entry.name).as_str()) {
                    disks.push(child.as_str().to_owned());
                }
            }
        }
        disks.sort();
        Ok(disks)
    }
}

#[async_trait]
impl Session for SmbSession {
    fn is_open(&self) -> bool {
        self.tree.link.is_open()
    }

    fn is_writable(&self) -> bool {
        self.tree.is_writable
    }

    fn is_encrypted(&self) -> bool {
        self.tree.link.connection.should_encrypt()
    }

    async fn is_public(&self, name: &str) -> Result<bool> {
        let (config, path) = (self.config.clone(), self.tree.path(name)?);
        detached(async move { anonymous::can_read(&config, &path).await }).await
    }

    fn keep_waiting(&self) {
        self.tree.link.keep_waiting();
    }

    async fn describe(&self) -> Result<Vec<String>> {
        let (link, params) = (&self.tree.link, &self.tree.params);
        let protection = match params.cipher.filter(|_| link.connection.should_encrypt()) {
            Some(Cipher::Aes128Ccm) => "encrypted with AES-128-CCM",
            Some(Cipher::Aes128Gcm) => "encrypted with AES-128-GCM",
            Some(Cipher::Aes256Ccm) => "encrypted with AES-256-CCM",
            Some(Cipher::Aes256Gcm) => "encrypted with AES-256-GCM",
            None if params.gmac_negotiated => "signed with AES-GMAC, without encryption",
            None => "signed with AES-CMAC, without encryption",
        };
        let method = match self.account.method {
            Method::Ntlm(_) => "NTLMv2",
            Method::Kerberos(_) => "Kerberos",
        };
        let mut lines = vec![
            format!("{} on {}, {protection}", params.dialect, link.server),
            format!("Signed in as `{}` with {method}", self.account.name),
        ];
        match limitations::warnings(&self.tree).await {
            Ok(warnings) => lines.extend(warnings),
            Err(StoreError::ReadOnly(text) | StoreError::Full(text)) => {
                lines.push(format!("WARNING: {text}"));
            }
            Err(error) => return Err(error),
        }
        Ok(lines)
    }

    async fn space(&self) -> Result<Space> {
        let mut path = self.tree.root.clone();
        let reply = loop {
            let request = Some(Step::new(request::query_space));
            match visit(&self.tree, &path, Mode::List, request).await {
                // The volume's directory is created with its first file.
                Err(StoreError::NotFound) if path != path.parent() => path = path.parent(),
                other => break other?.1,
            }
        };
        self.tree.check(&reply, &path)?;
        // MS-FSCC 2.5.4: all units, those free for this account, all free ones, and two factors of a unit's size.
        let output = decode::<QueryInfoResponse>(&reply)?.output_buffer;
        let factors = number_at(&output, 24)?;
        let unit_bytes = (factors >> 32) * u64::from(factors as u32);
        Ok(Space {
            size_bytes: number_at(&output, 0)?.saturating_mul(unit_bytes),
            free_bytes: number_at(&output, 8)?.saturating_mul(unit_bytes),
        })
    }

    async fn stat(&self, name: &str) -> Result<Option<FileInfo>> {
        let path = self.tree.path(name)?;
        let Some(attributes) = found(look_up(name, || self.attributes(&path)).await)? else {
            return Ok(None);
        };
        let mut info = FileInfo {
            identity: attributes.identity,
            size_bytes: attributes.size_bytes,
            token: 0,
        };
        if layout::is_private(name) {
            return Ok(Some(info));
        }
        info.token = token::read(&self.tree, &path).await?.unwrap_or(0);
        // If the disk was removed meanwhile, the token is not its own, and for a moment no disk had the name.
        let after = found(self.attributes(&path).await)?;
        Ok(after
            .filter(|it| it.identity == info.identity)
            .map(|_| info))
    }

    async fn token(&self, name: &str) -> Result<Option<u32>> {
        token::read(&self.tree, &self.tree.path(name)?).await
    }

    /// A handle that stayed open would keep writing to a deleted file, or keep others from creating it again.
    async fn write_shared(&self, name: &str, offset: u64, data: Bytes) -> Result<()> {
        let (path, length) = (self.private_path(name)?, data.len());
        let write = || {
            let data = data.clone();
            let request = Step::new(move |file| request::write(file, offset, data.clone()));
            visit(&self.tree, &path, Mode::Shared, Some(request))
        };
        let (_, reply) = directory::with_parents(&self.tree, &path, write).await?;
        self.tree.check(&reply, &path)?;
        if decode::<WriteResponse>(&reply)?.count as usize == length {
            Ok(())
        } else {
            Err(malformed("a small write is incomplete"))
        }
    }

    async fn read_shared(&self, name: &str, offset: u64, length: u32) -> Result<Bytes> {
        let path = self.private_path(name)?;
        let request = Step::read(offset, length);
        match found(visit(&self.tree, &path, Mode::Read, Some(request)).await)? {
            Some((_, reply)) => read_data(&self.tree, &path, reply),
            None => Ok(Bytes::new()),
        }
    }

    async fn list_disks(&self) -> Result<Vec<(String, FileInfo)>> {
        let mut stats = stream::iter(self.disk_names().await?)
            .map(|name| async move { (self.stat(&name).await, name) })
            .buffered(CONCURRENT_STATS);
        let mut disks = Vec::new();
        while let Some((info, name)) = stats.next().await {
            disks.extend(info?.map(|info| (name, info)));
        }
        Ok(disks)
    }

    async fn list_private(&self, directory: &str) -> Result<Vec<(String, u64)>> {
        let path = self.tree.root.join(directory)?;
        let entries = directory::list(&self.tree, &path, "*").await?.into_iter();
        let mut files: Vec<_> = entries.map(|it| (it.name, it.size_bytes)).collect();
        files.retain(|(name, _)| ![layout::DRAFTS, layout::HOLDERS].contains(&name.as_str()));
        files.sort();
        Ok(files)
    }

    async fn used_bytes(&self, name: &str) -> Result<u64> {
        Ok(self.attributes(&self.tree.path(name)?).await?.used_bytes)
    }

    async fn open(&self, name: &str, _may_lock: bool) -> Result<Box<dyn File>> {
        // Nothing can be prepared for a lock: a marker would expose this session to evictions.
        let path = self.tree.path(name)?;
        Ok(if layout::is_private(name) {
            Box::new(look_up(name, || PrivateFile::open(&self.tree, &path)).await?)
        } else {
            Box::new(Disk::open(&self.tree, &path).await?)
        })
    }

    async fn create(&self, file: NewFile) -> Result<Box<dyn Draft>> {
        Ok(Box::new(SmbDraft::create(&self.tree, file).await?))
    }

    async fn evict(&self, name: &str) -> Result<()> {
        for (session_id, marker) in lock::holders(&self.tree, &self.tree.path(name)?).await? {
            let (config, account) = (self.config.clone(), self.account.clone());
            detached(async move {
                let successor = sign_in(&config, &account, Some(session_id)).await?;
                let logoff = Request::new(Command::Logoff, LogoffRequest);
                // After a failure, closing the connection ends this session too.
                let _ = successor.link.send_one(None, logoff).await;
                Ok(())
            })
            .await?;
            if !directory::sweep(&self.tree, &marker).await? {
                tracing::warn!(disk = name, "the SMB server has ignored an eviction");
            }
        }
        Ok(())
    }

    async fn rename_private(&self, from: &str, to: &str) -> Result<()> {
        let (from, to) = (self.private_path(from)?, self.private_path(to)?);
        let file = Handle::open(&self.tree, &from, Mode::Move).await?;
        directory::rename(&file, &to, true).await?;
        file.close().await?;
        directory::flush(&self.tree, &to.parent()).await
    }

    async fn remove_private(&self, name: &str) -> Result<()> {
        let path = self.private_path(name)?;
        let Some(file) = found(Handle::open(&self.tree, &path, Mode::Move).await)? else {
            return Ok(());
        };
        found(directory::unlink(&file).await)?;
        file.close().await
    }
}

/// Confirms that a private file is missing. Samba also reports that if the file is replaced while it opens it.
async fn look_up<T, F>(name: &str, open: impl Fn() -> F) -> Result<T>
where
    F: Future<Output = Result<T>>,
{
    const CONFIRMATIONS: usize = 2;
    if layout::is_private(name) {
        for _ in 0..CONFIRMATIONS {
            if let Some(file) = found(open().await)? {
                return Ok(file);
            }
        }
    }
    open().await
}
