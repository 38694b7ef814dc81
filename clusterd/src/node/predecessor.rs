//! Identifies the lost cluster whose volumes a new cluster takes over when there is no backup.

use cluster_model::{Command, Name, VolumeKind};
use proto::broker::{ProbeVolumeRequest, VolumeProbe};

use super::takeover;
use crate::base::option_types::BROKER_UIDS;
use crate::member::{BeginError, NodeHandle, OldVolume};

/// Any uid may read a volume's identity.
const PROBE_UID: u32 = BROKER_UIDS.start;

/// The identity by which storage knows the lost cluster, and which the new one inherits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Predecessor {
    pub(super) cluster: String,
    /// The owner of the disk files; `None` if they do not belong to a cluster's uid.
    pub(super) broker_uid: Option<u32>,
}

#[derive(Debug, PartialEq, thiserror::Error)]
enum PredecessorError {
    #[error("{0}")]
    Probe(String),
    #[error(
        "this volume has never belonged to a cluster; omit --takes-over to create a new cluster"
    )]
    NeverOwned,
    #[error("its .baton-volume.json names no cluster")]
    InvalidClusterId,
    #[error(
        "its .baton-volume.json is owned by uid {0}, which is not a cluster's uid; if the file was copied, give it the same owner as the disk files next to it"
    )]
    InvalidOwner(u32),
}

impl Predecessor {
    /// Extracts and validates the identity from a volume probe.
    fn read(url: &str, probe: &VolumeProbe) -> Result<Predecessor, PredecessorError> {
        if !probe.reachable || !probe.error.is_empty() {
            return Err(PredecessorError::Probe(probe.error.clone()));
        }
        let cluster = probe.owner_cluster_id.clone();
        if cluster.is_empty() {
            return Err(PredecessorError::NeverOwned);
        }
        // The ID comes from a file that others can write, and goes into certificates.
        if uuid::Uuid::parse_str(&cluster).is_err() {
            return Err(PredecessorError::InvalidClusterId);
        }
        let owned = BROKER_UIDS.contains(&probe.owner_uid);
        if !owned && VolumeKind::of(url) == VolumeKind::Nfs {
            return Err(PredecessorError::InvalidOwner(probe.owner_uid));
        }
        Ok(Predecessor {
            cluster,
            broker_uid: owned.then_some(probe.owner_uid),
        })
    }

    /// Builds the entry that advances the fencing tokens beyond those of the lost cluster.
    pub(super) fn entry(&self, name: &Name) -> Command {
        Command::Recover {
            gone: Default::default(),
            heir: None,
            leaves_out: takeover::leaves_out(),
            says: format!(
                "{name} replaced the lost cluster {}; to find the VMs on its volumes: clusterctl cluster recover --scan VOLUME",
                self.cluster
            ),
        }
    }
}

/// Marks a takeover in progress. A retry must also be a takeover, or its fencing tokens would restart among those that
/// the old hosts still hold.
const TAKEOVER_MARKER: &str = "takes-over";

impl NodeHandle {
    /// Records a takeover, or refuses a plain initialization after an interrupted one.
    pub(super) fn record_takeover(&self, now: Option<&Predecessor>) -> Result<(), BeginError> {
        let path = self.shared.config.data_dir.join(TAKEOVER_MARKER);
        match (now, std::fs::read_to_string(&path)) {
            (None, Ok(begun)) => Err(BeginError::HalfWay(begun)),
            (Some(now), _) => {
                std::fs::write(&path, &now.cluster).map_err(|error| BeginError::Predecessor {
                    url: now.cluster.clone(),
                    why: format!("cannot write {}: {error}", path.display()),
                })
            }
            (None, Err(_)) => Ok(()),
        }
    }

    /// Removes the marker once the cluster is complete.
    pub(super) fn finish_takeover(&self) {
        // The file exists only after a takeover.
        let _ = std::fs::remove_file(self.shared.config.data_dir.join(TAKEOVER_MARKER));
    }

    /// Probes a volume of the lost cluster.
    pub(super) async fn predecessor(&self, old: &OldVolume) -> Result<Predecessor, BeginError> {
        let failed = |why: String| BeginError::Predecessor {
            url: old.url.clone(),
            why,
        };
        let broker = self.broker_without_cluster();
        let request = ProbeVolumeRequest {
            url: old.url.clone(),
            cluster_id: "unknown".into(),
            broker_uid: PROBE_UID,
            tls_ca: old.tls_ca.clone(),
            ..Default::default()
        };
        let probe = broker.probe_volume(request).await;
        let probe = probe.map_err(|error| failed(error.to_string()))?;
        Predecessor::read(&old.url, &probe).map_err(|error| failed(error.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn predecessor_needs_a_valid_identity() {
        let id = "0b5aa1d0-5a55-4d0c-9d55-0f4d4f5a6b7c";
        let found = VolumeProbe {
            reachable: true,
            owner_cluster_id: id.into(),
            owner_uid: BROKER_UIDS.start + 7,
            ..Default::default()
        };
        let read = |change: &dyn Fn(&mut VolumeProbe)| {
            let mut probe = found.clone();
            change(&mut probe);
            Predecessor::read("nfs://nas/export", &probe)
        };
        let predecessor = Predecessor {
            cluster: id.into(),
            broker_uid: Some(BROKER_UIDS.start + 7),
        };
        assert_eq!(read(&|_| {}), Ok(predecessor));
        for (change, why) in [
            (
                (&|probe: &mut VolumeProbe| probe.owner_cluster_id.clear())
                    as &dyn Fn(&mut VolumeProbe),
                "never belonged to a cluster",
            ),
            (
                &|probe| probe.owner_cluster_id = "x\nO=everybody".into(),
                "names no cluster",
            ),
            (&|probe| probe.owner_uid = 0, "uid 0"),
            (
                &|probe| {
                    probe.reachable = false;
                    probe.error = "no route".into();
                },
                "no route",
            ),
        ] {
            let refused = read(change).unwrap_err().to_string();
            assert!(refused.contains(why), "{refused}");
        }
    }
}
