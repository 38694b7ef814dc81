//! The ways in which a volume's storage may lose or expose data, as its last test found them.

use serde::{Deserialize, Serialize};

use super::{ClusterState, Liveness, NodeRole, Volume, VolumeKind};
use crate::feature_levels::SAFE_DEFAULTS;
use crate::ids::NodeId;

/// The result of a volume's test.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeRisks {
    /// Its flushes end too soon to have stored anything. Not tested if its cache is protected.
    pub ignores_flushes: bool,
    /// It is a share that an earlier release added, and its server offers no encryption.
    pub lacks_encryption: bool,
    /// The volume is a share whose files a client without an account can read.
    pub is_public: bool,
}

impl VolumeRisks {
    /// Explains [`VolumeRisks::is_public`], and names the settings that cause it.
    pub const PUBLIC_ADVICE: &str = "anyone can read its files without an account; turn off guest access to the share (Samba: `guest ok = no` and `guest only = no`)";
}

impl VolumeKind {
    /// Explains a failed flush test, and names the settings that cause it on this kind of storage.
    pub fn flush_advice(self) -> String {
        let remedy = match self {
            VolumeKind::Nfs => {
                "export it with `sync` (Synology: turn off \"Enable asynchronous\"; QNAP: turn on \"sync\"; ZFS: sync=standard)"
            }
            VolumeKind::Smb => {
                "turn on `strict sync` (Synology: \"Synchronize data to drive immediately upon SMB client request\"; ZFS: sync=standard)"
            }
            _ => "make its file system, controller and drives honor flushes",
        };
        format!(
            "its flushes are too fast to have stored anything, so a power failure could lose data that guests have committed; {remedy}"
        )
    }
}

impl Volume {
    /// The kind and message of each alert that a test's result calls for.
    pub fn risk_alerts(&self, risks: VolumeRisks) -> Vec<(&'static str, String)> {
        let name = &self.name;
        let mut alerts = Vec::new();
        if risks.ignores_flushes && !self.has_protected_cache {
            let advice = self.kind().flush_advice();
            alerts.push(("volume-ignores-flushes", format!(
                "volume {name} is unsafe: {advice}, and run: clusterctl volume check {name}; if a battery or capacitors protect its cache, run: clusterctl volume set {name} --protected-cache"
            )));
        }
        if risks.lacks_encryption {
            alerts.push(("volume-unencrypted", format!(
                "the data of volume {name} crosses the network unencrypted; add encrypt=off to its address to accept that, or enable SMB encryption on its server and run: clusterctl volume check {name}"
            )));
        }
        if risks.is_public {
            let advice = VolumeRisks::PUBLIC_ADVICE;
            alerts.push((
                "volume-public",
                format!(
                    "volume {name} is unsafe: {advice}, and run: clusterctl volume check {name}"
                ),
            ));
        }
        alerts
    }
}

impl ClusterState {
    /// The volumes that lack a test, and that `node` is to test. Each has one tester.
    pub fn untested_volumes(&self, node: NodeId) -> impl Iterator<Item = &Volume> {
        let is_tester = move |volume: &Volume| {
            let mut able = self.nodes.values().filter(|it| {
                it.role != NodeRole::Witness && it.liveness == Liveness::Up && volume.reaches(it.id)
            });
            able.next().is_some_and(|it| it.id == node)
        };
        let volumes = self.volumes.values();
        volumes.filter(move |it| self.level >= SAFE_DEFAULTS && it.risks.is_none() && is_tester(it))
    }
}
