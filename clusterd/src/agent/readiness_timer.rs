//! Tracks how long the source has been polling a migration's destination for readiness.

use std::time::{Instant, SystemTime};

use cluster_model::MigrationId;

/// Records when the source began to poll a migration's destination for readiness.
pub(super) struct ReadinessTimer {
    pub(super) migration: MigrationId,
    pub(super) begun: Instant,
    pub(super) begun_at: SystemTime,
}
