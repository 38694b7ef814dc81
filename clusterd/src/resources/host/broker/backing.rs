//! Creates, reads and fills the disks that are backed by an image.

use cluster_model::{ClusterState, Disk, Token, Vm, VmId};
use proto::broker as wire;

use super::error::{BrokerError, refused};
use super::requests::file;
use super::{Broker, CREATE_TIMEOUT, Writer};

/// The size of one read of a whole disk.
const READ_BYTES: u32 = 8 << 20;

impl Broker {
    /// Describes the image of a backed disk for the node with that uid.
    fn image_of(
        &self,
        state: &ClusterState,
        disk: &Disk,
        uid: u32,
    ) -> Result<wire::OpenedDisk, BrokerError> {
        let image = (disk.backing.as_ref()).and_then(|it| state.images.get(&it.image));
        let opened = image.and_then(|image| self.opened(state, image, None));
        let gone = || tonic::Status::not_found(format!("the image of {} was deleted", disk.path));
        let opened = opened.ok_or_else(|| refused("open an image")(gone()))?;
        Ok(wire::OpenedDisk { uid, ..opened })
    }

    /// Returns the `path` and `backed` fields of a request that reads a disk. Exactly one of them is set.
    pub(super) fn disk_files(
        &self,
        state: &ClusterState,
        disk: &Disk,
        uid: u32,
    ) -> Result<(String, Option<wire::BackedFile>), BrokerError> {
        let (Some(backing), Some(map)) = (&disk.backing, disk.map_file()) else {
            return Ok((disk.path.clone(), None));
        };
        let backed = wire::BackedFile {
            path: disk.path.clone(),
            map: map.path,
            image: Some(self.image_of(state, disk, uid)?),
            image_bytes: backing.image_bytes,
            fill: false,
        };
        Ok((String::new(), Some(backed)))
    }

    /// Creates the block map of a backed disk, before the disk itself.
    pub(super) async fn create_block_map(
        &self,
        state: &ClusterState,
        vm: &Vm,
        disk: &Disk,
        token: Token,
    ) -> Result<(), BrokerError> {
        let (Some(backing), Some(map)) = (&disk.backing, disk.map_file()) else {
            return Ok(());
        };
        // A new map would hide all data of a disk that a lost log has already used.
        let stats = self.stat(vec![file(state, vm.id, disk, &self.relays)?]);
        if stats.await?.iter().any(|stat| stat.found) {
            return Ok(());
        }
        let file = file(state, vm.id, &map, &self.relays)?;
        let request = wire::CreateDiskRequest {
            volume: file.volume,
            path: file.path,
            size_bytes: map.size_bytes,
            token: token.0,
            since: map.since.0,
            map_of: Some(wire::MappedImage {
                file: self.image_of(state, disk, 0)?.file,
                size_bytes: backing.image_bytes,
            }),
            ..Default::default()
        };
        let what = "create a block map";
        let created = self.call(what, CREATE_TIMEOUT, |mut client| async move {
            client.create_disk(request).await
        });
        created.await.map(drop)
    }

    /// Fills the next part of a stopped VM's disk. Returns the offset to continue from, or `None` when it is complete.
    pub(crate) async fn fill_part(
        &self,
        state: &ClusterState,
        (vm, disk): (VmId, &Disk),
        writer: Writer,
        token: Token,
        offset: u64,
    ) -> Result<Option<u64>, BrokerError> {
        let (_, backed) = self.disk_files(state, disk, writer.uid)?;
        let request = wire::RevertDiskRequest {
            volume: file(state, vm, disk, &self.relays)?.volume,
            backed: backed.map(|it| wire::BackedFile { fill: true, ..it }),
            uid: writer.uid,
            token: token.0,
            offset,
            deadline_ns: Some(writer.deadline_ns),
            lease_id: writer.lease_id,
            ..Default::default()
        };
        let volume = request.volume.clone();
        let filled = self.long_call("fill a disk", volume, |mut client| async move {
            client.revert_disk(request).await
        });
        Ok(filled.await?.next)
    }

    /// Reads the next part of a stopped VM's backed disk, as the node with that uid.
    pub(crate) async fn read_backed_disk(
        &self,
        state: &ClusterState,
        (vm, disk): (VmId, &Disk),
        uid: u32,
        offset: u64,
    ) -> Result<wire::ReadDiskReply, BrokerError> {
        // The image gets another name if it is deleted during the copy.
        let mut current = state.vms.get(&vm).into_iter().flat_map(|vm| &vm.disks);
        let current = current.find(|it| it.id == disk.id && it.path == disk.path);
        let (path, backed) = self.disk_files(state, current.unwrap_or(disk), uid)?;
        let request = wire::ReadDiskRequest {
            volume: file(state, vm, disk, &self.relays)?.volume,
            path,
            backed,
            uid,
            disk_bytes: disk.size_bytes,
            offset,
            bytes_max: READ_BYTES,
            ..Default::default()
        };
        self.ensure().await?;
        let volume = request.volume.clone();
        self.long_call("read a disk", volume, |mut client| async move {
            client.read_disk(request).await
        })
        .await
    }
}
