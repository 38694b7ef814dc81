//! A byte stream over RDMA, for hosts whose network cards transfer messages without the kernel.
//!
//! Two connected peers [`agree`] on RDMA over their connection and continue with an [`RdmaStream`]. If either has no device for its
//! address, or a test message is lost, they keep the original connection. The transport is RoCE v2 with reliable-connected queue pairs
//! and posted receive buffers ([`credits`]). Neither side can read or write the other's memory directly.
//!
//! This crate does not encrypt: TLS runs over the stream, as it does over TCP.
//!
//! | Module | Purpose |
//! |---|---|
//! | `verbs` | Safe wrappers for libibverbs |
//! | `credits` | Flow control |
//! | `offer` | The negotiation message |
//! | `queue` | Asynchronous completions |
//! | `path` | Negotiates and tests an RDMA path |
//! | `stream` | The byte stream |

mod credits;
mod offer;
mod path;
mod queue;
mod stream;
mod verbs;

pub use path::{DeviceAddress, Devices, Path, Turn, agree};
pub use stream::RdmaStream;
pub use verbs::{DeviceList, Unavailable};
