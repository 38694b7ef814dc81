//! Builds the view of Ceph's health, redundancy and recovery.

use cluster_model::ceph::CephObservation;
use proto::admin::CephStatus;

/// Keeps only the pool's settings of an outdated report.
pub(in crate::api::admin) fn status(observation: &CephObservation) -> CephStatus {
    let (current, pool) = (observation.current(), observation.report.pool.as_ref());
    let health = current.and_then(|it| it.health.clone()).unwrap_or_default();
    let recovery = current.and_then(|it| it.recovery.as_ref());
    CephStatus {
        health: health.status,
        health_checks: health.checks.into_values().collect(),
        copies: pool.map_or(0, |it| it.size),
        copies_min: pool.map_or(0, |it| it.min_size),
        warning: pool
            .and_then(|it| it.redundancy_warning())
            .unwrap_or_default(),
        placement_groups: recovery.map_or(0, |it| it.groups),
        clean_placement_groups: recovery.map_or(0, |it| it.clean_groups),
        recovery_bytes_s: recovery.map_or(0, |it| it.bytes_s),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_silent_ceph_is_not_shown_as_healthy() {
        let mut observation = CephObservation::default();
        let report = std::sync::Arc::make_mut(&mut observation.report);
        report.health.get_or_insert_default().status = "HEALTH_OK".into();
        report.pool.get_or_insert_default().min_size = 1;
        assert_eq!(status(&observation).health, "HEALTH_OK");
        observation.age_ms = 60_000;
        let view = status(&observation);
        assert!(view.health.is_empty() && view.warning.contains("min_size 1"));
    }
}
