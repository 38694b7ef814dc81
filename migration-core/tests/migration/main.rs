//! Tests complete migrations between fake VMs.

mod acknowledgements;
mod admission;
mod capabilities;
mod clock;
mod cuts;
mod fake;
mod lanes;
mod missing_pages;
mod outcomes;
mod post_copy;
#[cfg(feature = "rdma")]
mod rdma;
mod reconnect;
mod recorded;
mod rig;
mod stream;
mod tls;
