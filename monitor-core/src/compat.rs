//! Public paths of earlier releases. New code does not use them.

#[doc(hidden)]
pub use crate::{config as told, dedicated_runtime as apart};
