//! Checks whether pass-through LUNs would survive the loss of one path.
//!
//! QEMU sends their I/O as SG_IO ioctls, which dm-multipath does not repeat on another path. QEMU does so itself if both
//! it and the kernel have `DM_MPATH_PROBE_PATHS`.

use cluster_model::ClusterState;
use cluster_model::replicated::state::QemuVersion;

use super::Finding;
use crate::resources::host::san::visible_luns;

const LINUX_MIN: (u32, u32) = (6, 16);
const QEMU_MIN: QemuVersion = QemuVersion(10, 1);

/// Checks the LUNs that this host sees and a VM would reach through the host's ports.
pub(super) fn findings(state: &ClusterState, qemu: QemuVersion) -> Vec<Finding> {
    let linux = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let visible = std::cell::LazyCell::new(visible_luns);
    let mut findings = Vec::new();
    for vm in state.vms.records() {
        let direct = vm.pc().filter(|pc| pc.san.adapters.is_empty());
        for lun in direct.into_iter().flat_map(|pc| &pc.san.luns) {
            if visible.iter().any(|(wwid, _)| *wwid == lun.wwid) {
                let has_map = visible.contains(&(lun.wwid.clone(), true));
                let subject = format!("LUN {} of {}", lun.wwid, vm.name);
                findings.push(judge(
                    &subject,
                    lun.reservations,
                    has_map,
                    linux.trim(),
                    qemu,
                ));
            }
        }
    }
    findings
}

fn judge(
    subject: &str,
    reservations: bool,
    has_map: bool,
    linux: &str,
    qemu: QemuVersion,
) -> Finding {
    let warning = |cause: &str, advice: &str| {
        let detail =
            format!("the loss of one path causes I/O errors in the guest, because {cause}");
        Finding::warning(subject, detail, advice)
    };
    let mut numbers = linux
        .split(['.', '-'])
        .map_while(|it| it.parse::<u32>().ok());
    if reservations {
        warning(
            "a LUN with reservations uses a single path",
            "give the VM a Fibre Channel adapter in each fabric",
        )
    } else if !has_map {
        warning(
            "the LUN has no multipath map",
            "configure multipath, then migrate or restart the VM",
        )
    } else if numbers.next().zip(numbers.next()) < Some(LINUX_MIN) || qemu < QEMU_MIN {
        warning(
            &format!("Linux {linux} with QEMU {qemu} does not retry on another path"),
            "use Linux 6.16 and QEMU 10.1 or later, or add the LUN as a volume instead",
        )
    } else {
        Finding::ok(
            subject,
            "QEMU retries on another path, if it was built with the headers of Linux 6.16 or later",
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_obstacle_to_path_failover_is_named() {
        for (reservations, has_map, linux, minor, expected) in [
            (false, true, "6.16-rc1", 1, "QEMU retries"),
            (false, true, "7.0.0-3-amd64", 2, "QEMU retries"),
            (false, true, "6.8.0", 1, "does not retry"),
            (false, true, "6.16.0", 0, "does not retry"),
            (false, false, "6.16.0", 1, "no multipath map"),
            (true, true, "6.16.0", 1, "single path"),
        ] {
            let finding = judge("LUN", reservations, has_map, linux, QemuVersion(10, minor));
            assert!(finding.detail.contains(expected), "{finding:?}");
        }
    }
}
