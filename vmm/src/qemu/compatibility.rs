//! Checks that a destination QEMU can continue the source's guest, because QEMU's own checks miss differences that a guest can see.
//! The cluster has already compared the two nodes' reports; this module compares the two processes.

use std::sync::Arc;

use cluster_model::replicated::state::{Qemu, QemuVersion};
use migration_core::HostError;
use proto::machine_file::MachineQemu;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::guest::QemuGuest;
use crate::qemu_process::{cpu_model, installed};

/// The properties of a QEMU process that its guest depends on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Compatibility {
    pub qemu: Qemu,
    /// The command line, without the options that differ between processes.
    hardware: Vec<String>,
    /// The guest's CPU features. Empty for a named model, because QEMU starts only if it has all of that model's
    /// features.
    features: Vec<String>,
}

/// The JSON that precedes QEMU's migration stream.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct StreamHeader {
    #[serde(flatten)]
    pub compatibility: Compatibility,
    /// See [`QemuGuest::omit_description`]. It is set only for a destination that knows this field.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub omits_description: bool,
}

/// A difference that prevents the destination from running the source's guest.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Incompatibility {
    /// The versions or accelerators do not match, in the words of [`Qemu::follows`].
    #[error("{0}")]
    Qemu(String),
    #[error("the guest was started with {lacks}, which this host's CPU lacks")]
    CpuFeatures { lacks: String },
    #[error(
        "the VM has `{has}` but would have `{would}` here: both nodes need the same version of Baton"
    )]
    Hardware { has: String, would: String },
}

impl Compatibility {
    /// Queries a QEMU that was started with `hardware`.
    pub async fn of(
        guest: &Arc<QemuGuest>,
        named: &MachineQemu,
        hardware: Vec<String>,
    ) -> Result<Compatibility, HostError> {
        let version = installed::version(&guest.call("query-version", Value::Null).await?);
        let mut features = Vec::new();
        if named.cpu.is_none() {
            let model = json!({ "type": "static", "model": { "name": cpu_model(named) } });
            features = installed::features(&guest.call("query-cpu-model-expansion", model).await?);
        }
        Ok(Compatibility {
            qemu: Qemu {
                version,
                kvm: named.kvm,
            },
            hardware,
            features,
        })
    }

    /// Adds the pluggable devices that the guest has now.
    pub fn with_devices(&self, devices: impl Iterator<Item = String>) -> Compatibility {
        let mut all = self.clone();
        all.hardware.extend(devices);
        all
    }

    /// Whether multifd is worth using: older versions look for zero pages on one thread.
    pub fn has_multifd(&self) -> bool {
        self.qemu.version >= QemuVersion(9, 0)
    }

    /// Checks that this QEMU can continue the guest of `source`.
    pub fn admits(&self, source: &Compatibility) -> Result<(), Incompatibility> {
        self.qemu
            .follows(source.qemu)
            .map_err(Incompatibility::Qemu)?;
        let lacks = only_in(&source.features, &self.features);
        if !lacks.is_empty() {
            return Err(Incompatibility::CpuFeatures { lacks });
        }
        if self.hardware != source.hardware {
            let (has, would) = (
                only_in(&source.hardware, &self.hardware),
                only_in(&self.hardware, &source.hardware),
            );
            return Err(Incompatibility::Hardware { has, would });
        }
        Ok(())
    }
}

fn only_in(these: &[String], others: &[String]) -> String {
    let only = these.iter().filter(|one| !others.contains(one));
    only.map(String::as_str).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    type Change = fn(&mut Compatibility);

    #[test]
    fn destination_must_match_the_guest() {
        let here = Compatibility {
            qemu: Qemu {
                version: QemuVersion(10, 0),
                kvm: true,
            },
            hardware: vec!["-m 512M".into()],
            features: vec!["avx".into(), "avx2".into()],
        };
        let with = |change: Change| {
            let mut source = here.clone();
            change(&mut source);
            here.admits(&source)
        };
        assert_eq!(with(|source| drop(source.features.pop())), Ok(()));
        assert_eq!(
            with(|source| source.qemu.version = QemuVersion(7, 2)),
            Ok(())
        );
        let refusals: [(Change, &str); 4] = [
            (|source| source.qemu.version = QemuVersion(10, 1), "older"),
            (|source| source.qemu.kvm = false, "runs emulated"),
            (
                |source| source.features.push("amx".into()),
                "started with amx",
            ),
            (|source| source.hardware.clear(), "would have `-m 512M`"),
        ];
        for (change, word) in refusals {
            let refused = with(change).unwrap_err().to_string();
            assert!(refused.contains(word), "{refused}");
        }
    }
}
