//! Converts a VM's scheduling policy between the API and the replicated state, whose fields have the same names.

use cluster_model::SchedulingPolicy;
use proto::admin as wire;
use serde_json::{Value, json};
use tonic::Status;

use crate::api::admin::error::invalid;

pub(in crate::api::admin) fn parse(
    policy: Option<wire::SchedulingPolicy>,
) -> Result<SchedulingPolicy, Status> {
    let policy = policy.unwrap_or_default();
    if policy
        .start_order
        .is_some_and(|order| order > u16::MAX.into())
    {
        return Err(invalid(format!(
            "scheduling.start_order: use 0 to {}",
            u16::MAX
        )));
    }
    serde_json::from_value(json!(policy)).map_err(|error| invalid(format!("scheduling: {error}")))
}

/// Only the fields that differ from their defaults; `None` if none does.
pub(in crate::api::admin) fn of(policy: &SchedulingPolicy) -> Option<wire::SchedulingPolicy> {
    let (Value::Object(mut fields), default) = (json!(policy), json!(SchedulingPolicy::default()))
    else {
        return None;
    };
    fields.retain(|name, value| default[name] != *value);
    serde_json::from_value(Value::Object(fields))
        .ok()
        .filter(|_| *policy != SchedulingPolicy::default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_trip_omits_only_defaults() {
        let written = wire::SchedulingPolicy {
            drain: Some("with-storage".into()),
            auto_migrate: Some(false),
            preemptible: Some(true),
            start_order: Some(2),
            ready: Some("agent".into()),
            ready_delay_s: Some(3),
            ready_timeout_s: Some(4),
            isolation_response: Some("keep".into()),
            isolation_delay_s: Some(0),
        };
        assert_eq!(
            of(&parse(Some(written.clone())).unwrap()),
            Some(written.clone())
        );
        assert_eq!(of(&parse(None).unwrap()), None);
        let misspelt = parse(Some(wire::SchedulingPolicy {
            drain: Some("cold".into()),
            ..written
        }));
        assert!(misspelt.unwrap_err().message().contains("`shutdown`"));
    }
}
