//! Answers the requests that probe and adopt volumes, and the questions for Ceph.

use cluster_model::json;
use proto::broker as wire;
use storage_disk::store::{Adopted, Store, VolumeError, VolumeRef};
use storage_disk::volume::{Identity, VolumeAddress};
use tonic::Status;

use crate::certify::{
    FLOOD_ROUNDS, FLOOD_ROUNDS_THOROUGH, certify_device, certify_directory, certify_export,
};
use crate::luns::Luns;
use crate::parse::{to_status, volume};

pub(super) async fn probe(
    store: &Store,
    luns: &Luns,
    request: wire::ProbeVolumeRequest,
) -> Result<wire::VolumeProbe, Status> {
    let volume = VolumeRef::parse(
        &request.url,
        &request.tls_ca,
        &request.cluster_id,
        request.broker_uid,
    )
    .map_err(to_status)?;
    let is_new = match volume.url.clone() {
        VolumeAddress::Lun(url) => return Ok(luns.probe(url).await),
        VolumeAddress::Session(url) => {
            return Ok(match luns.session_server(&url) {
                Ok(server) => server.probe().await,
                Err(status) => wire::VolumeProbe {
                    error: status.message().to_owned(),
                    ..Default::default()
                },
            });
        }
        VolumeAddress::Device(url) => url.id.is_none(),
        VolumeAddress::Nfs(_) | VolumeAddress::Directory(_) => false,
    };
    let offers_tls = request.ask_tls && store.offers_tls(&volume).await;
    let looked = async {
        let volume = if request.root_in_clear || is_new {
            store.pin(&volume).await?
        } else {
            volume
        };
        Ok::<_, VolumeError>((store.probe(&volume).await?, volume.url.to_string()))
    };
    // A failed probe is a result, not an RPC error.
    let probe = match looked.await {
        Ok((probe, url)) => {
            let identity = probe.identity.unwrap_or_else(|| Identity {
                cluster_id: String::new(),
                volume_uuid: String::new(),
            });
            wire::VolumeProbe {
                reachable: true,
                error: String::new(),
                owner_cluster_id: identity.cluster_id,
                volume_uuid: identity.volume_uuid,
                size_bytes: probe.size_bytes,
                free_bytes: probe.free_bytes,
                writable: probe.writable,
                offers_tls,
                url,
                owner_uid: probe.owner_uid,
            }
        }
        Err(error) => wire::VolumeProbe {
            reachable: !error.is_unreachable(),
            error: error.to_string(),
            offers_tls,
            ..Default::default()
        },
    };
    Ok(probe)
}

pub(super) async fn ask_ceph(
    luns: &Luns,
    request: wire::AskCephRequest,
) -> Result<wire::AskCephReply, Status> {
    let Ok(VolumeAddress::Session(url)) = request.url.parse::<VolumeAddress>() else {
        return Err(Status::invalid_argument("the volume is not a Ceph pool"));
    };
    let question = json::decode(&request.request).map_err(|error| {
        Status::invalid_argument(format!("cannot parse the request for Ceph: {error}"))
    })?;
    let answer = luns.session_server(&url)?.ask_ceph(question).await;
    let answer = json::encode(&answer).map_err(|error| Status::internal(error.to_string()))?;
    Ok(wire::AskCephReply { answer })
}

pub(super) async fn adopt(
    store: &Store,
    luns: &Luns,
    request: wire::AdoptVolumeRequest,
) -> Result<wire::AdoptVolumeReply, Status> {
    let volume = volume(request.volume)?;
    if request.volume_uuid.is_empty() || request.volume_uuid.len() > 100 {
        return Err(Status::invalid_argument("the request has no volume ID"));
    }
    let is_plain = |c: char| c.is_ascii_alphanumeric() || c == '-';
    match volume.url.clone() {
        VolumeAddress::Lun(url) => {
            let ids = (volume.cluster_id.as_str(), request.volume_uuid);
            luns.adopt(url, ids, request.swaps).await
        }
        _ if !request.volume_uuid.chars().all(is_plain) => Err(Status::invalid_argument(
            "the volume ID may contain only letters, digits and `-`",
        )),
        VolumeAddress::Session(url) => {
            let wanted = Identity {
                cluster_id: volume.cluster_id,
                volume_uuid: request.volume_uuid,
            };
            let server = luns.session_server(&url)?;
            server.adopt(wanted, request.swaps).await
        }
        VolumeAddress::Nfs(_) | VolumeAddress::Device(_) | VolumeAddress::Directory(_) => {
            adopt_directly(store, &volume, &request.volume_uuid, request.swaps).await
        }
    }
}

/// Adopts and certifies a volume that needs no server in the broker.
async fn adopt_directly(
    store: &Store,
    volume: &VolumeRef,
    volume_uuid: &str,
    swaps: u32,
) -> Result<wire::AdoptVolumeReply, Status> {
    let adopted = store.adopt(volume, volume_uuid).await;
    let (adopted, volume_uuid) = adopted.map_err(to_status)?;
    let certificate = match adopted {
        Adopted::Nfs(sides) => {
            let swaps = match swaps {
                0 => FLOOD_ROUNDS,
                swaps => swaps.min(FLOOD_ROUNDS_THOROUGH),
            };
            // In a separate task, the test removes its scratch file even if the caller disconnects.
            let test = host_util::spawn(async move { certify_export(&sides, swaps).await });
            let tested = test
                .await
                .map_err(|error| Status::internal(error.to_string()))?;
            tested.map_err(to_status)?
        }
        Adopted::Directory => certify_directory(),
        Adopted::Device { is_unique } => certify_device(is_unique),
    };
    if let Some(obstacle) = certificate.obstacle {
        return Err(Status::failed_precondition(obstacle));
    }
    if swaps > 0 && !certificate.is_whole {
        return Err(Status::unavailable(certificate.report));
    }
    tracing::info!(
        volume = %volume.url,
        class = certificate.class.as_str(),
        settle_ms = certificate.settle_ms,
        "adopted"
    );
    Ok(wire::AdoptVolumeReply {
        fence_class: certificate.class.as_str().into(),
        settle_ms: certificate.settle_ms,
        report: certificate.report,
        volume_uuid,
    })
}
