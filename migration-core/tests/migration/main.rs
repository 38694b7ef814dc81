//! Whole migrations between two machines without a hypervisor.

mod admission;
mod capabilities;
mod cuts;
mod fake;
mod lanes;
mod missing_pages;
mod post_copy;
#[cfg(feature = "rdma")]
mod rdma;
mod reconnect;
mod recorded;
mod rig;
mod stream;
mod tls;
mod whole;
