//! Checks that a VM fits on the volumes of another cluster: the source measures its files, and the destination its volumes.
//!
//! A volume that cannot be measured refuses nothing, because the copy also watches the free space.

use std::time::Duration;

use cluster_model::remote::{Offer, Request, protocol};
use cluster_model::storage::space::{self, Shortage};
use cluster_model::{Disk, VolumeId};
use futures::StreamExt;
use futures::future::join_all;
use proto::peer::peer_client::PeerClient;
use proto::peer::{MeasureVolumeReply, MeasureVolumeRequest};

use crate::member::Member;
use crate::resources::host::volume_files::VolumeFiles;

/// Well below the time for which the other cluster waits for an answer.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(3);
/// The files that are measured at once.
const FILES_MAX: usize = 16;

/// Adds the space that the VM's files use to an offer.
pub(crate) async fn measure_files(member: &Member, offer: &mut Offer) {
    let snapshots = offer.snapshots.iter().flat_map(|it| &it.files);
    let files: Vec<&Disk> = offer.disks.iter().chain(snapshots).collect();
    let (mut ids, mut measurements) = (Vec::new(), Vec::new());
    for &volume in offer.volumes.keys() {
        let files = files.iter().filter(|it| it.volume == volume && it.made);
        let (own, paths): (Vec<_>, Vec<_>) = files.map(|it| (it.id, it.path.clone())).unzip();
        ids.push(own);
        measurements.push(measure(member, volume, paths));
    }
    for (ids, measured) in ids.into_iter().zip(join_all(measurements).await) {
        (offer.used_bytes).extend(ids.into_iter().zip(measured.used_bytes));
    }
}

/// Checks that the VM which a request offers fits on this cluster's volumes.
pub(crate) async fn check(
    member: &Member,
    cluster: &str,
    request: &Request,
) -> Result<(), Shortage> {
    let state = member.state();
    let demands = protocol::arriving_bytes(&state, cluster, request);
    let mut measurements = Vec::new();
    for &volume in demands.keys() {
        measurements.push(measure(member, volume, Vec::new()));
    }
    for ((volume, data_bytes), found) in demands.into_iter().zip(join_all(measurements).await) {
        let found = (found.size_bytes, found.free_bytes);
        space::check(&state, volume, found, data_bytes, false)?;
    }
    Ok(())
}

/// Measures through a node that reaches the volume, preferably this one.
async fn measure(member: &Member, volume: VolumeId, paths: Vec<String>) -> MeasureVolumeReply {
    let (state, me) = (member.state(), member.me.node);
    let request = MeasureVolumeRequest {
        volume: volume.0,
        paths,
    };
    let measured = async {
        let node = space::measuring_node(&state, volume, me)?;
        if node.id == me {
            return Some(measure_here(member, &request).await);
        }
        let mut client = PeerClient::new(member.dialer.channel(&node.address).ok()?);
        Some(client.measure_volume(request).await.ok()?.into_inner())
    };
    let measured = tokio::time::timeout(MEASURE_TIMEOUT, measured).await;
    measured.ok().flatten().unwrap_or_default()
}

/// Measures files now, and the volume by its latest probe.
pub(crate) async fn measure_here(
    member: &Member,
    request: &MeasureVolumeRequest,
) -> MeasureVolumeReply {
    let (state, id) = (member.state(), VolumeId(request.volume));
    let volume = state.volumes.get(&id);
    let Some(volume) = volume.filter(|it| !it.is_device() && it.reaches(member.me.node)) else {
        return MeasureVolumeReply::default();
    };
    let files = VolumeFiles::new(&member.host.broker, &state, volume);
    let mut measurements = Vec::new();
    for path in &request.paths {
        measurements.push(files.used_bytes(path));
    }
    let used = futures::stream::iter(measurements).buffered(FILES_MAX);
    let used: Vec<std::io::Result<u64>> = used.collect().await;
    let probes = member.host.volume_probes.borrow();
    let probe = probes.get(&id);
    MeasureVolumeReply {
        size_bytes: probe.map_or(0, |it| it.size_bytes),
        free_bytes: probe.map_or(0, |it| it.free_bytes),
        used_bytes: used.into_iter().map(|it| it.unwrap_or(0)).collect(),
    }
}
