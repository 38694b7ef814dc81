//! Entry points for the fuzzers. Other code must not use them.

use cluster_model::ids::Token;
use proto::broker as wire;
use storage_disk::store::VolumeRef;
use storage_disk::volume::DiskPath;
use tonic::Status;

/// Parses a request's files and token, as the broker's methods do.
pub fn broker_request(
    files: Vec<wire::File>,
    token: u32,
) -> Result<(Vec<(VolumeRef, DiskPath)>, Token), Status> {
    Ok((crate::parse::files(files)?, crate::parse::token(token)?))
}
