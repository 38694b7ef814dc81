//! Tracks how long the source has been polling a migration's destination for readiness, for the migration's trace.

use std::time::{Instant, SystemTime};

use cluster_model::MigrationId;

pub(super) struct ReadinessTimer {
    pub(super) migration: MigrationId,
    pub(super) begun: Instant,
    pub(super) begun_at: SystemTime,
}
