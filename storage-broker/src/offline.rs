//! Opens a volume without a cluster, for recovery tools, and checks the layout of a LUN.

mod credentials;

use std::fmt::Write as _;
use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use cluster_model::NodeId;
use host_util::lock::MutexExt;
use lun_layout::{Identity, Lun, LunError, SEGMENT_BYTES};
use lun_server::{Attach, Format, HostDevice, LocalLedger, LunServer, ServerError, Use};
use storage_disk::dialer::Dialer;
use storage_disk::lun::wire::Failure;
use storage_disk::relay::{self, Ticket};
use storage_disk::store::{Store, VolumeError, VolumeRef};
use storage_disk::volume::{LunUrl, VolumeAddress};
use user_text::escape;

pub use self::credentials::CredentialFiles;
use crate::relay::{LunServers, Relay};
use crate::sessions::{Origin, SessionServer};

/// Enough to read the tables of the largest LUN.
const SCAN_TIMEOUT: Duration = Duration::from_secs(3_600);

/// A volume with the identity that it carries itself.
#[derive(Debug)]
pub struct OfflineVolume {
    pub volume: VolumeRef,
    /// Whether a cluster has adopted it.
    pub has_cluster: bool,
    /// Serves a share or pool, or a LUN's files as they were listed when it was opened.
    _server: Option<Relay>,
}

/// The result of [`check_lun`].
#[derive(Debug)]
#[non_exhaustive]
pub struct LunReport {
    pub text: String,
    pub is_intact: bool,
}

pub(crate) fn failed(
    url: &dyn std::fmt::Display,
    what: &str,
    error: &dyn std::fmt::Display,
) -> VolumeError {
    VolumeError::Io {
        volume: url.to_string(),
        what: what.into(),
        source: io::Error::other(Failure::Unavailable(error.to_string())),
    }
}

/// Opens a labeled LUN for reading, and runs `work` on it.
pub(crate) async fn with_lun<T: Send + 'static>(
    url: &LunUrl,
    work: impl FnOnce(Lun, Identity) -> Result<T, LunError> + Send + 'static,
) -> Result<T, VolumeError> {
    let device = HostDevice {
        url: url.clone(),
        usage: Use::Read,
    };
    let worked = host_util::spawn_blocking(move || {
        let array = device.attach()?;
        let identity = Lun::identify(&*array)?;
        Ok::<_, ServerError>(work(Lun::open(array, identity)?, identity)?)
    });
    let worked = worked
        .await
        .unwrap_or_else(|error| Err(ServerError::Io(error.into())));
    worked.map_err(|error| failed(url, "read the LUN", &error))
}

impl OfflineVolume {
    /// Reads the volume's identity. A LUN is scanned, and can only be read.
    pub async fn open(volume: VolumeRef) -> Result<OfflineVolume, VolumeError> {
        match volume.url.clone() {
            VolumeAddress::Lun(url) => return OfflineVolume::open_lun(volume, url).await,
            VolumeAddress::Session(_) => {
                let advice = "its disks are ordinary files or images, so read them with smbclient or `rbd export`";
                return Err(failed(&volume.url, "export it without a cluster", &advice));
            }
            VolumeAddress::Nfs(_) | VolumeAddress::Device(_) | VolumeAddress::Directory(_) => {}
        }
        let found = Store::new(Dialer::default()).probe(&volume).await?;
        Ok(OfflineVolume {
            has_cluster: found.identity.is_some(),
            volume: VolumeRef {
                cluster_id: found.identity.map_or(volume.cluster_id, |it| it.cluster_id),
                broker_uid: found.owner_uid,
                ..volume
            },
            _server: None,
        })
    }

    /// Like [`OfflineVolume::open`], but signs in to an SMB share or RBD pool.
    pub async fn open_with(
        volume: VolumeRef,
        credentials: &CredentialFiles,
    ) -> Result<OfflineVolume, VolumeError> {
        let VolumeAddress::Session(url) = volume.url.clone() else {
            return OfflineVolume::open(volume).await;
        };
        let refused = |error: &dyn std::fmt::Display| failed(&url, "sign in", error);
        let origin = Origin {
            source: None,
            host_id: "offline".into(),
        };
        let server = SessionServer::new(url.clone(), origin);
        server.set_account(&credentials.read().map_err(|error| refused(&error))?);
        let probe = server.probe().await;
        if !probe.reachable {
            return Err(refused(&probe.error));
        }
        let servers = LunServers::default();
        servers
            .sessions
            .locked()
            .insert(url.to_string(), Arc::new(server));
        let (listener, relay) = offer(&url.to_string(), servers).await?;
        Ok(OfflineVolume {
            has_cluster: !probe.owner_cluster_id.is_empty(),
            volume: VolumeRef {
                relay: Some(relay),
                ..volume
            },
            _server: Some(listener),
        })
    }

