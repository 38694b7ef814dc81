//! Calls about a whole volume: probing, adoption, file lists, cluster backups and redirected I/O.

use std::path::Path;
use std::time::Duration;

use cluster_model::ClusterState;
use proto::broker as wire;

use super::error::BrokerError;
use super::requests::volume as wire_volume;
use super::{Broker, CALL_TIMEOUT};

/// Certifying a volume floods it with writes for a while.
const ADOPT_TIMEOUT: Duration = Duration::from_secs(120);
/// Listing a volume asks for page after page.
const LIST_TIMEOUT: Duration = Duration::from_secs(30);
/// A backup that is copied more slowly than this is given up, bytes a second.
const BACKUP_BYTES_S: u64 = 1 << 20;

impl Broker {
    /// Every disk file of a volume, as its server says now.
    ///
    /// # Errors
    /// When it does not answer.
    pub async fn list_disks(
        &self,
        request: wire::ListDisksRequest,
    ) -> Result<Vec<wire::ListedDisk>, BrokerError> {
        self.ensure().await?;
        let listed = self.call("list the files", LIST_TIMEOUT, |mut client| async move {
            client.list_disks(request).await
        });
        listed.await.map(|reply| reply.disks)
    }

    /// Adds a file of this host to the backups on a volume and removes some; answers with the names and bytes of those that
    /// are there.
    ///
    /// # Errors
    /// When the volume does not take it.
    pub async fn keep_backups(
        &self,
        state: &ClusterState,
        volume: &cluster_model::Volume,
        add: Option<&Path>,
        remove: Vec<String>,
    ) -> Result<Vec<(String, u64)>, BrokerError> {
        self.ensure().await?;
        let request = wire::KeepBackupsRequest {
            volume: Some(wire_volume(state, volume, &self.relays)),
            add: add.map_or_else(String::new, |file| file.display().to_string()),
            remove,
        };
        // A large one on a slow link takes its time.
        let bytes = add.and_then(|file| file.metadata().ok());
        let seconds = bytes.map_or(0, |file| file.len() / BACKUP_BYTES_S);
        let patience = LIST_TIMEOUT + Duration::from_secs(seconds);
        let kept = self.call("store a backup", patience, |mut client| async move {
            client.keep_backups(request).await
        });
        let kept = kept.await?.backups.into_iter();
        Ok(kept.map(|one| (one.name, one.size_bytes)).collect())
    }

    /// Lets other nodes through to storage servers.
    ///
    /// # Errors
    /// When the broker does not answer, or has no port for it.
    pub async fn relay(
        &self,
        request: wire::RelayRequest,
    ) -> Result<wire::RelayReply, BrokerError> {
        self.ensure().await?;
        let what = "relay storage I/O for other nodes";
        self.call(what, CALL_TIMEOUT, |mut client| async move {
            client.relay(request).await
        })
        .await
    }

    /// Looks at a volume without changing it, by the direct way.
    ///
    /// # Errors
    /// When the broker does not answer; what is wrong with the volume is in the reply.
    pub async fn probe_volume(
        &self,
        request: wire::ProbeVolumeRequest,
    ) -> Result<wire::VolumeProbe, BrokerError> {
        self.ensure().await?;
        self.call("probe the volume", CALL_TIMEOUT, |mut client| async move {
            client.probe_volume(request).await
        })
        .await
    }

    /// Makes a volume this cluster's and certifies its fence.
    ///
    /// # Errors
    /// When the volume is another cluster's, read-only, full or unreachable.
    pub async fn adopt_volume(
        &self,
        request: wire::AdoptVolumeRequest,
    ) -> Result<wire::AdoptVolumeReply, BrokerError> {
        self.ensure().await?;
        self.call("adopt the volume", ADOPT_TIMEOUT, |mut client| async move {
            client.adopt_volume(request).await
        })
        .await
    }
}
