//! Checks the parts that a node can run without: fence agents, sign-in providers, the webhook and certificates.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use cluster_model::ClusterState;

use super::Finding;
use crate::base::config::Config;
use crate::base::faults::{self, Faults, OptionalPart};
use crate::base::fencing::{FenceAgent, Power, Probe, Probes};
use crate::base::option_types::WebhookConfig;

/// Tests the fence agents, and lists the known faults.
pub(crate) async fn check(
    config: &Config,
    state: &ClusterState,
    (own, probes): (&Faults, &Probes),
    now_ms: u64,
) -> Vec<Finding> {
    let probed = probes.run(&config.fence).await;
    let agents = (config.fence.iter()).map(|(node, it)| fence_agent(node, it, probed.get(node)));
    let faults = (own.failing_parts().into_iter())
        // Each agent has a finding of its own.
        .filter(|fault| fault.subject != OptionalPart::FenceAgent.name())
        .chain(own.expiring_certificates(now_ms))
        .chain(faults::expiring_in_state(state, now_ms));
    let faults = faults.map(|it| Finding::warning(it.subject, it.cause, it.remedy));
    agents.chain(faults).collect()
}

fn fence_agent(node: &str, agent: &FenceAgent, probe: Option<&Probe>) -> Finding {
    let (name, program) = (format!("fence agent for {node}"), agent.name());
    match probe {
        Some(Ok(Power::On)) => Finding::ok(name, format!("{program} reports that the host is on")),
        Some(Ok(Power::Off)) => Finding::warning(
            name,
            format!("{program} reports that the host is off"),
            format!("if {node} is running, [fence.{node}] addresses another host: correct it"),
        ),
        Some(Err(cause)) => Finding::warning(
            name,
            cause.as_str(),
            format!(
                "check the device and [fence.{node}] in clusterd.toml; this result is reused for a minute"
            ),
        ),
        None => Finding::warning(name, "its test is still running", "repeat this check"),
    }
}

/// Warns if every user of the host can read a secret in the configuration file.
pub fn exposed_secrets(config: &Config, file: &Path) -> Option<Finding> {
    let has_secret = config.fence.values().any(FenceAgent::has_secret)
        || config.alert_webhook.iter().any(WebhookConfig::has_secret);
    let is_public = file.metadata().ok()?.permissions().mode() & 0o004 != 0;
    (has_secret && is_public).then(|| {
        Finding::warning(
            "permissions",
            "every user of this host can read the webhook URL or a fence password",
            format!("chmod 600 {}", file.display()),
        )
    })
}
