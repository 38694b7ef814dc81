//! Calls about a whole volume: probing, adoption, file lists, cluster backups and redirected I/O.

use std::path::Path;
use std::time::Duration;

use cluster_model::ClusterState;
use proto::broker as wire;

use super::error::BrokerError;
use super::requests::volume as wire_volume;
use super::{Broker, CALL_TIMEOUT, LONG_CALL_TIMEOUT};
use crate::resources::host::relays::Relays;

/// Certifying a volume floods it with writes for a while.
const ADOPT_TIMEOUT: Duration = Duration::from_secs(120);
/// The timeout for updating the cluster backups, excluding the time to copy one.
const BACKUPS_TIMEOUT: Duration = Duration::from_secs(30);
/// The slowest acceptable rate for copying a backup.
const BACKUP_BYTES_S: u64 = 1 << 20;

impl Broker {
    /// Lists the disk files on a volume.
    pub async fn list_disks(
        &self,
        request: wire::ListDisksRequest,
    ) -> Result<Vec<wire::ListedDisk>, BrokerError> {
        self.ensure().await?;
        let volume = request.volume.clone();
        let listed = self.long_call("list the files", volume, |mut client| async move {
            client.list_disks(request).await
        });
        listed.await.map(|reply| reply.disks)
    }

    /// Lists the files on a LUN that is not attached at this address.
    pub(crate) async fn scan_lun(
        &self,
        request: wire::ListDisksRequest,
    ) -> Result<Vec<wire::ListedDisk>, BrokerError> {
        self.ensure().await?;
        let listed = self.call("scan the LUN", LONG_CALL_TIMEOUT, |mut client| async move {
            client.scan_lun(request).await
        });
        listed.await.map(|reply| reply.disks)
    }

    /// Adds and removes cluster backups on a volume, and returns the names and sizes of the remaining ones.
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
        // Allow for a large file on a slow link.
        let bytes = add.and_then(|file| file.metadata().ok());
        let seconds = bytes.map_or(0, |file| file.len() / BACKUP_BYTES_S);
        let patience = BACKUPS_TIMEOUT + Duration::from_secs(seconds);
        let kept = self.call("store a backup", patience, |mut client| async move {
            client.keep_backups(request).await
        });
        let kept = kept.await?.backups.into_iter();
        Ok(kept.map(|one| (one.name, one.size_bytes)).collect())
    }

    /// Configures the relay through which other nodes reach storage servers.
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

    /// Probes a volume without changing it and without a relay.
    ///
    /// Fails only if the broker does; the reply describes problems with the volume.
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

    /// Tries the account of an SMB share or RBD pool once.
    pub(crate) async fn sign_in(
        &self,
        request: wire::SignInRequest,
    ) -> Result<wire::SignInReply, BrokerError> {
        self.ensure().await?;
        let mut client = wire::luns_client::LunsClient::new(proto::unix::channel(self.socket()));
        self.call("sign in", ADOPT_TIMEOUT, |_| client.sign_in(request))
            .await
    }

    /// Returns a client that reaches one volume by `route`, and no other.
    pub(crate) fn with_route(&self, volume: cluster_model::VolumeId, route: wire::Relay) -> Broker {
        let relays = Relays::default();
        relays.attach_luns([(volume, route)].into());
        Broker {
            relays,
            ..self.clone()
        }
    }

    /// Tests an adopted volume's flushes, encryption and guest access.
    pub(crate) async fn test_risks(
        &self,
        request: wire::TestRisksRequest,
    ) -> Result<cluster_model::VolumeRisks, BrokerError> {
        self.ensure().await?;
        let found = self.call("test the volume", ADOPT_TIMEOUT, |mut client| async move {
            client.test_risks(request).await
        });
        let found = found.await?;
        Ok(cluster_model::VolumeRisks {
            ignores_flushes: found.ignores_flushes,
            lacks_encryption: found.lacks_encryption,
            is_public: found.is_public,
        })
    }

    /// Makes a volume this cluster's and certifies its fence.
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
