//! Creates, grows and deletes disk files.

use std::time::Duration;

use cluster_model::{ClusterState, Leftover, Name, Token, Vm};
use proto::broker as wire;

use super::error::BrokerError;
use super::requests::{file, volume};
use super::{Broker, CREATE_TIMEOUT};

/// The slowest acceptable rate for copying an image into a new disk, in bytes per second.
const COPY_BYTES_S: u64 = 1 << 20;

impl Broker {
    /// Creates a VM's disk and snapshot files under `token`. A retry keeps complete files and recreates partial ones.
    pub async fn create_disks(
        &self,
        state: &ClusterState,
        vm: &Vm,
        token: Token,
    ) -> Result<(), BrokerError> {
        let snapshots = vm.snapshots.iter().flat_map(|known| &known.files);
        for disk in vm.disks.iter().chain(snapshots).filter(|disk| !disk.made) {
            let file = file(state, vm.id, disk, &self.relays)?;
            self.create_block_map(state, vm, disk, token).await?;
            let source = disk.image.as_deref().filter(|_| disk.backing.is_none());
            let image = source.and_then(|name| Name::new(name).ok());
            let image = image.and_then(|name| state.images.get(&name));
            let within = CREATE_TIMEOUT + Duration::from_secs(disk.size_bytes / COPY_BYTES_S);
            let request = wire::CreateDiskRequest {
                volume: file.volume,
                path: file.path,
                size_bytes: disk.size_bytes,
                token: token.0,
                image: source.unwrap_or_default().to_owned(),
                since: disk.since.0,
                from: image.and_then(|image| {
                    let reader = vm.ownership.owner.or_else(|| state.preparing_node(vm));
                    self.opened(state, image, reader)
                }),
                ..Default::default()
            };
            self.call("create a disk", within, |mut client| async move {
                client.create_disk(request).await
            })
            .await?;
        }
        Ok(())
    }

    /// Grows a VM's disk files to their requested sizes, under its current token.
    pub async fn grow_disks(
        &self,
        state: &ClusterState,
        vm: &Vm,
        token: Token,
    ) -> Result<(), BrokerError> {
        self.grow_idle_disks(state, vm, token, 0).await
    }

    /// Like [`Broker::grow_disks`], and keeps the allocation maps of disks that nothing writes before `idle_until_ns`.
    pub(crate) async fn grow_idle_disks(
        &self,
        state: &ClusterState,
        vm: &Vm,
        token: Token,
        idle_until_ns: u64,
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
                idle_until_ns,
            };
            let what = "grow a disk";
            let volume = request.volume.clone();
            let grown = self.long_call(what, volume, |mut client| async move {
                client.grow_disk(request).await
            });
            grown.await?;
        }
        Ok(())
    }

    /// Identifies the file that now has a leftover's path, for [`Broker::delete_file`]. The result is empty if there is
    /// none.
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

    /// Deletes a leftover if its path still refers to the file `found`.
    ///
    /// A file that is missing or has a new owner is skipped without an error.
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
        // A repeated deletion on NFS searches the whole directory for its tombstones.
        let volume = request.volume.clone();
        let deleted = self
            .long_call("delete a disk", volume, |mut client| async move {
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
                    "skipped deleting a file"
                );
                Ok(())
            }
            other => other.map(drop),
        }
    }
}
