//! Public paths of earlier releases. New code does not use them.

#[doc(hidden)]
pub use crate::{
    machine::PostCopyPages as LatePages, machine::TransferTimes as Passage,
    options::BandwidthCap as Cap, stats::PostCopyStatus as Rest,
};
