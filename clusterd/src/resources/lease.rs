//! Renews and grants node leases, and handles the reports that travel with heartbeats.
//!
//! A node may run VMs only until its lease deadline. Each VM's monitor process holds a copy of the deadline and pauses
//! the guest by itself. The leader declares a node lost, which lets its VMs restart elsewhere, only after every lease
//! granted to it has expired. [`crate::resources::node_lease`] stores this node's lease.
//!
//! ```text
//!  heartbeat       the node registers, renews its lease and passes each renewal to its monitors
//!  announcement    a node that has moved tells its peers, so that it can register
//!  ceph_store      the latest reports from Ceph, which the leader keeps
//!  cpu_histories   the long-term CPU statistics of this node's VMs
//!  deadlines       extends the monitors' deadlines, and shortens them after a planned absence
//!  disarm          lets the VMs run without renewals while failover is disarmed
//!  leader          the leader grants leases, and declares silent nodes lost
//!  load_store      the CPU histories and link speeds that the leader keeps
//!  qemu_detection  probes QEMU without delaying the registration
//!  removal         a node without a lease asks the voters whether it was removed
//!  report          the status that a node sends with each heartbeat
//!  report_store    the reports that the leader keeps
//!  storage         lets monitors use storage leases, and writes this node's heartbeat to shared volumes
//!  isolation       the leader reads those heartbeats, and decides which VMs a silent node keeps
//!  revocation      stops VMs that run on after they were taken from their node
//!  thread          the thread on which both kinds of heartbeat are sent
//! ```

pub(crate) mod announcement;
pub(crate) mod ceph_store;
pub(crate) mod cpu_histories;
mod deadlines;
pub mod disarm;
pub mod heartbeat;
pub(crate) mod isolation;
pub mod leader;
pub(crate) mod load_store;
mod qemu_detection;
pub(crate) mod removal;
pub mod report;
mod report_store;
pub(crate) mod revocation;
pub(crate) mod storage;
mod storage_heartbeat;
pub(crate) mod thread;

#[cfg(test)]
mod tests;
