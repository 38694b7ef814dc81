//! Public paths of earlier releases. New code does not use them.

#[doc(hidden)]
pub use crate::{path::DeviceAddress as Place, verbs::DeviceList as Found};
