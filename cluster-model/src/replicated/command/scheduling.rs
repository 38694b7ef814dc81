//! Defines the scheduler's commands. All of them need level 3.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::ids::{LogIndex, NodeId, Token, VmId};
use crate::replicated::event::{Object, Why};
use crate::replicated::state::{DrainDeadline, Labels};

/// A change of the scheduler's records.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SchedulingCommand {
    /// Starts to drain several nodes in one entry, so that none of them receives the VMs of another.
    StartDrains {
        nodes: BTreeSet<NodeId>,
        /// The administrator's reason.
        reason: String,
        /// Whether to migrate the disks that no other node reaches.
        with_storage: bool,
        /// The time limit.
        deadline: Option<DrainDeadline>,
    },
    /// Changes a node's labels.
    SetLabels {
        node: NodeId,
        /// The labels to add or replace.
        set: Labels,
        /// The keys to remove.
        remove: BTreeSet<String>,
    },
    /// A node reports which of the bridges that VMs use it does not have.
    MissingBridges {
        node: NodeId,
        /// All that it lacks.
        bridges: BTreeSet<String>,
    },
    /// Shuts a VM down, after which it waits for a node like any VM that should run.
    Restart { vm: VmId, expects: Token, why: Why },
    /// Exempts a VM's requested start from admission control.
    Admit { vm: VmId },
    /// Ends a quarantine that has expired.
    ReleaseQuarantine { node: NodeId },
    /// Disarms failover, or extends the period for which it is disarmed.
    Disarm {
        /// The time until it is armed again.
        duration_s: u32,
    },
    /// Arms failover.
    Arm {
        /// Ends only the period that this entry began; `None`: any.
        since: Option<LogIndex>,
    },
    /// Logs the summary of a failover.
    CloseFailover {
        /// See [`crate::replicated::state::FailoverReport::index`].
        index: LogIndex,
    },
}

impl SchedulingCommand {
    pub(super) fn object(&self) -> Option<Object> {
        match self {
            SchedulingCommand::StartDrains { nodes, .. } => {
                nodes.first().copied().map(Object::Node)
            }
            SchedulingCommand::SetLabels { node, .. }
            | SchedulingCommand::MissingBridges { node, .. }
            | SchedulingCommand::ReleaseQuarantine { node } => Some(Object::Node(*node)),
            SchedulingCommand::Restart { vm, .. } | SchedulingCommand::Admit { vm } => {
                Some(Object::Vm(*vm))
            }
            SchedulingCommand::Disarm { .. }
            | SchedulingCommand::Arm { .. }
            | SchedulingCommand::CloseFailover { .. } => None,
        }
    }
}
