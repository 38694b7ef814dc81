//! The block device's saved state, which is only its transport: the destination reopens the disk.

use super::Block;
use crate::builtin::devices::virtio::mmio::TransportState;
use crate::builtin::devices::{Migratable, StateError, decode_state, encode_state};

/// The version that is written.
pub const VERSION: u32 = 1;

/// Saves a quiesced device.
pub fn save(block: &Block) -> Result<Vec<u8>, StateError> {
    encode_state(&block.kind(), &block.transport.save()?)
}

/// Restores a device.
pub fn restore(block: &Block, version: u32, state: &[u8]) -> Result<(), StateError> {
    if version != VERSION {
        return Err(StateError::Version {
            kind: block.kind(),
            found: version,
            known: VERSION,
        });
    }
    let state: TransportState = decode_state(&block.kind(), state)?;
    block.transport.restore(&state)
}