    async fn open_lun(volume: VolumeRef, url: LunUrl) -> Result<OfflineVolume, VolumeError> {
        let failed = |error: &dyn std::fmt::Display| failed(&url, "scan the LUN", error);
        let identity = with_lun(&url, |_, identity| Ok(identity)).await?;
        let device = HostDevice {
            url: url.clone(),
            usage: Use::Read,
        };
        let ledger = LocalLedger {
            node: NodeId(1),
            view: Default::default(),
        };
        let server =
            LunServer::read_only(Arc::new(device), Format::Layout(identity), Arc::new(ledger));
        server
            .ready(SCAN_TIMEOUT)
            .await
            .map_err(|error| failed(&error))?;
        let (listener, relay) = listen(&url, server).await?;
        Ok(OfflineVolume {
            volume: VolumeRef {
                cluster_id: identity.cluster.to_string(),
                relay: Some(relay),
                ..volume
            },
            has_cluster: true,
            _server: Some(listener),
        })
    }
}

/// Offers a LUN's server to this process. Returns the listener, which keeps the server running, and the route to it.
pub async fn listen(url: &LunUrl, server: LunServer) -> Result<(Relay, relay::Relay), VolumeError> {
    let servers = LunServers::default();
    servers
        .luns
        .locked()
        .insert(url.to_string(), Arc::new(server));
    offer(&url.to_string(), servers).await
}

async fn offer(url: &str, servers: LunServers) -> Result<(Relay, relay::Relay), VolumeError> {
    let failed = |error: &dyn std::fmt::Display| failed(&url, "serve the volume", error);
    let ticket: Ticket = rand::random();
    let listener = Relay::with_luns(Dialer::default(), servers);
    let admitted = listener.admit(
        [(ticket, url.to_string())].into(),
        Ipv4Addr::LOCALHOST.into(),
        0..=0,
    );
    let offer = admitted.await.map_err(|error| failed(&error))?;
    let offer = offer.ok_or_else(|| failed(&"the listener did not start"))?;
    let address = format!("{}:{}", Ipv4Addr::LOCALHOST, offer.port);
    let relay = relay::Relay::parse(&address, &offer.certificate, &hex::encode(ticket));
    Ok((listener, relay.map_err(|error| failed(&error))?))
}

/// Verifies every record of a LUN, given its path or address, and lists its files.
pub async fn check_lun(device: &str) -> Result<LunReport, VolumeError> {
    let path = device.strip_prefix("lun:").unwrap_or(device);
    let path =
        std::path::absolute(path).map_err(|error| failed(&device, "read the LUN", &error))?;
    let address: VolumeAddress = format!("lun:{}", path.display()).parse()?;
    let VolumeAddress::Lun(url) = address else {
        return Err(failed(&address, "read the LUN", &"it is not a LUN"));
    };
    let scanned = with_lun(&url, |lun, identity| {
        Ok((identity, lun.read_segment_count()?, lun.scan()?))
    });
    let (identity, segments, mut scan) = scanned.await?;
    let mib = |segments: u64| (segments * SEGMENT_BYTES) >> 20;
    let mut text = format!(
        "Volume {} of cluster {}: {} MiB, of which {} MiB are free\n{:>10} {:>16} {:>10} {:>13}  NAME\n",
        identity.volume,
        identity.cluster,
        mib(segments.into()),
        mib(scan.free.len() as u64),
        "TOKEN",
        "SIZE (BYTES)",
        "USED (MiB)",
        "FIRST SEGMENT"
    );
    scan.files
        .sort_by(|one, other| one.attributes.name.cmp(&other.attributes.name));
    for file in &scan.files {
        let (token, size_bytes) = (
            format!("t{}", file.attributes.token),
            file.attributes.size_bytes,
        );
        let used = file
            .used_bytes
            .map_or("DAMAGED".into(), |bytes| (bytes >> 20).to_string());
        let name = escape::line(&file.attributes.name);
        let _ = writeln!(
            text,
            "{token:>10} {size_bytes:>16} {used:>10} {:>13}  {name}",
            file.id.head.0
        );
    }
    for damage in &scan.damage {
        let _ = writeln!(text, "DAMAGED: {damage}");
    }
    if scan.is_label_damaged {
        text += "DAMAGED: one of the two copies of the label; the cluster rewrites it when the LUN grows\n";
    }
    let is_intact = scan.damage.is_empty() && !scan.is_label_damaged;
    if is_intact {
        text += "No damage found.\n";
    }
    Ok(LunReport { text, is_intact })
}
