//! The cases for probes of the fence, and for the heartbeats of nodes.

use std::sync::Arc;

use cluster_model::ids::Token;
use futures::future::join_all;
use proto::broker as wire;
use storage_disk::disk::{Disk, DiskState, ProbeError};
use tonic::{Code, Status};

use super::{BLOCKS, Fixture, OLD_DATA, OLD_UID, Suite, blocks, fill, open, read, until};
use crate::common::{self, CLUSTER};

/// The slot of the old host's heartbeat.
const SLOT: u32 = 7;

impl<F: Fixture> Suite<F> {
    fn has_probes(&self) -> bool {
        self.is_fenced || self.fixture.checks_tokens()
    }

    fn has_heartbeats(&self) -> bool {
        self.has_probes() && self.disk.path != "device"
    }

    pub(super) async fn probe_succeeds_only_for_the_owner(&mut self) {
        self.token += 1;
        let (url, token) = (&self.disk.old_host, Token(self.token));
        let claim = self.broker.claim(url, self.disk.path, token.0).await;
        assert!(claim.acknowledged, "{claim:?}");
        let old = open(url, &self.disk, OLD_UID, token.0).await;
        if !self.has_probes() {
            return assert_eq!(old.probe_fence().await, Err(ProbeError::Unsupported));
        }
        assert_eq!(old.probe_fence().await, Ok(token), "before any I/O");
        let data = blocks(OLD_DATA, BLOCKS);
        fill(&old, data.clone()).await;

        self.fixture.freeze_old_host(true);
        old.hold();
        let probes = join_all((0..5).map(|_| old.probe_fence())).await;
        assert_eq!(probes, vec![Ok(token); 5], "held, and without the log");
        assert!(!old.writes_unanswered());
        old.release();
        assert!(read(&old).await == data);
        fill(&old, data).await;
        if self.has_heartbeats() {
            self.write_heartbeat(CLUSTER, 1).await.unwrap();
        }

        // Without a fence, the old host must hear of the claim to give the disk up.
        self.fixture.freeze_old_host(self.is_fenced);
        self.claim().await;
        match old.probe_fence().await {
            Err(ProbeError::Unavailable { .. }) if self.disk.path == "device" => {}
            probed => assert_eq!(probed, Err(ProbeError::Refused { token })),
        }
        assert_eq!(old.watch().borrow().state, DiskState::Ready);
        // The neighbor's next request must find a host that has rejoined.
        if self.fixture.freeze_old_host(false) {
            let (url, path) = (&self.disk.old_host, self.disk.path);
            while !self.broker.stat(url, path).await.found {}
        }
    }

    pub(super) async fn heartbeat_reaches_another_host(&mut self) {
        if !self.has_heartbeats() {
            let refusal = self.write_heartbeat(CLUSTER, 1).await;
            return assert!(refusal.is_err());
        }
        for value in [1, 2] {
            self.write_heartbeat(CLUSTER, value).await.unwrap();
            let found = self.read_heartbeat(CLUSTER, SLOT).await.unwrap();
            assert_eq!(found, Some(value));
        }
        for unused in [0, SLOT + 1, 1023] {
            assert_eq!(self.read_heartbeat(CLUSTER, unused).await.unwrap(), None);
        }
        // Clusters cannot share a LUN.
        if !self.fixture.checks_tokens() {
            assert_eq!(self.read_heartbeat("other", SLOT).await.unwrap(), None);
            self.write_heartbeat("other", 3).await.unwrap();
            assert_eq!(self.read_heartbeat("other", SLOT).await.unwrap(), Some(3));
            assert_eq!(self.read_heartbeat(CLUSTER, SLOT).await.unwrap(), Some(2));
        }
        for (cluster, number) in [(CLUSTER, 1024), ("../a", 0)] {
            let refusal = self.read_heartbeat(cluster, number).await.unwrap_err();
            assert_eq!(refusal.code(), Code::InvalidArgument);
        }
        let volume = Some(common::volume(&self.disk.new_host));
        let listed = (self.broker.client).list_disks(wire::ListDisksRequest { volume });
        let listed = listed.await.unwrap().into_inner().disks;
        let names: Vec<_> = listed.iter().map(|it| it.path.as_str()).collect();
        assert_eq!(names, [self.disk.path, self.neighbor.path]);

        if let Some(directory) = self.fixture.directory() {
            let file = directory.join(".baton-heartbeats").join(CLUSTER);
            std::fs::remove_dir_all(file.parent().unwrap()).unwrap();
            until(async || self.exchanges_heartbeat(4).await && file.exists()).await;
        }
    }

    /// Checks that probes and heartbeats work after whatever a case has done to the storage.
    pub(super) async fn check_liveness(&self, old: &Arc<dyn Disk>, new: &Arc<dyn Disk>) {
        if self.has_probes() {
            until(async || new.probe_fence().await == Ok(Token(self.token))).await;
            assert!(old.probe_fence().await.is_err());
        }
        if self.has_heartbeats() {
            until(async || self.exchanges_heartbeat(self.token as u8).await).await;
        }
    }

    async fn exchanges_heartbeat(&self, value: u8) -> bool {
        self.write_heartbeat(CLUSTER, value).await.is_ok()
            && self.read_heartbeat(CLUSTER, SLOT).await.ok() == Some(Some(value))
    }

    /// Fills the slot with one value, on the old host.
    async fn write_heartbeat(&self, cluster: &str, value: u8) -> Result<(), Status> {
        let request = wire::WriteHeartbeatRequest {
            slot: slot(&self.disk.old_host, cluster, SLOT),
            data: vec![value; 4096],
        };
        let mut client = self.broker.client.clone();
        client.write_heartbeat(request).await.map(drop)
    }

    /// Returns the value that fills a slot, as the new host reads it.
    async fn read_heartbeat(&self, cluster: &str, number: u32) -> Result<Option<u8>, Status> {
        let slot = slot(&self.disk.new_host, cluster, number);
        let mut client = self.broker.client.clone();
        let reply = client.read_heartbeat(wire::ReadHeartbeatRequest { slot });
        Ok(reply.await?.into_inner().data.map(|data| {
            assert!(data == [data[0]; 4096]);
            data[0]
        }))
    }
}

fn slot(url: &str, cluster: &str, number: u32) -> Option<wire::HeartbeatSlot> {
    Some(wire::HeartbeatSlot {
        volume: Some(common::volume(url)),
        cluster_id: cluster.into(),
        number,
    })
}
