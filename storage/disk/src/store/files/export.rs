//! Private files on an NFS export.

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use futures::future::try_join_all;
use futures::stream::FuturesUnordered;
use futures::{StreamExt, TryStreamExt};

use super::{DIRECTORY_MODE, FILE_MODE, PrivatePath, Result};
use crate::nfs::client::SetAttributes;
use crate::nfs::{FileHandle, NfsClient, NfsError, Stable, Status};
use crate::store::VolumeError;
use crate::store::backend::{Chunks, PrivateFiles};
use crate::store::nfs::NfsVolume;

/// Chunks that are written concurrently.
const IN_FLIGHT: usize = 8;

/// Bounds the dirty data on the server, and so the time that a COMMIT takes, including those of running VMs.
const UNCOMMITTED_BYTES_MAX: usize = 32 << 20;

type NfsResult<T> = std::result::Result<T, NfsError>;

#[async_trait]
impl PrivateFiles for NfsVolume {
    async fn list_files(&self, directory: &PrivatePath) -> Result<Vec<(String, u64)>> {
        let files = self.list_versions(directory).await?.into_iter();
        Ok(files
            .map(|(name, size_bytes, _)| (name, size_bytes))
            .collect())
    }

    async fn list_versions(&self, directory: &PrivatePath) -> Result<Vec<(String, u64, String)>> {
        let client = self.client().await?;
        let found = self.find_private(&client, &directory.parts).await;
        let Some(directory) = found.map_err(|error| self.failed("list files", error))? else {
            return Ok(Vec::new());
        };
        let files = self.list_raw(&client, &directory, "").await?.into_iter();
        let files = files.map(|(name, it)| {
            // A replacement within one tick of the server's clock still has another file ID.
            let version = format!(
                "{}-{}-{}.{}",
                it.fileid, it.size, it.ctime.seconds, it.ctime.nseconds
            );
            (name, it.size, version)
        });
        Ok(files.collect())
    }

    async fn read_file(&self, path: &PrivatePath, offset: u64, length: u32) -> Result<Bytes> {
        let client = self.client().await?;
        let failed = |error| self.failed(&format!("read `{path}`"), error);
        let file = self.find_private(&client, &path.parts).await;
        let file = file.map_err(failed)?;
        let file = file.ok_or_else(|| path.not_found(&self.name))?;
        let limits = client.fsinfo(self.broker()).await.map_err(failed)?;
        let step = limits.read_bytes_max;
        let parts = (0..length).step_by(step as usize).map(|at| {
            self.read_part(
                &client,
                &file,
                offset + u64::from(at),
                step.min(length - at),
            )
        });
        let parts = try_join_all(parts).await.map_err(failed)?;
        let mut data = BytesMut::with_capacity(length as usize);
        for part in parts.iter().flatten() {
            data.extend_from_slice(part);
        }
        Ok(data.freeze())
    }

    async fn write_file(&self, path: &PrivatePath, mut chunks: Chunks) -> Result<()> {
        let what = format!("write `{path}`");
        let failed = |error| self.failed(&what, error);
        let (client, broker) = (self.copy_client().await?, self.broker());
        let directory = self.create_parents(&client, path).await.map_err(failed)?;
        self.remove(&client, &directory, path.name(), &what).await?;
        let attributes = SetAttributes {
            mode: Some(FILE_MODE),
            ..SetAttributes::default()
        };
        let file = client.create(broker, &directory, path.name(), attributes);
        let file = file.await.map_err(failed)?;
        let step = client.fsinfo(broker).await.map_err(failed)?.write_bytes_max;
        let mut ended = false;
        while !ended {
            let mut in_flight = FuturesUnordered::new();
            let (mut verifiers, mut uncommitted_bytes) = (Vec::new(), 0);
            while !in_flight.is_empty() || !ended && uncommitted_bytes < UNCOMMITTED_BYTES_MAX {
                let takes = !ended
                    && uncommitted_bytes < UNCOMMITTED_BYTES_MAX
                    && in_flight.len() < IN_FLIGHT;
                tokio::select! {
                    chunk = chunks.next(), if takes => match chunk {
                        Some((offset, data)) => {
                            uncommitted_bytes += data.len();
                            in_flight.push(self.write_part(&client, &file, offset, data, step));
                        }
                        None => ended = true,
                    },
                    written = in_flight.try_next(), if !in_flight.is_empty() => {
                        verifiers.extend(written.map_err(failed)?.into_iter().flatten());
                    }
                }
            }
            let committed = client.commit(broker, &file).await.map_err(failed)?;
            if verifiers.iter().any(|seen| *seen != committed.verifier) {
                let volume = self.name.clone();
                return Err(VolumeError::Restarted { volume, what });
            }
        }
        Ok(())
    }

