//! Retests a volume's fence through the storage broker.

use cluster_model::{ClusterState, Command, FenceClass, Volume};
use proto::broker::AdoptVolumeRequest;

use super::broker::{self, Broker, BrokerError};
use super::relays::Relays;

/// What a trial showed.
#[derive(Clone, Debug)]
pub struct Certified {
    /// The class, as the volume has it now.
    pub fence: FenceClass,
    /// One line a trial.
    pub report: String,
    /// What is to be written down of it.
    pub command: Option<Command>,
}

/// Swaps of a token under a flood of writes that a thorough trial makes: enough to see what happens once in a hundred.
pub const THOROUGH: u32 = 200;

/// As many as somebody waits for.
pub const USUAL: u32 = 12;

/// Tries the fence of a volume with so many swaps, one at least. A server that does not answer to the end has shown nothing: what was
/// known of it stands.
///
/// # Errors
/// When the volume is not reached, or is not this cluster's any more.
pub async fn certify(
    broker: &Broker,
    state: &ClusterState,
    volume: &Volume,
    swaps: u32,
) -> Result<Certified, BrokerError> {
    let request = AdoptVolumeRequest {
        volume: Some(broker::volume(state, volume, &Relays::default())),
        volume_uuid: volume.uuid.clone(),
        swaps,
    };
    let tried = broker.adopt_volume(request).await?;
    // A class that this release does not know keeps nobody out, as far as it knows.
    let fence = FenceClass::parse(&tried.fence_class).unwrap_or(FenceClass::None);
    Ok(Certified {
        fence,
        command: volume.certified(fence, tried.settle_ms, swaps >= THOROUGH),
        report: tried.report,
    })
}
