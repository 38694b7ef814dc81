//! Holds a VM whose monitor has refused to start the test guest on a disk with other data.

use cluster_model::node::agent::Act;
use cluster_model::node::flow::{Failure, FailureKind};
use proto::machine_file::DISK_HAS_DATA;

use super::executor::Executor;

impl Executor {
    /// Replaces the monitor's log with advice, and prevents attempts on other nodes, which would find the same data.
    pub(super) fn explain_disk_with_data(&self, act: Option<&Act>, failure: Failure) -> Failure {
        let refused = act.filter(|_| failure.why.contains(DISK_HAS_DATA));
        let Some(vm) = refused.and_then(|act| self.vm(act.vm()).ok()) else {
            return failure;
        };
        let name = &vm.name;
        let advice = format!(
            "{DISK_HAS_DATA}. To boot from that disk, run `clusterctl vm set {name} --firmware bios` (or uefi). To overwrite the data, run `clusterctl vm set {name} --self-check`. Then start the VM again"
        );
        Failure::new(FailureKind::NotItsDisks, advice)
    }
}
