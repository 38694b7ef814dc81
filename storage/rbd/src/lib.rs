//! Disks in a Ceph RBD pool. Each disk is an ordinary image, and each session is one librados client.
//!
//! | Module | Purpose |
//! |---|---|
//! | `ffi` | A safe interface to librados and librbd, which are loaded on first use |
//! | `config` | The settings of a pool, and their validation |
//! | `sign_in` | Configures and connects a client |
//! | `connection` | One session's client: deadlines, errors and its end |
//! | `catalog` | RBD's directory and image headers, with the token |
//! | `liveness` | Decides whether a former client can still send a write |
//! | `registry` | The list of Baton's clients |
//! | `blocklist` | The cluster's blocklist |
//! | `eviction` | Takes a lock away from another session |
//! | `removal` | Deletes images |
//! | `lock` | A disk's lock and the record of its holder |
//! | `reader` | Reads an image without its lock |
//! | `disk` | An open disk |
//! | `disk_draft` | A new disk |
//! | `chunks` | The contents of a private file |
//! | `index` | The names of private files |
//! | `private` | An open private file, and the draft of one |
//! | `report` | A pool's capacity, and what the key may do |
//! | `tidy` | Removes what ended sessions have left |
//! | `session` | Implements the storage and its sessions |
//! | `inquiry` | Questions about the Ceph cluster, and `noout` |

mod blocklist;
mod catalog;
mod chunks;
mod config;
mod connection;
mod disk;
mod disk_draft;
mod eviction;
mod ffi;
mod index;
mod inquiry;
mod liveness;
mod lock;
mod private;
mod reader;
mod registry;
mod removal;
mod report;
mod session;
mod sign_in;
mod tidy;

use std::sync::Arc;

pub use config::RbdConfig;
pub use inquiry::Inquirer;

/// Returns the storage of a pool. Nothing connects yet.
///
/// # Errors
/// [`session_store::StoreError::Invalid`] for a malformed name, user or key.
pub fn open(config: RbdConfig) -> session_store::Result<Arc<dyn session_store::Storage>> {
    let pool = connection::Pool::new(config::Settings::new(config)?);
    Ok(Arc::new(session::RbdStorage(Arc::new(pool))))
}
