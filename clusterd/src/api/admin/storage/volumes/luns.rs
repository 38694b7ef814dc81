//! The steps of `volume add` and `volume set` that only LUNs and devices with reservations need.

use cluster_model::replicated::level::LUNS;
use cluster_model::{ClusterState, FenceClass, NodeId, Rejection, Volume, VolumeId};
use proto::broker::{AdoptVolumeReply, AdoptVolumeRequest, ListDisksRequest, VolumeProbe};
use storage_disk::volume::{DeviceUrl, LunUrl, VolumeAddress};
use tonic::{Code, Status};

use super::broker_failed;
use super::definition_files::FileSizes;
use crate::api::admin::error::{invalid, rejected, status};
use crate::api::admin::service::{AdminService, ChangeRequest};
use crate::resources::host::broker::{self, Broker};
use crate::resources::host::certify::{USUAL, certify};
use crate::resources::host::luns;

pub(super) fn parse(url: &str) -> Option<LunUrl> {
    url.parse::<VolumeAddress>().ok()?.into_lun()
}

/// Returns the device behind a `lun:` or `dev:` address.
pub(super) fn device_of(url: &str) -> Option<DeviceUrl> {
    match url.parse().ok()? {
        VolumeAddress::Lun(lun) => Some(lun.device),
        VolumeAddress::Device(device) => Some(device),
        VolumeAddress::Nfs(_) | VolumeAddress::Session(_) | VolumeAddress::Directory(_) => None,
    }
}

fn refuse(message: String) -> Status {
    status(Code::FailedPrecondition, "E-VOLUME", message)
}

/// Refuses a LUN that is unusable or another cluster's.
pub(super) fn check_probe(url: &str, cluster_id: &str, probe: &VolumeProbe) -> Result<(), Status> {
    if !probe.reachable {
        return Err(refuse(format!("cannot use {url}: {}", probe.error)));
    }
    if !probe.owner_cluster_id.is_empty() && probe.owner_cluster_id != cluster_id {
        let message = format!(
            "{url} is a volume of another cluster ({}). If that cluster is permanently gone and you need its VMs, create a cluster with: clusterctl cluster init NAME --takes-over {url}. If nothing on the LUN is needed, zero its first and last 64 MiB",
            probe.owner_cluster_id
        );
        return Err(status(Code::FailedPrecondition, "E-FOREIGN", message));
    }
    Ok(())
}

/// Makes the checks that must precede the first write to a new LUN.
pub(super) fn check_new(
    state: &ClusterState,
    me: NodeId,
    probe: &VolumeProbe,
) -> Result<(), Status> {
    if state.level < LUNS {
        let (needs, level) = (LUNS, state.level);
        return Err(rejected(state, &Rejection::TooNew { needs, level }));
    }
    if let Some(problem) = state.passed_lun_conflict(&probe.url) {
        return Err(invalid(cluster_model::worded(&problem)));
    }
    let resolved = |url: &str| std::fs::canonicalize(device_of(url)?.path).ok();
    let device = resolved(&probe.url);
    let id = device_of(&probe.url).and_then(|it| it.id);
    // A `dev:` volume has no label, and may still be blank.
    let is_same = |known: &&Volume| {
        // Any other path may lead to different devices on different hosts.
        let is_meant = known.reaches(me) || known.url.contains(":/dev/disk/by-id/");
        let is_here = is_meant && device.is_some() && resolved(&known.url) == device;
        let has_same_id = id.as_ref() == Some(&known.uuid);
        (known.uuid == probe.volume_uuid || is_here || has_same_id) && !known.is_orphan(state)
    };
    match state.volumes.values().find(is_same) {
        Some(known) => Err(status(
            Code::AlreadyExists,
            "E-EXISTS",
            format!(
                "this device, or one of which it is a copy, is already volume `{}` ({})",
                known.name, known.url
            ),
        )),
        None => Ok(()),
    }
}

/// Refuses a `dev:` volume that only its size identifies, because its path could later lead to another device of that size.
pub(super) fn check_identity(url: &str) -> Result<(), Status> {
    let is_size = |id: &str| {
        id.strip_prefix("size-")
            .is_some_and(|it| it.parse::<u64>().is_ok())
    };
    match device_of(url) {
        Some(DeviceUrl {
            path, id: Some(id), ..
        }) if is_size(&id) => Err(refuse(format!(
            "cannot add {}: the device has no WWN or serial number, so Baton could mistake another device for it; give it a serial number, or use an LVM volume on it",
            path.display()
        ))),
        _ => Ok(()),
    }
}

