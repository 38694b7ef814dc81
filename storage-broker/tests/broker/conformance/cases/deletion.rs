//! Several nodes may delete the same unused file, and none of them reports a failure.

use futures::future::join_all;
use proto::broker::DeleteDiskRequest;

use super::{DISK_BYTES, Fixture, Suite};
use crate::common;

const DISK: &str = "unused.raw";

impl<F: Fixture> Suite<F> {
    pub(super) async fn concurrent_deletions_all_succeed(&mut self) {
        let url = self.disk.new_host.clone();
        if url.starts_with("dev:") {
            return;
        }
        self.broker.create(&url, DISK, DISK_BYTES, 1).await.unwrap();
        let request = DeleteDiskRequest {
            file: Some(self.broker.stat(&url, DISK).await.file),
            volume: Some(common::volume(&url)),
            path: DISK.into(),
            token: 1,
            since: 0,
        };
        let delete = async |_| {
            self.broker
                .client
                .clone()
                .delete_disk(request.clone())
                .await
        };
        for deleted in join_all((0..4).map(delete)).await {
            deleted.unwrap();
        }
        assert!(!self.broker.stat(&url, DISK).await.found);
    }
}
