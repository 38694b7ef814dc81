//! Probes, labels and certifies LUNs, whether or not this broker has attached them.

use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster_model::FenceClass;
use cluster_model::replicated::settings::SETTLE_MS_MIN;
use lun_server::{Array, Attach, Certificate, Format, HostDevice, Inspected, ServerError, Use};
use proto::broker as wire;
use storage_disk::volume::LunUrl;
use tonic::Status;

use super::{Luns, format};

/// The wait for the writes that an array has accepted from an evicted host. It cannot be measured without stalling the
/// array, so it is well above the latency of a working one. The setting `settle_ms_min` can raise it.
const ARRAY_SETTLE_MS: u32 = 5_000;
/// The longest wait for a new LUN's tables. A LUN of 64 TiB has 8 GiB of them.
const FORMAT_TIMEOUT: Duration = Duration::from_secs(80);
/// The wait for a LUN that this host cannot reach.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(3);

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, ServerError> + Send + 'static,
) -> Result<T, ServerError> {
    let worked = host_util::spawn_blocking(work).await;
    worked.unwrap_or_else(|error| Err(ServerError::Io(error.into())))
}

async fn inspect(url: &LunUrl) -> Result<Inspected, ServerError> {
    let url = url.clone();
    blocking(move || HostDevice::inspect(&url)).await
}

/// Opens a device, which the server of a volume that has just been removed may still have open. Blocks.
fn attach(device: &HostDevice) -> Result<Arc<dyn Array>, ServerError> {
    let deadline = Instant::now() + Duration::from_secs(2);
    loop {
        match device.attach() {
            Err(ServerError::InUse(_)) if Instant::now() < deadline => {
                std::thread::sleep(Duration::from_millis(50))
            }
            attached => return attached,
        }
    }
}

fn refused(error: impl std::fmt::Display) -> Status {
    Status::failed_precondition(error.to_string())
}

impl Luns {
    pub(crate) async fn probe(&self, url: LunUrl) -> wire::VolumeProbe {
        let health = self
            .servers
            .get(&url.to_string())
            .map(|server| server.health());
        let failed = |error: String| wire::VolumeProbe {
            error,
            ..Default::default()
        };
        let mut probe = wire::VolumeProbe {
            reachable: true,
            writable: true,
            url: url.to_string(),
            ..Default::default()
        };
        let attached = self
            .attached
            .lock()
            .await
            .luns
            .values()
            .find(|it| it.source.url == url)
            .map(|it| it.source.format);
        // An attached LUN has a check of its own. Reading it here too would use up threads while it hangs.
        let label = match (health, attached) {
            (Some(health), _) if health.is_unreachable => {
                return failed(health.problem.unwrap_or_default());
            }
            (Some(health), Some(Format::Layout(identity))) => {
                (probe.size_bytes, probe.free_bytes) = (health.size_bytes, health.free_bytes);
                Some(identity)
            }
            _ => match inspect(&url).await {
                Ok(found) => {
                    (probe.url, probe.size_bytes) = (found.url.to_string(), found.size_bytes);
                    probe.free_bytes = if url.is_whole { 0 } else { found.size_bytes };
                    found.label
                }
                Err(error) => return failed(error.to_string()),
            },
        };
        if let Some(identity) = label {
            probe.owner_cluster_id = identity.cluster.to_string();
            probe.volume_uuid = identity.volume.to_string();
        }
        probe
    }

    /// Returns the device of a LUN, after checking that it has this volume's label.
    pub(crate) async fn labeled_array(
        &self,
        url: LunUrl,
        (cluster, uuid): (&str, &str),
    ) -> Result<Arc<dyn Array>, Status> {
        if let Some(server) = self.servers.get(&url.to_string()) {
            return server.array(FORMAT_TIMEOUT).await.map_err(refused);
        }
        let format = format(&url, cluster, uuid)?;
        let lock = self.directory.join("adoption.lock");
        let usage = Use::Write { lock };
        let device = HostDevice { url, usage };
        let array = blocking(move || {
            let array = attach(&device)?;
            let label = lun_layout::Lun::identify(&*array)?;
            Ok((format == Format::Layout(label)).then_some(array))
        });
        let array = array.await.map_err(refused)?;
        array.ok_or_else(|| refused("the LUN has another volume's label"))
    }

    /// Tests a LUN's fence. Without `swaps` the LUN is new to the cluster, and gets a label unless it has one. With more
    /// than one, the test may evict this host.
    pub(crate) async fn adopt(
        &self,
        url: LunUrl,
        (cluster, uuid): (&str, String),
        swaps: u32,
    ) -> Result<wire::AdoptVolumeReply, Status> {
        let (certificate, volume_uuid) = match self.servers.get(&url.to_string()) {
            Some(server) if swaps > 0 => {
                if server.health().is_unreachable
                    && let Err(failure) = server.ready(UNREACHABLE_TIMEOUT).await
                    && server.health().is_unreachable
                {
                    return Err(refused(failure));
                }
                server.ready(FORMAT_TIMEOUT).await.map_err(refused)?;
                (server.certify(swaps > 1).await.map_err(refused)?, uuid)
            }
            None if swaps > 0 => {
                return Err(Status::unavailable(
                    "this node has not attached the LUN yet",
                ));
            }
            _ => {
                let found = inspect(&url).await.map_err(refused)?;
                let own_id = found
                    .url
                    .device
                    .id
                    .filter(|_| url.is_whole && found.is_unique);
                let uuid = found
                    .label
                    .map(|it| it.volume.to_string())
                    .or(own_id)
                    .unwrap_or(uuid);
                let format = format(&url, cluster, &uuid)?;
                // An attached copy of a file has the same label, and so the same lock.
                let lock = self.directory.join("adoption.lock");
                let device = HostDevice {
                    url,
                    usage: Use::Write { lock },
                };
                let adopted = blocking(move || lun_server::adopt(attach(&device)?, format));
                (adopted.await.map_err(refused)?, uuid)
            }
        };
        let Certificate {
            is_fenced,
            mut report,
        } = certificate;
        let (class, settle_ms) = if is_fenced {
            (FenceClass::Reservation, ARRAY_SETTLE_MS)
        } else {
            report += "WARNING: this LUN is not fenced. After a node is lost, its VMs fail over only once the host is known to be off (fence agent, or: clusterctl node confirm-off)\n";
            (FenceClass::None, SETTLE_MS_MIN)
        };
        Ok(wire::AdoptVolumeReply {
            fence_class: class.as_str().into(),
            settle_ms,
            report,
            volume_uuid,
        })
    }
}
