//! The client for Active Directory and other LDAP directories. It finds accounts and their groups, and tests passwords.

pub(crate) mod client;
pub(crate) mod connection;
pub(crate) mod error;
pub(crate) mod groups;
pub(crate) mod people;
pub(crate) mod server;
pub(crate) mod tree;
