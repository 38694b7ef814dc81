//! Parses request fields, and converts errors to gRPC statuses.

use cluster_model::ids::Token;
use proto::broker as wire;
use storage_disk::relay::RelayError;
use storage_disk::store::{ImageError, VolumeError, VolumeRef};
use storage_disk::volume::DiskPath;
use tonic::{Code, Status};

/// The limit on files per request. A VM has only a few.
const FILES_MAX: usize = 256;

pub(crate) fn volume(wire: Option<wire::Volume>) -> Result<VolumeRef, Status> {
    let wire =
        wire.ok_or_else(|| Status::invalid_argument("the request does not specify a volume"))?;
    let volume = VolumeRef::parse(&wire.url, &wire.tls_ca, &wire.cluster_id, wire.broker_uid);
    let relay = wire.relay.map(|relay| {
        storage_disk::relay::Relay::parse(&relay.address, &relay.certificate, &relay.ticket)
    });
    let malformed = |error: RelayError| Status::invalid_argument(error.to_string());
    Ok(VolumeRef {
        relay: relay.transpose().map_err(malformed)?,
        ..volume.map_err(to_status)?
    })
}

pub(crate) fn path(text: &str) -> Result<DiskPath, Status> {
    text.parse()
        .map_err(|error| to_status(VolumeError::Path(error)))
}

pub(crate) fn token(value: u32) -> Result<Token, Status> {
    if value == 0 || value >= Token::LIMIT {
        return Err(to_status(VolumeError::Token { token: value }));
    }
    Ok(Token(value))
}

pub(crate) fn files(wire: Vec<wire::File>) -> Result<Vec<(VolumeRef, DiskPath)>, Status> {
    if wire.len() > FILES_MAX {
        return Err(Status::invalid_argument(format!(
            "more than {FILES_MAX} files"
        )));
    }
    wire.into_iter()
        .map(|file| Ok((volume(file.volume)?, path(&file.path)?)))
        .collect()
}

pub(crate) fn to_status(error: VolumeError) -> Status {
    let code = match &error {
        _ if error.is_unsupported() => Code::InvalidArgument,
        VolumeError::Url(_)
        | VolumeError::Tls(_)
        | VolumeError::Path(_)
        | VolumeError::NoClusterId
        | VolumeError::BrokerUid { .. }
        | VolumeError::Token { .. }
        | VolumeError::Size { .. } => Code::InvalidArgument,
        VolumeError::Image(ImageError::Read { source, .. })
            if source.kind() == std::io::ErrorKind::NotFound =>
        {
            Code::NotFound
        }
        VolumeError::Image(_) => Code::InvalidArgument,
        VolumeError::Mount(_) => Code::Unavailable,
        VolumeError::NotFound { .. } => Code::NotFound,
        // The file belongs to another VM or a newer owner.
        VolumeError::Exists { .. } | VolumeError::NewerToken { .. } => Code::AlreadyExists,
        VolumeError::Full { .. } => Code::ResourceExhausted,
        VolumeError::Permission { .. } => Code::PermissionDenied,
        VolumeError::Busy { .. } | VolumeError::Replaced { .. } | VolumeError::Restarted { .. } => {
            Code::Aborted
        }
        VolumeError::NotAdopted { .. }
        | VolumeError::OtherCluster { .. }
        | VolumeError::BadIdentity { .. }
        | VolumeError::Device(_)
        | VolumeError::Claim(_)
        | VolumeError::Verify(_) => Code::FailedPrecondition,
        VolumeError::ReadOnly { .. } | VolumeError::Nfs { .. } | VolumeError::Io { .. } => {
            Code::Unavailable
        }
    };
    Status::new(code, error.to_string())
}

#[cfg(test)]
mod tests {
    use storage_disk::nfs::{NfsError, Status as NfsStatus};

    use super::*;

    #[test]
    fn file_too_large_is_a_permanent_error() {
        let answer = |status| {
            to_status(VolumeError::Nfs {
                volume: "nfs://nas/a".into(),
                what: "create a disk".into(),
                source: NfsError::Status {
                    procedure: "SETATTR",
                    status,
                },
            })
        };
        assert_eq!(
            answer(NfsStatus::NFS3ERR_FBIG).code(),
            Code::InvalidArgument
        );
        assert_eq!(answer(NfsStatus::NFS3ERR_JUKEBOX).code(), Code::Unavailable);
    }
}
