//! Storage and directory servers for tests and benchmarks. The real ones listen on the loopback interface of a private
//! network namespace.
//!
//! | Module | Purpose |
//! |---|---|
//! | `host` | Namespaces, and programs that end with the test |
//! | `array` | A mock SCSI array with persistent reservations and hanging paths |
//! | `ceph` | A Ceph cluster with one monitor and one OSD, or with one of each on several hosts |
//! | `samba` | Samba as a file server, or as an Active Directory domain controller |
//!
//! The program `test-domain` runs a [`samba::Directory`] for tests in other languages. It needs root, prints one line of
//! JSON when the server is ready, and stops when its standard input closes.

pub mod array;
pub mod ceph;
pub mod host;
pub mod samba;