/// Refuses a `dev:` volume that asks for a fence which its array lacks.
pub(super) fn check_fence(url: &str, adopted: &AdoptVolumeReply) -> Result<(), Status> {
    let is_fenced = adopted.fence_class == FenceClass::Reservation.as_str();
    match parse(url) {
        Some(lun) if lun.is_whole && !is_fenced => {
            let failure = adopted
                .report
                .lines()
                .find_map(|it| it.strip_prefix("FAIL"));
            Err(invalid(format!(
                "{} cannot be fenced, because this check failed: {}; use it without `fence=scsi-pr`",
                lun.device.path.display(),
                failure.unwrap_or_default().trim()
            )))
        }
        _ => Ok(()),
    }
}

/// Lists the files of a LUN at a new address, which no node has attached yet.
pub(super) async fn scan_moved(
    broker: &Broker,
    state: &ClusterState,
    moved: &Volume,
) -> Result<FileSizes, Status> {
    let volume = Some(broker::volume(state, moved, &Default::default()));
    let files = broker.scan_lun(ListDisksRequest { volume }).await;
    let files = files.map_err(|error| broker_failed(&error))?.into_iter();
    Ok(files.map(|file| (file.path, file.size_bytes)).collect())
}

/// Returns the fence class, settle time and report of a device volume at a new address.
pub(super) async fn certify_moved(
    broker: &Broker,
    state: &ClusterState,
    (known, moved): (&Volume, &Volume),
) -> Result<(FenceClass, u32, String), Status> {
    let [before, after] = [known, moved].map(|it| device_of(&it.url));
    let is_same_device = before.zip(after).is_some_and(|(before, after)| {
        before == after || (before.id.is_some() && before.id == after.id)
    });
    match [known, moved].map(|it| it.kind().has_lun_server()) {
        // This host's broker has the device open, so it cannot be tested as a new one.
        [true, true] if is_same_device => Ok((known.fence, known.settle_ms, String::new())),
        [true, false] => {
            let warning = "WARNING: the device keeps its reservation, which locks out hosts without a key; remove it with: sg_persist --out --clear\n";
            Ok((FenceClass::None, known.settle_ms, warning.into()))
        }
        _ => {
            let request = AdoptVolumeRequest {
                volume: Some(broker::volume(state, moved, &Default::default())),
                volume_uuid: known.uuid.clone(),
                swaps: 0,
            };
            let adopted = broker.adopt_volume(request).await;
            let adopted = adopted.map_err(|error| broker_failed(&error))?;
            check_fence(&moved.url, &adopted)?;
            let fence = FenceClass::parse(&adopted.fence_class).unwrap_or(FenceClass::None);
            Ok((fence, adopted.settle_ms, adopted.report))
        }
    }
}

impl AdminService {
    /// Waits until a new LUN is formatted, and tests its fence with the help of another node. Returns the report of a
    /// test that adds to `first`.
    pub(super) async fn finish_lun(
        &self,
        change: &ChangeRequest<'_>,
        id: VolumeId,
        first: String,
    ) -> Result<String, Status> {
        let (state, (_, me), broker) = (self.state(), self.here()?, self.backend.broker()?);
        let Some(volume) = luns::of_node(&state, me).find(|it| it.id == id) else {
            return Ok(first);
        };
        broker.relays().await_luns([id]).await;
        if volume.capabilities().has_account {
            return Ok(first);
        }
        // Without a fence there is nothing to test, and the shortest test only waits.
        let is_fenced = volume.fence.is_enforced();
        let tried = match certify(&broker, &state, volume, if is_fenced { USUAL } else { 1 }).await
        {
            Ok(tried) if is_fenced => tried,
            Ok(_) => return Ok(first),
            Err(error) => {
                return Ok(format!(
                    "{first}WARNING: the volume was added, but is not ready yet: {error}; to test it later: clusterctl volume check {}\n",
                    volume.name
                ));
            }
        };
        if let Some(command) = tried.command {
            let change = ChangeRequest {
                principal: change.principal,
                request: format!("{}/fence", change.request),
                actor: change.actor.clone(),
                reason: change.reason.clone(),
                based_on: std::sync::OnceLock::new(),
            };
            self.propose(&change, command).await?;
        }
        Ok(tried.report)
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_device_needs_more_than_its_size_as_an_identity() {
        let accepts =
            |options: &str| super::check_identity(&format!("dev:/dev/vdb?{options}")).is_ok();
        assert!(!accepts("id=size-1048576") && !accepts("id=size-1048576&fence=scsi-pr"));
        assert!(accepts("id=size-1048576-serial-A1") && accepts("id=naa.6001405f3a"));
    }
}
