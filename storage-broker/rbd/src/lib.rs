//! Disks in a Ceph RBD pool.

/// A pool, and the client for it.
#[derive(Clone)]
pub struct RbdConfig {
    pub pool: String,
    /// Empty for the default namespace.
    pub namespace: String,
    /// The `HOST[:PORT]` of each Ceph monitor. If there is none, they come from `/etc/ceph/ceph.conf`.
    pub monitors: Vec<String>,
    /// The client's name, with or without `client.`. With a keyring, an empty one means its only client.
    pub user: String,
    /// A keyring file's contents, or a bare key.
    pub key: String,
    /// Identifies this storage broker's place, across its restarts and reboots. No other broker has the same.
    pub host_id: String,
}

/// Returns the storage of a pool. Nothing connects yet.
pub fn open(_config: RbdConfig) -> session_store::Result<std::sync::Arc<dyn session_store::Storage>> {
    Err(session_store::StoreError::NotFound)
}
