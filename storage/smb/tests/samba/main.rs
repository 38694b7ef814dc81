//! Tests the back end against real Samba servers.

mod bad_input;
mod contract;
mod fence;
mod kerberos;
mod support;
