//! Classifies a monitor's refusal to start the test guest on a disk that may contain other data.

use cluster_model::Name;
use cluster_model::node::agent::Act;
use cluster_model::node::flow::{Failure, FailureKind};
use proto::machine_file::{DISK_HAS_DATA, DISK_UNREADABLE};

use super::executor::Executor;

impl Executor {
    pub(super) fn explain_disk_with_data(&self, act: Option<&Act>, failure: Failure) -> Failure {
        match act.and_then(|act| self.vm(act.vm()).ok()) {
            Some(vm) => classify(&vm.name, failure),
            None => failure,
        }
    }
}

fn classify(name: &Name, failure: Failure) -> Failure {
    if failure.why.contains(DISK_HAS_DATA) {
        // This holds the VM, because other nodes would find the same data.
        let advice = format!(
            "{DISK_HAS_DATA}. To boot from that disk, run `clusterctl vm set {name} --firmware bios` (or uefi). To overwrite the data, run `clusterctl vm set {name} --self-check`. Then start the VM again"
        );
        Failure::new(FailureKind::NotItsDisks, advice)
    } else if failure.why.contains(DISK_UNREADABLE) {
        // The VM is not at fault, so the attempt must not count towards a crash loop.
        Failure::new(FailureKind::Storage, failure.why)
    } else {
        failure
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_data_on_the_disk_holds_the_vm() {
        for (logged, kind) in [
            (DISK_HAS_DATA, FailureKind::NotItsDisks),
            (DISK_UNREADABLE, FailureKind::Storage),
            ("out of memory", FailureKind::Host),
        ] {
            let failure = Failure::new(FailureKind::Host, format!("it exited: {logged}"));
            assert_eq!(classify(&"mail".parse().unwrap(), failure).kind, kind);
        }
    }
}
