//! Ends a copy before it fills a volume, because the check at its start knew neither its exact size nor other writers.

use std::time::Duration;

use cluster_model::operations::Task;

use super::{Attempt, Fault};

/// Longer than the interval of volume probes, so that the first check sees no probe from before the operation.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Waits until a volume that the operation writes has only its reserve left.
pub(super) async fn shortage(attempt: &Attempt) -> Fault {
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let (Ok(operation), state) = (attempt.current(), attempt.member.state()) else {
            continue;
        };
        if matches!(&operation.task, Task::Restore { options, .. } if options.skips_space_check) {
            continue;
        }
        let has_disks = |volume: &_| {
            state
                .vms
                .records()
                .flat_map(|vm| &vm.disks)
                .any(|disk| disk.volume == *volume)
        };
        let backups = match operation.task {
            Task::Backup { to, .. } => to.filter(has_disks),
            _ => None,
        };
        let replaces =
            matches!(&operation.task, Task::Restore { options, .. } if options.replaces.is_some());
        let files = operation.files.iter().filter(|file| !file.complete);
        for volume in files.map(|file| file.volume).chain(backups) {
            if let Err(shortage) = attempt.member.host.check_space(&state, volume, replaces) {
                return Fault::permanent("E-STORAGE", shortage.to_string());
            }
        }
    }
}
