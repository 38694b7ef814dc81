//! The saved state of a VM: vCPUs, interrupt and timer chips, clocks and devices, in one versioned document.

use serde::{Deserialize, Serialize};

use crate::builtin::devices::MachineEvent;
use crate::builtin::kvm::cpu::CpuState;
pub use crate::builtin::kvm::hex::Hex;
use crate::builtin::kvm::vm::VmState;

/// The version that is written, and the only one that is read.
pub const STATE_VERSION: u32 = 2;

/// The largest document that is read: a vCPU takes some 25 KiB, a device a few.
pub const STATE_BYTES_MAX: usize = 64 << 20;

/// Everything but the memory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MachineState {
    /// See [`STATE_VERSION`].
    pub version: u32,
    /// Guest memory, MiB; the restoring machine must have as much.
    pub memory_mib: u64,
    /// One for each vCPU, in their order.
    pub cpus: Vec<CpuState>,
    /// Irqchip, PIT, clock.
    pub vm: VmState,
    /// One for each device, in the machine's order.
    pub devices: Vec<DeviceState>,
    /// CLOCK_MONOTONIC of its host when it was saved, ns: the guest's clocks go on by the time since.
    pub saved_at_ns: u64,
    /// What the guest had asked for and nobody acted on, since it was stopped for its cutover right after.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended: Option<MachineEvent>,
}

/// One device's part.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DeviceState {
    /// Which device.
    pub kind: String,
    /// The version of its state.
    pub version: u32,
    /// As the device wrote it.
    pub state: Hex,
}

/// Why a document is not a saved machine that can be restored here.
#[derive(Debug, thiserror::Error)]
pub enum ReadStateError {
    /// It is too large.
    #[error("the VM state of {bytes} bytes exceeds the limit of {STATE_BYTES_MAX}")]
    TooLarge {
        /// Its size.
        bytes: usize,
    },
    /// It does not read as one.
    #[error("the VM state is damaged or has an unknown format: {0}")]
    Malformed(#[from] serde_json::Error),
    /// Another version wrote it.
    #[error(
        "the VM state has version {found}, but this monitor supports {STATE_VERSION}: upgrade this node first"
    )]
    Version {
        /// The version.
        found: u32,
    },
}

impl MachineState {
    /// The document.
    ///
    /// # Panics
    /// Never: every part has a JSON form.
    pub fn to_bytes(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("numbers and text have a JSON form")
    }

    /// Reads a document.
    ///
    /// # Errors
    /// See [`ReadStateError`].
    pub fn from_bytes(bytes: &[u8]) -> Result<MachineState, ReadStateError> {
        /// The one field that every version has.
        #[derive(Deserialize)]
        struct Versioned {
            version: u32,
        }
        if bytes.len() > STATE_BYTES_MAX {
            return Err(ReadStateError::TooLarge { bytes: bytes.len() });
        }
        let Versioned { version } = serde_json::from_slice(bytes)?;
        if version != STATE_VERSION {
            return Err(ReadStateError::Version { found: version });
        }
        Ok(serde_json::from_slice(bytes)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> MachineState {
        MachineState {
            version: STATE_VERSION,
            memory_mib: 64,
            cpus: Vec::new(),
            vm: VmState::default(),
            devices: vec![DeviceState {
                kind: "serial".into(),
                version: 1,
                state: Hex(vec![0, 0x9f, 255]),
            }],
            saved_at_ns: 5,
            ended: None,
        }
    }

    #[test]
    fn a_state_makes_the_round_trip() {
        let bytes = sample().to_bytes();
        assert_eq!(MachineState::from_bytes(&bytes).unwrap(), sample());
        // An older monitor, which knows nothing of it, reads what has none.
        assert!(!String::from_utf8(bytes).unwrap().contains("ended"));
        let ended = MachineState {
            ended: Some(MachineEvent::Reset),
            ..sample()
        };
        let read = MachineState::from_bytes(&ended.to_bytes()).unwrap();
        assert_eq!(read, ended);
    }

    #[test]
    fn a_newer_unknown_or_damaged_state_is_refused() {
        let text = String::from_utf8(sample().to_bytes()).unwrap();
        let version = |version: u32| format!("\"version\":{version}");
        let newer = text.replacen(&version(STATE_VERSION), &version(STATE_VERSION + 1), 1);
        assert!(matches!(
            MachineState::from_bytes(newer.as_bytes()),
            Err(ReadStateError::Version { found }) if found == STATE_VERSION + 1
        ));
        for damaged in [
            text.replacen("memory_mib", "memory_gib", 1),
            text.replacen("\"009fff\"", "\"009ff\"", 1),
            text.replacen("{", "{\"extra\":1,", 1),
            text[1..].to_owned(),
        ] {
            assert!(matches!(
                MachineState::from_bytes(damaged.as_bytes()),
                Err(ReadStateError::Malformed(_))
            ));
        }
    }
}
