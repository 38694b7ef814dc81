//! Manual recovery: `clusterd recover-trust` after all certificates have expired, and [`quorum`] after most voters are
//! lost.
//!
//! Without valid certificates, nodes cannot connect to each other, so no quorum can renew them. Every node's state
//! contains the root key, encrypted with the recovery key. One voter decrypts it, creates a new issuing key and
//! certifies itself, and the other nodes then renew their certificates from that voter.

pub mod quorum;

use std::path::{Path, PathBuf};

use proto::admin::CaRotateRequest;

use crate::base::config::Config;
use crate::subcommands::local_client::{self, NoDaemon};

/// A key is one line.
const INPUT_BYTES_MAX: u64 = 4 * 1024;

#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    #[error("cannot read the recovery key from {}: {source}", path.display())]
    Read {
        path: PathBuf,
        source: std::io::Error,
    },
    #[error(transparent)]
    NoDaemon(#[from] NoDaemon),
    #[error("{0}")]
    Refused(String),
}

/// Makes the local daemon, which must be a voter, create a new issuing key. Returns instructions for the user.
pub async fn trust(config: &Config, key_file: &Path) -> Result<String, RecoverError> {
    let failed = |source| RecoverError::Read {
        path: key_file.to_owned(),
        source,
    };
    let recovery_key = user_text::file::read(key_file, INPUT_BYTES_MAX).map_err(failed)?;
    let request = CaRotateRequest {
        change: local_client::change("clusterd recover-trust"),
        recovery_key: recovery_key.trim().to_owned(),
        root: false,
        recover: true,
    };
    let made = local_client::api(config).await?.ca_rotate(request).await;
    let made = made.map_err(|status| RecoverError::Refused(status.message().to_owned()))?;
    Ok(format!(
        "this node can sign certificates again (generation {}); the other nodes will renew theirs within a minute\n  then replace the root CA, which has expired or expires soon: clusterctl cluster ca rotate --root",
        made.into_inner().generation
    ))
}
