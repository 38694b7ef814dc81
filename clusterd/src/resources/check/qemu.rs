//! Checks this host's QEMU, and compares it with what the node registered.

use cluster_model::replicated::state::HardwareFacts;
use cluster_model::{Firmware, QemuFacts};

use super::Finding;
use crate::resources::host::monitors::HelperError;

/// Compares the installed QEMU (`now`) with the registered one.
pub(super) fn judge(now: Result<&QemuFacts, &String>, registered: Option<&QemuFacts>) -> Finding {
    const NAME: &str = "qemu";
    let mut comparable = now.ok().cloned();
    // Below level 3 the log has no hardware facts.
    if let (Some(now), Some(registered)) = (&mut comparable, registered)
        && registered.hardware == HardwareFacts::default()
    {
        now.hardware = HardwareFacts::default();
    }
    // Below level 4 it lacks these.
    if let (Some(now), Some(registered)) = (&mut comparable, registered)
        && registered.hardware.cpu_catalog.is_none()
    {
        (now.hardware.cpu_catalog, now.hardware.lacks_vhost_net) = (None, false);
        now.hardware.huge_pages = registered.hardware.huge_pages;
    }
    if comparable.as_ref() != registered {
        let what = "QEMU, its firmware, swtpm, vhost-net, the huge page pool or the CPU has changed since clusterd started";
        return Finding::warning(NAME, what, "systemctl restart clusterd; VMs keep running");
    }
    let facts = match now {
        Ok(facts) => facts,
        Err(why) => {
            return Finding::ok(
                NAME,
                format!(
                    "VMs that boot with firmware cannot run here: {}",
                    why.trim_start_matches("vmm: ")
                ),
            );
        }
    };
    let has = [
        (facts.firmwares.contains(&Firmware::Uefi), "UEFI"),
        (
            facts.firmwares.contains(&Firmware::UefiSecure),
            "Secure Boot",
        ),
        (facts.tpm, "TPM"),
        (facts.vsock, "vsock"),
    ];
    let has = has.map(|(has, what)| format!("{}{what}", if has { "" } else { "no " }));
    let best = |all: &[String]| all.first().cloned().unwrap_or("none".into());
    let machine = best(&facts.machine_types);
    let detail = format!(
        "{}; newest machine type {machine}; {}",
        facts.qemu,
        has.join(", ")
    );
    if facts.qemu.kvm {
        Finding::ok(NAME, detail)
    } else {
        Finding::warning(
            NAME,
            detail,
            "guest CPUs are emulated, which is slow; enable VT-x or AMD-V on this host, and check qemu-accel in clusterd.toml",
        )
    }
}

/// Reports whether QEMU starts with the hardware of each guest profile.
pub(super) fn judge_probe(failures: Result<Vec<String>, HelperError>) -> Finding {
    const NAME: &str = "qemu devices";
    match failures {
        Ok(failures) if failures.is_empty() => {
            Finding::ok(NAME, "QEMU starts with the hardware of every guest profile")
        }
        Ok(failures)
            if failures
                .iter()
                .all(|failure| failure.replace('-', "").contains("HyperV")) =>
        {
            Finding::warning(
                NAME,
                failures.join("; "),
                "for Windows guests, use a kernel whose KVM supports Hyper-V enlightenments (CONFIG_KVM_HYPERV)",
            )
        }
        Ok(failures) => Finding::failed(
            NAME,
            failures.join("; "),
            "install the full QEMU package: apt-get install qemu-system-x86, or dnf install qemu-kvm",
        ),
        Err(why) => Finding::warning(
            NAME,
            format!("cannot probe QEMU: {why}"),
            "run the check again when the host is less busy",
        ),
    }
}
