//! Connects a `clusterd` subcommand to this host's daemon through its local socket.

use std::path::PathBuf;

use proto::admin::Change;
use proto::admin::admin_client::AdminClient;
use tonic::transport::Channel;

use crate::base::config::Config;

#[derive(Debug, thiserror::Error)]
#[error(
    "no clusterd answers at {}: {why}\n  try: systemctl start clusterd, then repeat this command; if the daemon uses another --data-dir, specify it here too", socket.display()
)]
pub struct NoDaemon {
    pub socket: PathBuf,
    pub why: std::io::Error,
}

/// Connects to the local daemon's admin API.
pub async fn api(config: &Config) -> Result<AdminClient<Channel>, NoDaemon> {
    let socket = config.admin_socket();
    match tokio::net::UnixStream::connect(&socket).await {
        Ok(_) => Ok(AdminClient::new(proto::unix::channel(socket))),
        Err(why) => Err(NoDaemon { socket, why }),
    }
}

/// Creates the metadata of a change, with a new request ID.
pub fn change(reason: &str) -> Option<Change> {
    Some(Change {
        request_id: uuid::Uuid::new_v4().to_string(),
        reason: reason.into(),
        actor: String::new(),
        clear: Vec::new(),
    })
}
