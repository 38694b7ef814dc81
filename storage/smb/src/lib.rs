//! Disks on an SMB 3 share, as sparse raw files. An exclusive open is a disk's lock, and a sign-in that names the
//! holder's session as its predecessor is an eviction.
//!
//! | Module | Purpose |
//! |---|---|
//! | `status` | Interprets the server's status codes |
//! | `layout` | The names of the files in a volume |
//! | `request` | The requests on files |
//! | `socket` | TCP connections, and the framing of SMB messages |
//! | `link` | One connection, which any doubt ends for good |
//! | `compound` | Sends several requests at once, or in parts if the server refuses |
//! | `keytab` | Reads keytab files |
//! | `kerberos` | Gets a ticket for the file server |
//! | `account` | The credentials, and the limit on bad attempts |
//! | `sign_in` | Negotiates the protocol and sets up a session |
//! | `tree` | Connects a session to the share |
//! | `anonymous` | Tests whether a client without an account can read a file |
//! | `handle` | An open file on the server |
//! | `contents` | Reads, writes and zeroes a file's bytes |
//! | `directory` | Lists, creates, renames and deletes |
//! | `token` | The file that holds a disk's fencing token |
//! | `lock` | A disk's lock, and the markers that name its holder |
//! | `disk` | An open disk |
//! | `private_file` | An open private file |
//! | `draft` | A file without a name |
//! | `limitations` | Finds what a share lacks |
//! | `session` | The operations of one sign-in |
//! | `storage` | A share with its credentials |

#![forbid(unsafe_code)]

mod account;
mod anonymous;
mod compound;
mod contents;
mod directory;
mod disk;
mod draft;
mod handle;
mod kerberos;
mod keytab;
mod layout;
mod limitations;
mod link;
mod lock;
mod private_file;
mod request;
mod session;
mod sign_in;
mod socket;
mod status;
mod storage;
mod token;
mod tree;

use std::net::IpAddr;
use std::sync::Arc;

pub use self::status::may_lock_account;

/// A share, and the account for it.
#[derive(Clone)]
pub struct SmbConfig {
    /// A name or address, without brackets.
    pub host: String,
    pub port: u16,
    pub share: String,
    /// The volume's directory in the share, separated by `/`. It may be empty.
    pub directory: String,
    /// Whether to encrypt even if the server does not ask for it. `None` encrypts if the server can.
    pub encrypts: Option<bool>,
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
pub fn open(config: SmbConfig) -> session_store::Result<Arc<dyn session_store::Storage>> {
    Ok(Arc::new(storage::SmbStorage::new(config)?))
}
