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
    /// The destination must have the same amount of memory.
    pub memory_mib: u64,
    /// One for each vCPU, in their order.
    pub cpus: Vec<CpuState>,
    /// Irqchip, PIT, clock.
    pub vm: VmState,
    /// One for each device, in the VM's order.
    pub devices: Vec<DeviceState>,
    /// The source's CLOCK_MONOTONIC at the save. The guest's clocks advance by the time since.
    pub saved_at_ns: u64,
    /// A shutdown, reset or failure that the source did not handle, because the cutover followed immediately.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended: Option<MachineEvent>,
}

/// One device's part.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DeviceState {
    pub kind: String,
    /// The version of its state.
    pub version: u32,
    /// The device's own encoding.
    pub state: Hex,
}

#[derive(Debug, thiserror::Error)]
pub enum ReadStateError {
    #[error("the VM state of {bytes} bytes exceeds the limit of {STATE_BYTES_MAX}")]
    TooLarge { bytes: usize },
    #[error("the VM state is damaged or has an unknown format: {0}")]
    Malformed(#[from] serde_json::Error),
    #[error(
        "the VM state has version {found}, but this monitor supports {STATE_VERSION}: upgrade this node first"
    )]
    Version { found: u32 },
}

impl MachineState {
    /// Serializes the state as JSON.
    pub fn to_bytes(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("numbers and text have a JSON form")
    }

    /// Reads a document.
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
        // The field is omitted when empty, so that an older monitor can read the state.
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
