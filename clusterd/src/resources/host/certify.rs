//! Retests a volume's fence: whether its server rejects writes under a former fencing token.
//!
//! `volume check` and the leader's periodic test call this. In each *swap*, the storage broker changes a test file's
//! token during a flood of writes. That yields the fence class and the *settle time*, which a new owner waits for
//! writes that the server had already accepted.

use cluster_model::{ClusterState, Command, FenceClass, Volume, VolumeRisks};
use proto::broker::{AdoptVolumeRequest, TestRisksRequest};

use super::broker::{self, Broker, BrokerError};
use super::relays::Relays;

/// The result of a fence test.
#[derive(Clone, Debug)]
pub struct Certified {
    pub fence: FenceClass,
    /// One line for each test.
    pub report: String,
    /// Updates the volume's record, if necessary.
    pub command: Option<Command>,
}

/// Enough swaps to reveal a fault that occurs once in a hundred.
pub const THOROUGH: u32 = 200;

/// The default number of swaps, for an interactive check.
pub const USUAL: u32 = 12;

/// Tests a volume's fence with at least one swap.
///
/// Fails if the volume is unreachable or belongs to another cluster. An incomplete test proves nothing, so the recorded
/// class then stays.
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
    // Treat a class that this release does not know as unfenced.
    let fence = FenceClass::parse(&tried.fence_class).unwrap_or(FenceClass::None);
    Ok(Certified {
        fence,
        command: volume.certified(fence, tried.settle_ms, swaps >= THOROUGH),
        report: tried.report,
    })
}

/// Tests a volume's encryption, and its flushes unless its cache is protected.
pub(crate) async fn test_risks(
    broker: &Broker,
    state: &ClusterState,
    volume: &Volume,
) -> Result<VolumeRisks, BrokerError> {
    let request = TestRisksRequest {
        volume: Some(broker::volume(state, volume, &Relays::default())),
        volume_uuid: volume.uuid.clone(),
        tests_flushes: !volume.has_protected_cache,
    };
    broker.test_risks(request).await
}
