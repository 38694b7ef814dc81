//! Private files on a `dir:` volume.

use std::fs::{DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures::StreamExt;
use nix::fcntl::{OFlag, PosixFadviseAdvice, posix_fadvise};
use nix::sys::stat::Mode;

use super::{DIRECTORY_MODE, FILE_MODE, PrivatePath, Result};
use crate::disk::open_beneath;
use crate::store::backend::{Chunks, PrivateFiles};
use crate::store::dir::{DirVolume, remove};
use crate::store::listing::existing;

/// Write-back is started after this much data. It then overlaps the transfer, and dirty data does not delay the
/// flushes of running VMs.
const WRITE_BACK_BYTES: usize = 8 << 20;

#[async_trait]
impl PrivateFiles for DirVolume {
    async fn list_files(&self, directory: &PrivatePath) -> Result<Vec<(String, u64)>> {
        let directory = directory.clone();
        self.work("list files", move |volume| {
            volume.check_ours()?;
            let failed = volume.failed("list files");
            let entries = match volume.host_path(&directory.to_string()).read_dir() {
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
                entries => entries.map_err(&failed)?,
            };
            let mut files = Vec::new();
            for entry in existing(entries) {
                let (name, metadata) = entry.map_err(&failed)?;
                files.push((name.to_string_lossy().into_owned(), metadata.len()));
            }
            Ok(files)
        })
        .await
    }

    async fn read_file(&self, path: &PrivatePath, offset: u64, length: u32) -> Result<Bytes> {
        let path = path.clone();
        self.work("read a file", move |volume| {
            let read = || -> io::Result<Bytes> {
                let file = volume.open_private(&path, OFlag::O_RDONLY, Mode::empty())?;
                let left = file.metadata()?.len().saturating_sub(offset);
                let mut data = vec![0; left.min(length.into()) as usize];
                file.read_exact_at(&mut data, offset)?;
                Ok(data.into())
            };
            read().map_err(|error| match error.kind() {
                io::ErrorKind::NotFound => path.not_found(&volume.label()),
                _ => volume.failed("read a file")(error),
            })
        })
        .await
    }

    async fn write_file(&self, path: &PrivatePath, mut chunks: Chunks) -> Result<()> {
        const WHAT: &str = "write a file";
        let path = path.clone();
        let created = path.clone();
        let file = self.work(WHAT, move |volume| {
            volume.check_ours()?;
            volume.create_private(&created).map_err(volume.failed(WHAT))
        });
        let file = Arc::new(file.await?);
        let mut dirty_bytes = 0;
        while let Some((offset, data)) = chunks.next().await {
            dirty_bytes += data.len();
            let writes_back = dirty_bytes >= WRITE_BACK_BYTES;
            dirty_bytes %= WRITE_BACK_BYTES;
            let file = file.clone();
            self.work(WHAT, move |volume| {
                let written = file.write_all_at(&data, offset);
                if writes_back {
                    // Only a hint: it starts write-back and evicts the pages that are already clean.
                    let _ = posix_fadvise(&*file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED);
                }
                written.map_err(volume.failed(WHAT))
            })
            .await?;
        }
        self.work(WHAT, move |volume| {
            let synced = file.sync_all().and_then(|()| volume.sync_parents(&path));
            synced.map_err(volume.failed(WHAT))
        })
        .await
    }

    async fn rename_file(&self, from: &PrivatePath, to: &PrivatePath) -> Result<()> {
        let from = from.clone();
        let to = to.clone();
        self.work("rename a file", move |volume| {
            volume.check_ours()?;
            let host_path = |path: &PrivatePath| volume.host_path(&path.to_string());
            std::fs::rename(host_path(&from), host_path(&to))
                .and_then(|()| volume.sync_parents(&to))
                .map_err(volume.failed("rename a file"))
        })
        .await
    }

    async fn remove_file(&self, path: &PrivatePath) -> Result<()> {
        let path = path.clone();
        self.work("remove a file", move |volume| {
            volume.check_ours()?;
            remove(&volume.host_path(&path.to_string())).map_err(volume.failed("remove a file"))
        })
        .await
    }
}

impl DirVolume {
    fn label(&self) -> String {
        format!("dir:{}", self.host_path("").display())
    }

    fn open_private(&self, path: &PrivatePath, flags: OFlag, mode: Mode) -> io::Result<File> {
        open_beneath(&self.host_path(""), &path.to_string(), flags, mode)
    }

    fn create_private(&self, path: &PrivatePath) -> io::Result<File> {
        DirBuilder::new()
            .recursive(true)
            .mode(DIRECTORY_MODE)
            .create(self.host_path(&path.parents().join("/")))?;
        remove(&self.host_path(&path.to_string()))?;
        let flags = OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_EXCL;
        self.open_private(path, flags, Mode::from_bits_truncate(FILE_MODE))
    }

    fn sync_parents(&self, path: &PrivatePath) -> io::Result<()> {
        let parents = path.parents();
        (0..=parents.len()).rev().try_for_each(|depth| {
            File::open(self.host_path(&parents[..depth].join("/")))?.sync_all()
        })
    }
}
