//! Public paths of earlier releases. New code does not use them.

#[doc(hidden)]
pub use host_util::{clock, core_dump, failpoint, guests, skip, testing};
