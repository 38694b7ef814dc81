//! A copy of a sparse disk or snapshot file reads at most three times its data, and the snapshot's table.

use cluster_model::SnapshotKind;
use cluster_model::ids::SnapshotId;
use proto::broker::{ReadDiskRequest, SnapshotFile};
use storage_disk::disk::Disk;
use storage_disk::snapshot::{CowDisk, SnapshotWriter};

use super::{Fixture, NEW_UID, Place, Suite, TIMEOUT, open};
use crate::common;

const DISK_BYTES: u64 = 1 << 40;
/// The size of an RBD object, which is the coarsest unit of allocation.
const DATA_BYTES: u64 = 4 << 20;
const DISK: &str = "sparse.raw";
const SNAPSHOT: &str = "sparse.snap";

impl<F: Fixture> Suite<F> {
    pub(super) async fn copies_read_only_the_data(&mut self) {
        let (url, kind) = (self.disk.new_host.clone(), SnapshotKind::Contents);
        if url.starts_with("dev:") {
            return;
        }
        let (file_bytes, mut files) = (kind.file_bytes(DISK_BYTES), Vec::new());
        for (path, size_bytes) in [(DISK, DISK_BYTES), (SNAPSHOT, file_bytes)] {
            self.broker.create(&url, path, size_bytes, 1).await.unwrap();
            assert!(self.broker.claim(&url, path, 1).await.acknowledged);
            let place = Place {
                path,
                ..self.disk.clone()
            };
            files.push(open(&url, &place, NEW_UID, 1).await);
        }
        let allocation = files[0].allocation().inspect(|it| it.become_sole_writer());
        let data = |byte: u8| bytes::Bytes::from(vec![byte; DATA_BYTES as usize]);
        files[0]
            .write_through(DISK_BYTES / 2, data(7))
            .await
            .unwrap();
        let snapshot = SnapshotWriter::new(SnapshotId(1), kind, files[1].clone(), DISK_BYTES);
        let disk = CowDisk::new(files[0].clone(), vec![snapshot]);
        if let Some(allocation) = &allocation {
            allocation.save().await;
        }
        // The guest keeps writing during a backup.
        disk.write_through(DISK_BYTES / 2, data(8).slice(..1 << 20))
            .await
            .unwrap();

        let request = |path: &str, disk_bytes| ReadDiskRequest {
            volume: Some(common::volume(&url)),
            path: path.into(),
            uid: NEW_UID,
            disk_bytes,
            ..Default::default()
        };
        let backup = ReadDiskRequest {
            through: vec![SnapshotFile {
                path: SNAPSHOT.into(),
                disk_bytes: DISK_BYTES,
                ..Default::default()
            }],
            ..request(DISK, DISK_BYTES)
        };
        assert_eq!(self.old_bytes(backup, 3 * DATA_BYTES).await, DATA_BYTES);
        disk.drain(TIMEOUT).await.unwrap();
        let moved = ReadDiskRequest {
            snapshot_disk_bytes: DISK_BYTES,
            // NFS reports no holes in the table.
            offset: allocation.map_or(0, |_| SnapshotKind::blocks_at(DISK_BYTES)),
            ..request(SNAPSHOT, file_bytes)
        };
        assert_eq!(self.old_bytes(moved, 3 * DATA_BYTES).await, 1 << 20);
    }

    /// Reads a file to its end, and counts the bytes that have the contents from before the snapshot.
    async fn old_bytes(&mut self, mut request: ReadDiskRequest, read_bytes_max: u64) -> u64 {
        let (mut read_bytes, mut old_bytes) = (0, 0);
        loop {
            let reply = self
                .broker
                .client
                .read_disk(request.clone())
                .await
                .unwrap()
                .into_inner();
            for piece in reply.pieces {
                read_bytes += u64::from(piece.length);
                let pages = piece.data.chunks(4096);
                old_bytes += 4096 * pages.filter(|it| **it == [7; 4096]).count() as u64;
            }
            assert!(
                read_bytes <= read_bytes_max,
                "read {read_bytes} bytes of {}",
                request.path
            );
            match reply.next {
                Some(next) => request.offset = next,
                None => return old_bytes,
            }
        }
    }
}
