//! The options of `vm create` and `vm set` for drains, load balancing, start order and isolation.

use proto::admin::{SchedulingPolicy, VmSpec};

use crate::span;
use crate::value_error::ValueError;

#[derive(Debug, Default, PartialEq, clap::Args)]
#[command(next_help_heading = "Scheduling")]
pub(super) struct SchedulingArgs {
    /// How the VM leaves a node that is drained. Default: live.
    ///
    /// `live` migrates it. `with-storage` also moves disks that no other node can access. `shutdown`
    /// restarts it on another node. `stay` leaves it running there.
    #[arg(long, value_name = "STRATEGY", value_parser = ["live", "with-storage", "shutdown", "stay"])]
    drain_strategy: Option<String>,
    /// Allow migrations that balance the load, repair a rule or make room. Default: true.
    #[arg(long, value_name = "BOOL")]
    auto_migrate: Option<bool>,
    /// Allow shutting the VM down to make room for a VM of higher priority. Default: false.
    #[arg(long, value_name = "BOOL")]
    preemptible: Option<bool>,
    /// Start the VM after the starting VMs with a lower number are ready. Default: 0, which takes
    /// no part in the order.
    #[arg(long, value_name = "NUMBER")]
    start_order: Option<u16>,
    /// When the VM counts as ready: once it runs, or once its guest agent answers. Default: running.
    #[arg(long, value_name = "WHEN", value_parser = ["running", "agent"])]
    ready: Option<String>,
    /// The time that the VM must run before it counts as ready, such as 30s. Default: 0.
    #[arg(long, value_name = "DURATION", value_parser = delay_s)]
    ready_delay: Option<u32>,
    /// The longest that later VMs wait for this one, up to 1h. Default: 2m.
    #[arg(long, value_name = "DURATION", value_parser = span::timeout_s)]
    ready_timeout: Option<u32>,
    /// Keep the VM running or restart it elsewhere when its node is isolated. Default: cluster, which
    /// follows the settings isolation_response and isolation_delay_s.
    #[arg(long, value_name = "RESPONSE", value_parser = ["keep", "restart", "cluster"])]
    isolation_response: Option<String>,
    /// How long the VM's node must be isolated before the VM is restarted, such as 2m. Default: the
    /// cluster setting.
    #[arg(long, value_name = "DURATION", value_parser = delay_s)]
    isolation_delay: Option<u32>,
}

fn delay_s(text: &str) -> Result<u32, ValueError> {
    match text {
        "0" | "0s" => Ok(0),
        _ => span::timeout_s(text),
    }
}

impl SchedulingArgs {
    pub(super) fn are_given(&self) -> bool {
        *self != SchedulingArgs::default()
    }

    pub(super) fn apply(&self, spec: &mut VmSpec) {
        if !self.are_given() {
            return;
        }
        let mut old = spec.scheduling.take().unwrap_or_default();
        let mut response = self.isolation_response.clone();
        if response.take_if(|it| it == "cluster").is_some() {
            (old.isolation_response, old.isolation_delay_s) = (None, None);
        }
        spec.scheduling = Some(SchedulingPolicy {
            drain: self.drain_strategy.clone().or(old.drain),
            auto_migrate: self.auto_migrate.or(old.auto_migrate),
            preemptible: self.preemptible.or(old.preemptible),
            start_order: self.start_order.map(u32::from).or(old.start_order),
            ready: self.ready.clone().or(old.ready),
            ready_delay_s: self.ready_delay.or(old.ready_delay_s),
            ready_timeout_s: self.ready_timeout.or(old.ready_timeout_s),
            isolation_response: response.or(old.isolation_response),
            isolation_delay_s: self.isolation_delay.or(old.isolation_delay_s),
        });
    }
}

/// The fields that are set, for `vm show`.
pub(super) fn describe(policy: &SchedulingPolicy) -> String {
    let fields = serde_json::json!(policy);
    let fields = fields.as_object().into_iter().flatten();
    let words =
        fields.map(|(name, value)| format!("{name}={}", value.to_string().trim_matches('"')));
    words.collect::<Vec<_>>().join(" ")
}
