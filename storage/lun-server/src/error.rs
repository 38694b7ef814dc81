//! The errors of a LUN's server.

use std::io;
use std::path::PathBuf;

use lun_layout::LunError;
use storage_disk::device::DeviceError;
use storage_disk::lun::wire::Failure;

pub(crate) type Result<T> = std::result::Result<T, ServerError>;

/// A failure to use a LUN.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ServerError {
    #[error(transparent)]
    Device(#[from] DeviceError),
    #[error(transparent)]
    Layout(LunError),
    #[error("the device failed: {0}")]
    Io(#[from] io::Error),
    #[error(
        "{} is in use on this host: it is mounted, a path of a multipath device, another volume, or still has writes of an exited storage broker queued (see: lsblk, multipath -ll)",
        .0.display()
    )]
    InUse(PathBuf),
    #[error("the device has no SCSI persistent reservations on this host")]
    NoReservations,
    #[error(
        "the array has not kept this host's key or the reservation; check it with: sg_persist --read-full-status DEVICE"
    )]
    NotRegistered,
    #[error(
        "the array refuses this host's writes ({0}); check that the LUN is mapped read-write, and the host's keys: sg_persist --read-full-status DEVICE"
    )]
    WritesRefused(io::Error),
    #[error(
        "the array lists this host's key, but refuses its writes through {}; check the keys: sg_persist --read-full-status DEVICE",
        .0.join(", ")
    )]
    PathsRefused(Vec<String>),
    #[error("the array has not removed the keys of evicted hosts")]
    NotPreempted,
    #[error(
        "only other hosts are registered with the LUN, so another cluster is using it; if they are off for good, remove their keys with: sg_persist --out --clear"
    )]
    TakenOver,
    #[error("the device holds the disks of a `lun:` volume; add it with `lun:`, or erase it first")]
    HasLayout,
    #[error("the cluster did not answer: {0}")]
    Log(String),
    #[error("the cluster has retired this host's key")]
    Retired,
}

impl From<LunError> for ServerError {
    fn from(error: LunError) -> ServerError {
        match error {
            LunError::Io(error) => ServerError::Io(error),
            error => ServerError::Layout(error),
        }
    }
}

impl From<ServerError> for Failure {
    fn from(error: ServerError) -> Failure {
        let reason = error.to_string();
        match error {
            ServerError::Layout(LunError::Full) => Failure::Full,
            ServerError::Layout(LunError::NotFound) => Failure::NotFound,
            ServerError::Layout(LunError::Damaged(_)) => Failure::Damaged(reason),
            ServerError::Layout(
                LunError::Name | LunError::FileSize | LunError::OutOfRange { .. },
            ) => Failure::Invalid(reason),
            _ => Failure::Unavailable(reason),
        }
    }
}
