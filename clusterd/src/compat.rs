//! Public paths of earlier releases.

#[doc(hidden)]
pub use crate::{event_logger as chronicle, host::volume_files, local_client as own_daemon};
