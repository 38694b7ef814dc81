//! Passes the load statistics that the balancer needs between this node and the leader.

mod link_test;
pub(crate) mod sharing;
