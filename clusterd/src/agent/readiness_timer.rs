//! How long a destination is asked whether it is ready.

use std::time::{Instant, SystemTime};

use cluster_model::MigrationId;

/// Since when the destination of a migration is asked whether it is ready.
pub(super) struct ReadinessTimer {
    pub(super) migration: MigrationId,
    pub(super) begun: Instant,
    pub(super) begun_at: SystemTime,
}
