//! Copies an image into a file on an NFS volume, within the server's transfer size and with regular COMMITs.

use bytes::Bytes;
use futures::TryStreamExt;
use futures::stream::FuturesUnordered;

use super::VolumeError;
use super::image::{BLOCK_BYTES, Image};
use super::nfs::NfsVolume;
use crate::disk::DataRanges;
use crate::nfs::{Credential, FileHandle, NfsClient, NfsError, Stable};

/// Blocks that are copied concurrently.
const IN_FLIGHT: usize = 8;

/// Bounds the dirty data on the server, and so the time that a COMMIT takes, including those of running VMs.
const UNCOMMITTED_BYTES_MAX: usize = 16 << 20;

impl NfsVolume {
    /// Copies the blocks of `image` that are not all zeroes to stable storage, and returns their ranges.
    pub(super) async fn copy(
        &self,
        client: &NfsClient,
        credential: Credential,
        file: &FileHandle,
        image: &Image,
        what: &str,
    ) -> Result<DataRanges, VolumeError> {
        let mut ranges = DataRanges::default();
        let failed = |error| self.failed(what, error);
        let limits = client.fsinfo(credential).await.map_err(failed)?;
        let target = &Target {
            client,
            credential,
            file,
            write_bytes_max: limits.write_bytes_max as usize,
        };
        let (mut blocks, mut has_ended) = (image.blocks(), false);
        while !has_ended {
            let mut in_flight = FuturesUnordered::new();
            let (mut verifiers, mut uncommitted_bytes) = (Vec::new(), 0);
            loop {
                let has_room = uncommitted_bytes + BLOCK_BYTES <= UNCOMMITTED_BYTES_MAX;
                let takes_block = !has_ended && has_room && in_flight.len() < IN_FLIGHT;
                tokio::select! {
                    block = blocks.try_next(), if takes_block => match block? {
                        Some((offset, block)) => {
                            uncommitted_bytes += block.len();
                            ranges.insert(offset, block.len() as u64);
                            in_flight.push(target.write(offset, block));
                        }
                        None => has_ended = true,
                    },
                    written = in_flight.try_next(), if !in_flight.is_empty() => {
                        verifiers.extend(written.map_err(failed)?.into_iter().flatten());
                    }
                    else => break,
                }
            }
            let committed = client.commit(credential, file).await.map_err(failed)?;
            if verifiers.iter().any(|seen| *seen != committed.verifier) {
                return Err(VolumeError::Restarted {
                    volume: self.name.clone(),
                    what: what.to_owned(),
                });
            }
        }
        Ok(ranges)
    }
}

struct Target<'a> {
    client: &'a NfsClient,
    credential: Credential,
    file: &'a FileHandle,
    /// Linux closes the connection on a larger WRITE, instead of writing part of it.
    write_bytes_max: usize,
}

impl Target<'_> {
    /// Returns the verifier of each WRITE.
    async fn write(&self, mut offset: u64, mut data: Bytes) -> Result<Vec<[u8; 8]>, NfsError> {
        let mut verifiers = Vec::new();
        while !data.is_empty() {
            let part = data.slice(..data.len().min(self.write_bytes_max));
            let reply = self
                .client
                .write(self.credential, self.file, offset, &part, Stable::UNSTABLE)
                .await?;
            verifiers.push(reply.verifier);
            offset += u64::from(reply.count);
            data = data.slice(reply.count as usize..);
        }
        Ok(verifiers)
    }
}

#[cfg(test)]
mod tests {
    use nfs3_types::nfs3::NFS_PROGRAM;

    use super::*;
    use crate::dialer::Dialer;
    use crate::nfs::mount;
    use crate::nfs::scripted_server::ScriptedServer;
    use crate::store::VolumeRef;
    use crate::store::nfs::CALL_TIMEOUT;

    #[tokio::test]
    async fn a_copy_respects_wtmax_and_commits_as_it_goes() {
        let mut contents = vec![7; UNCOMMITTED_BYTES_MAX + 4 * BLOCK_BYTES + 512];
        contents[BLOCK_BYTES..2 * BLOCK_BYTES].fill(0);
        let source = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&source, &contents).unwrap();
        let image = Image::open(source.path(), u64::MAX).await.unwrap();
        let server = ScriptedServer::start(contents.len(), 50_000).await;
        let reference = VolumeRef::parse(&server.url().to_string(), "", "cluster", 50_000).unwrap();
        let volume = NfsVolume::new(server.url(), reference, Dialer::default());
        let client = mount(&server.url(), &Dialer::default(), CALL_TIMEOUT)
            .await
            .unwrap();
        let file = FileHandle(Bytes::from_static(b"disk"));
        volume
            .copy(&client, volume.broker(), &file, &image, "copy")
            .await
            .unwrap();

        let world = server.world();
        assert!(world.durable == contents);
        for writes in world
            .seen
            .split(|call| call.procedure == NFS_PROGRAM::NFSPROC3_COMMIT)
        {
            assert!(
                writes
                    .iter()
                    .all(|call| call.length <= world.write_bytes_max as usize)
            );
            assert!(writes.iter().map(|call| call.length).sum::<usize>() <= UNCOMMITTED_BYTES_MAX);
        }
    }
}
