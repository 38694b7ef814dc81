//! Tests Raft groups with real sockets and stores.

mod faults;
mod group;
mod support;