    async fn rename_file(&self, from: &PrivatePath, to: &PrivatePath) -> Result<()> {
        let client = self.client().await?;
        let failed = |error| self.failed(&format!("rename `{from}`"), error);
        let directory = self.find_private(&client, from.parents()).await;
        let directory = directory.map_err(failed)?;
        let directory = directory.ok_or_else(|| from.not_found(&self.name))?;
        let renamed = client.rename(self.broker(), &directory, from.name(), to.name());
        renamed.await.map_err(failed)
    }

    async fn remove_file(&self, path: &PrivatePath) -> Result<()> {
        let (client, what) = (self.client().await?, format!("remove `{path}`"));
        let directory = self.find_private(&client, path.parents()).await;
        match directory.map_err(|error| self.failed(&what, error))? {
            Some(directory) => self.remove(&client, &directory, path.name(), &what).await,
            None => Ok(()),
        }
    }
}

impl NfsVolume {
    /// A server may return less than was requested before the end of the file.
    async fn read_part(
        &self,
        client: &NfsClient,
        file: &FileHandle,
        offset: u64,
        length: u32,
    ) -> NfsResult<Vec<Bytes>> {
        let (mut parts, mut done) = (Vec::new(), 0);
        while done < length {
            let at = offset + u64::from(done);
            let reply = client.read(self.broker(), file, at, length - done).await?;
            let ends = reply.eof || reply.data.is_empty();
            done += reply.data.len() as u32;
            parts.push(reply.data);
            if ends {
                break;
            }
        }
        Ok(parts)
    }

    /// Returns the verifier of each WRITE.
    async fn write_part(
        &self,
        client: &NfsClient,
        file: &FileHandle,
        mut offset: u64,
        mut data: Bytes,
        step: u32,
    ) -> NfsResult<Vec<[u8; 8]>> {
        let mut verifiers = Vec::new();
        while !data.is_empty() {
            let part = data.slice(..data.len().min(step as usize));
            let written = client.write(self.broker(), file, offset, &part, Stable::UNSTABLE);
            let written = written.await?;
            verifiers.push(written.verifier);
            offset += u64::from(written.count);
            data = data.slice(written.count as usize..);
        }
        Ok(verifiers)
    }

    async fn find_private(
        &self,
        client: &NfsClient,
        parts: &[String],
    ) -> NfsResult<Option<FileHandle>> {
        let mut place = client.root().clone();
        for part in parts {
            place = match client.lookup(self.broker(), &place, part).await {
                Err(error) if error.status() == Some(Status::NFS3ERR_NOENT) => return Ok(None),
                found => found?,
            };
        }
        Ok(Some(place))
    }

    async fn create_parents(
        &self,
        client: &NfsClient,
        path: &PrivatePath,
    ) -> NfsResult<FileHandle> {
        let (mut place, broker) = (client.root().clone(), self.broker());
        for part in path.parents() {
            place = match client.lookup(broker, &place, part).await {
                Err(error) if error.status() == Some(Status::NFS3ERR_NOENT) => {
                    match client.mkdir(broker, &place, part, DIRECTORY_MODE).await {
                        Err(error) if error.status() == Some(Status::NFS3ERR_EXIST) => {
                            client.lookup(broker, &place, part).await?
                        }
                        created => created?,
                    }
                }
                found => found?,
            };
        }
        Ok(place)
    }
}
