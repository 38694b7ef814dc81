//! Powers off the hosts of lost nodes whose VMs cannot fail over until then.
//!
//! Directories and block devices cannot reject a former owner's writes, so an expired lease is not enough there. On the
//! leader, this task runs the host's configured fence agent, and proposes `HostOff` only after the agent has confirmed
//! the power state. The command names the node's incarnation, so it cannot apply to a host that has since registered
//! after a reboot.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cluster_model::ownership::fencing::Unfenced;
use cluster_model::{ClusterState, Command, Node, Object, Severity, Why};

use super::{leads, propose};
use crate::base::config::Config;
use crate::base::log::Log;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const RETRY_INTERVAL: Duration = Duration::from_secs(15);

/// Fences one host at a time while this node leads. Each agent call has a timeout.
pub async fn run(log: Log, config: Arc<Config>) {
    if config.fence.is_empty() {
        return;
    }
    let mut led = 0;
    // The time of the last attempt for each host.
    let mut tried: BTreeMap<Unfenced, tokio::time::Instant> = BTreeMap::new();
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        if !leads(&log, &mut led).await {
            continue;
        }
        let state = log.state();
        let wanted = state.to_switch_off();
        tried.retain(|host, _| wanted.contains(host));
        for host in wanted {
            let Some(node) = state.nodes.get(&host.node) else {
                continue;
            };
            // While the previous agent ran, this host may have returned, or the leader may have changed.
            if !leads(&log, &mut led).await || !log.state().to_switch_off().contains(&host) {
                break;
            }
            let is_first = !tried.contains_key(&host);
            if tried
                .get(&host)
                .is_some_and(|at| at.elapsed() < RETRY_INTERVAL)
            {
                continue;
            }
            let outcome = switch_off(&config, &state, node).await;
            tried.insert(host, tokio::time::Instant::now());
            let command = match outcome {
                Ok(says) => Command::HostOff {
                    node: host.node,
                    incarnation: host.incarnation,
                    says,
                },
                Err(error) => {
                    tracing::warn!(node = %node.name, %error, "cannot confirm that the node's host is off");
                    if !is_first {
                        continue;
                    }
                    Command::Note {
                        objects: vec![Object::Node(host.node)],
                        severity: Severity::Error,
                        kind: "node.not-fenced".into(),
                        detail: format!(
                            "cannot confirm that the host of {} is off: {error}",
                            node.name
                        ),
                        why: Why::rule(
                            "VMs on unfenced storage fail over only after their host is powered off",
                        ),
                    }
                }
            };
            propose(&log, led, &state, "fencing", command).await;
        }
    }
}

/// Runs the agent that is configured under the node's name or a former one, and describes the outcome.
async fn switch_off(config: &Config, state: &ClusterState, node: &Node) -> Result<String, String> {
    let Some(agent) = state.configured_for(node, &config.fence) else {
        return Err(format!(
            "the leader's clusterd.toml has no [fence.{0}]; power the host off, then run: clusterctl node confirm-off {0}",
            node.name
        ));
    };
    tracing::warn!(node = %node.name, agent = agent.name(), "powering off the node's host");
    let outcome = agent.switch_off().await;
    outcome.map_err(|error| error.to_string())?;
    Ok(format!(
        "{} powered it off and confirmed that it is off",
        agent.name()
    ))
}
