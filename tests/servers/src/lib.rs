//! Real storage servers for tests and benchmarks, on the loopback interface of a private network namespace.
//!
//! | Module | Purpose |
//! |---|---|
//! | `host` | Namespaces, and programs that end with the test |
//! | `ceph` | A Ceph cluster with one monitor and one OSD |
//! | `samba` | Samba as a file server, or as an Active Directory domain controller |

pub mod ceph;
pub mod host;
pub mod samba;
