//! The confinement that the daemon sets up before a monitor starts: its user, cgroup limits and PID namespace. The
//! monitor drops further privileges itself, after it has opened its files.
//!
//! A measure that cannot be applied does not prevent a VM from starting. It is passed to the monitor as a [`Measure`],
//! which appears in the monitor's status and in `clusterctl node check`.

mod namespace;

use std::path::Path;

use cluster_model::VmId;

use super::cgroups::{Groups, Limits};
use crate::base::option_types;

pub use proto::machine_file::Confinement;

pub use namespace::{can_separate, in_own_pid_namespace};

/// Confines the monitors of one node.
#[derive(Clone, Debug)]
pub struct Confiner {
    is_root: bool,
    uids: option_types::UidRange,
    pub groups: Groups,
}

impl Confiner {
    /// Detects the confinement that this host supports.
    pub fn of_host(uids: option_types::UidRange, data_dir: &Path) -> Confiner {
        Confiner {
            is_root: nix::unistd::geteuid().is_root(),
            uids,
            groups: Groups::of_host(data_dir),
        }
    }

    /// Returns the uid for programs that parse guests' data, if the daemon can change its user. No VM has the ID 0.
    pub(crate) fn helper_uid(&self) -> Option<u32> {
        self.is_root.then(|| self.uids.of(VmId(0)))
    }

    /// Creates the control groups of the monitor `name`, and returns the confinement for its configuration.
    pub fn prepare(&self, name: &str, vm: VmId, limits: &Limits) -> Confinement {
        Confinement {
            // Without a uid, the monitor reports the missing measure itself.
            uid: self.is_root.then(|| self.uids.of(vm)),
            measures: self.groups.make(name, limits),
        }
    }
}
