//! Converts between protobuf messages and JSON.

mod mask;
mod read;
mod write;

pub use mask::Mask;
pub use read::{from_text, merge};
pub use write::to_vec;
