//! `clusterd announce`: gives this node's new address to peers that have new addresses too.
//!
//! The command presents the node's certificate and changes no file, so the daemon can keep running. The peers then
//! contact the daemon, which continues by itself.

use std::path::PathBuf;

use crate::base::config::Config;
use crate::member::NodeError;
use crate::node::kept_identity;
use crate::resources::certificates::{CertificateStore, CertificateStoreError};
use crate::resources::lease::announcement;
use crate::resources::net::{AddressError, Dialer};
use crate::resources::trust::deepest;

#[derive(Debug, thiserror::Error)]
pub enum AnnounceError {
    #[error(transparent)]
    Node(#[from] NodeError),
    #[error("the node in {} is not in a cluster", .0.display())]
    NoMember(PathBuf),
    #[error(transparent)]
    Certificates(#[from] CertificateStoreError),
    #[error(transparent)]
    Address(#[from] AddressError),
    #[error("{0} is this node's own address; specify the address of another node")]
    OwnAddress(String),
    #[error(
        "cannot announce this node to {address}: {why}\n  try: start clusterd on both hosts, and check their `listen` addresses and firewalls"
    )]
    Unreachable { address: String, why: String },
}

/// Announces this node's configured address to the node at `peer` and to the voters that it knows. Returns a summary.
pub async fn run(config: &Config, peer: &str) -> Result<String, AnnounceError> {
    let (data_dir, address) = (&config.data_dir, peer.to_owned());
    if proto::address::host_port(peer).is_none() {
        return Err(AddressError { address }.into());
    }
    let me = kept_identity(data_dir)?.ok_or_else(|| AnnounceError::NoMember(data_dir.clone()))?;
    let dialer = Dialer::new(config.source_address(), CertificateStore::open(data_dir)?);
    let peers = vec![address.clone()];
    let answers = announcement::announce(&dialer, me, &config.advertise, peers).await;
    match answers.get(peer) {
        Some(Ok(reply)) if reply.node_id != me.0 => {}
        Some(Err(status)) => {
            let why = deepest(status);
            return Err(AnnounceError::Unreachable { address, why });
        }
        Some(Ok(_)) | None => return Err(AnnounceError::OwnAddress(address)),
    }
    let others = answers.values().flatten().filter(|it| it.node_id != me.0);
    let names: Vec<&str> = others.map(|reply| reply.name.as_str()).collect();
    Ok(format!(
        "✔ announced {} to {}; the cluster records the address when it has a quorum: clusterctl node list",
        config.advertise,
        names.join(", ")
    ))
}
