//! Disks on an SMB 3 share.

#![forbid(unsafe_code)]

use std::net::IpAddr;

/// A share, and the account for it.
#[derive(Clone)]
pub struct SmbConfig {
    /// A name or address, without brackets.
    pub host: String,
    pub port: u16,
    pub share: String,
    /// The volume's directory in the share, separated by `/`. It may be empty.
    pub directory: String,
    /// Whether to encrypt even if the server does not ask for it.
    pub encrypts: bool,
    /// The `HOST[:PORT]` of each Kerberos server. If there is none, they are looked up.
    pub kdcs: Vec<String>,
    /// The local address of all connections.
    pub source: Option<IpAddr>,
    /// `name`, `DOMAIN\name` or `name@REALM`. With a keytab, an empty one means its only principal.
    pub user: String,
    pub secret: SmbSecret,
}

/// The proof of an account.
#[derive(Clone)]
pub enum SmbSecret {
    /// For NTLMv2.
    Password(String),
    /// The contents of a keytab file, for Kerberos.
    Keytab(Vec<u8>),
}

/// Returns the storage of a share. Nothing connects yet.
pub fn open(_config: SmbConfig) -> session_store::Result<std::sync::Arc<dyn session_store::Storage>> {
    Err(session_store::StoreError::NotFound)
}
