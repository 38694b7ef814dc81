//! Decides from a probe whether the cluster can use a volume, and advises the administrator if not.

use cluster_model::VolumeKind;
use proto::broker::VolumeProbe;
use storage_disk::volume::VolumeAddress;
use tonic::{Code, Status};

use super::luns;
use crate::api::admin::error::{invalid, status};

/// Refuses a volume that cannot be this cluster's.
pub(in crate::api::admin) fn check_probe(
    url: &str,
    cluster_id: &str,
    uid: u32,
    probe: &VolumeProbe,
) -> Result<(), Status> {
    if luns::parse(url).is_some() {
        return luns::check_probe(url, cluster_id, probe);
    }
    if !probe.reachable {
        return Err(status(
            Code::FailedPrecondition,
            "E-VOLUME",
            // The error may already begin with the URL.
            match probe.error.strip_prefix(url) {
                Some(rest) => format!("{url} cannot be reached{rest}"),
                None => format!("{url} cannot be reached: {}", probe.error),
            },
        ));
    }
    let is_foreign = !probe.owner_cluster_id.is_empty() && probe.owner_cluster_id != cluster_id;
    if is_foreign && VolumeKind::of(url) == VolumeKind::Rbd {
        let message = format!(
            "{url} is a volume of another cluster ({}); if that is a remote that shares it, add --shared-by REMOTE; if it is permanently gone and you need its VMs, create a cluster with: clusterctl cluster init NAME --takes-over URL; otherwise use another pool or namespace",
            probe.owner_cluster_id
        );
        return Err(status(Code::FailedPrecondition, "E-FOREIGN", message));
    }
    if is_foreign {
        return Err(status(
            Code::FailedPrecondition,
            "E-FOREIGN",
            format!(
                "{url} is a volume of another cluster ({}); if that is a remote that shares it, add --shared-by REMOTE; if it is permanently gone, remove .baton-volume.json from the volume",
                probe.owner_cluster_id
            ),
        ));
    }
    if !probe.writable {
        if let (Ok(VolumeAddress::Nfs(nfs)), true) = (url.parse(), probe.error.is_empty()) {
            return Err(invalid(format!(
                "{url} cannot be written by uid {uid}: run `chown {uid} {}` on the server, and export it read-write to every node",
                nfs.export
            )));
        }
        let why = if probe.error.is_empty() {
            "it is read-only, or another user owns its root directory"
        } else {
            &probe.error
        };
        return Err(invalid(format!(
            "{url} cannot be written: {why}; export it read-write to every node, with a writable root directory"
        )));
    }
    Ok(())
}
