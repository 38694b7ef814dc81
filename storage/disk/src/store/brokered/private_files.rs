//! Private files and cluster backups on a brokered volume. A directory is a prefix of names.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use async_trait::async_trait;
use bytes::Bytes;
use cluster_model::ids::Token;
use futures::{Stream, StreamExt};

use super::{BrokeredVolume, Result, blocks};
use crate::lun::wire::{DATA_BYTES_MAX, Failure, FileInfo, Request};
use crate::store::backend::{Chunks, PrivateFiles, StateBackups};
use crate::store::backups::DIRECTORY;
use crate::store::files::PrivatePath;
use crate::store::image::Image;
use crate::store::{DISK_BYTES_MAX, StoredBackup, VolumeError};

impl BrokeredVolume {
    /// Lists the files and subdirectories of a directory.
    async fn entries(&self, directory: &str) -> Result<BTreeMap<String, u64>> {
        let prefix = format!("{directory}/");
        let request = Request::List {
            prefix: prefix.clone(),
        };
        let files = self.ask_files("list files", request).await?;
        let entries = files.iter().filter_map(|file| {
            let name = file.name.strip_prefix(&prefix)?;
            Some(match name.split_once('/') {
                Some((subdirectory, _)) => (subdirectory.to_owned(), 0),
                None => (name.to_owned(), file.size_bytes),
            })
        });
        Ok(entries.collect())
    }

    /// Writes a file that replaces any other of that name once it is complete.
    async fn replace(
        &self,
        name: String,
        size_bytes_min: u64,
        chunks: impl Stream<Item = Result<(u64, Bytes)>>,
    ) -> Result<()> {
        const WHAT: &str = "write a file";
        let create = Request::Create {
            size_bytes: DISK_BYTES_MAX,
            token: Token::NONE,
            is_scattered: false,
        };
        let (target, end) = self.draft(WHAT, create, chunks).await?;
        let publish = Request::Publish {
            target,
            name,
            size_bytes: end.max(size_bytes_min),
            replace: true,
        };
        self.ask(WHAT, "", publish).await.map(drop)
    }

    async fn read(
        &self,
        file: &FileInfo,
        offset: u64,
        length: u32,
    ) -> std::result::Result<Bytes, Failure> {
        // A share or pool reads by name, so the file may be a longer one by now. It ends the read by itself.
        let end = if self.reference.url.kind().has_lun_server() {
            file.size_bytes
        } else {
            u64::MAX
        };
        let length = end.saturating_sub(offset).min(length.into()) as u32;
        let request = Request::Read {
            target: file.target,
            offset: offset.min(end),
            length,
            is_guest: false,
        };
        Ok(self.call(request, Bytes::new()).await?.1)
    }

    async fn remove(&self, name: &str) -> Result<()> {
        if let Some(found) = self.lookup(name).await? {
            self.remove_found("remove a file", &found).await?;
        }
        Ok(())
    }

    async fn private_file(&self, path: &PrivatePath) -> Result<FileInfo> {
        let found = self.lookup(&path.to_string()).await?;
        found.ok_or_else(|| path.not_found(&self.reference.url.to_string()))
    }
}

#[async_trait]
impl PrivateFiles for BrokeredVolume {
    async fn list_files(&self, directory: &PrivatePath) -> Result<Vec<(String, u64)>> {
        Ok(self
            .entries(&directory.to_string())
            .await?
            .into_iter()
            .collect())
    }

    async fn read_file(&self, path: &PrivatePath, offset: u64, length: u32) -> Result<Bytes> {
        let file = self.private_file(path).await?;
        let read = self.read(&file, offset, length).await;
        read.map_err(|failure| self.failed("read a file", failure))
    }

    async fn write_file(&self, path: &PrivatePath, chunks: Chunks) -> Result<()> {
        let parts = chunks.flat_map(|(offset, data)| {
            let starts = (0..data.len().max(1)).step_by(DATA_BYTES_MAX);
            futures::stream::iter(starts.map(move |start| {
                let part = data.slice(start..data.len().min(start + DATA_BYTES_MAX));
                Ok((offset.saturating_add(start as u64), part))
            }))
        });
        self.replace(path.to_string(), 0, parts.boxed()).await
    }

    async fn rename_file(&self, from: &PrivatePath, to: &PrivatePath) -> Result<()> {
        let file = self.private_file(from).await?;
        let publish = Request::Publish {
            target: file.target,
            name: to.to_string(),
            size_bytes: file.size_bytes,
            replace: true,
        };
        self.ask("rename a file", "", publish).await.map(drop)
    }

    async fn remove_file(&self, path: &PrivatePath) -> Result<()> {
        self.remove(&path.to_string()).await
    }
}

#[async_trait]
impl StateBackups for BrokeredVolume {
    async fn backups(&self) -> Result<Vec<StoredBackup>> {
        let entries = self.entries(DIRECTORY).await?.into_iter();
        Ok(entries
            .map(|(name, size_bytes)| StoredBackup { name, size_bytes })
            .collect())
    }

    async fn add_backup(&self, name: &str, from: &Path) -> Result<()> {
        let image = Image::open_verbatim(from, DISK_BYTES_MAX).await?;
        let name = format!("{DIRECTORY}/{name}");
        self.replace(name, image.size_bytes, blocks(Some(&image)))
            .await
    }

    async fn remove_backup(&self, name: &str) -> Result<()> {
        self.remove(&format!("{DIRECTORY}/{name}")).await
    }

    async fn read_backup(&self, name: &str, to: File) -> Result<()> {
        let what = format!("read the backup `{name}`");
        let found = self.lookup(&format!("{DIRECTORY}/{name}")).await?;
        let file = found.ok_or_else(|| self.failed(&what, Failure::NotFound))?;
        let failed = |error| VolumeError::from_io("this host", "write the backup's copy", error);
        for offset in (0..file.size_bytes).step_by(DATA_BYTES_MAX) {
            let data = self.read(&file, offset, DATA_BYTES_MAX as u32).await;
            let data = data.map_err(|failure| self.failed(&what, failure))?;
            to.write_all_at(&data, offset).map_err(failed)?;
        }
        to.sync_all().map_err(failed)
    }
}
