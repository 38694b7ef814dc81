//! Answers the requests that write and read the heartbeats of nodes.

use proto::broker as wire;
use storage_disk::heartbeat::HeartbeatSlot;
use storage_disk::store::{HeartbeatError, Store, VolumeRef};
use tonic::Status;

use crate::parse::volume;

pub(crate) async fn write(
    store: &Store,
    request: wire::WriteHeartbeatRequest,
) -> Result<wire::WriteHeartbeatReply, Status> {
    let (volume, slot) = parse(request.slot)?;
    let written = store.write_heartbeat(&volume, slot, request.data.into());
    written.await.map_err(to_status)?;
    Ok(wire::WriteHeartbeatReply {})
}

pub(crate) async fn read(
    store: &Store,
    request: wire::ReadHeartbeatRequest,
) -> Result<wire::ReadHeartbeatReply, Status> {
    let (volume, slot) = parse(request.slot)?;
    let data = store.read_heartbeat(&volume, slot).await;
    Ok(wire::ReadHeartbeatReply {
        data: data.map_err(to_status)?.map(Into::into),
    })
}

fn parse(slot: Option<wire::HeartbeatSlot>) -> Result<(VolumeRef, HeartbeatSlot), Status> {
    let slot = slot.unwrap_or_default();
    let parsed = HeartbeatSlot::try_from((slot.cluster_id, slot.number));
    let parsed = parsed.map_err(|error| Status::invalid_argument(error.to_string()))?;
    Ok((volume(slot.volume)?, parsed))
}

fn to_status(error: HeartbeatError) -> Status {
    match error {
        HeartbeatError::Unsupported | HeartbeatError::Length(_) => {
            Status::invalid_argument(error.to_string())
        }
        _ => Status::unavailable(error.to_string()),
    }
}
