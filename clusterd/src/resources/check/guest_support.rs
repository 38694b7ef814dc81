//! Checks for conditions under which QEMU guests run, but are degraded: no vhost-net, outdated Secure Boot certificates, and
//! nodes without a common machine type.

use std::fs::File;
use std::io;

use cluster_model::scheduling::machine_types;
use cluster_model::{ClusterState, Firmware, QemuFacts};

use super::Finding;
use crate::base::config::Config;
use crate::resources::host::monitors::{HelperError, missing_certificates};

const VHOST_NET: &str = "/dev/vhost-net";

pub(super) async fn check(config: &Config, state: &ClusterState, qemu: &QemuFacts) -> Vec<Finding> {
    let mut findings = Vec::new();
    if qemu.qemu.kvm {
        let device = File::options().read(true).write(true).open(VHOST_NET);
        findings.push(vhost_net(device.map(drop)));
    }
    if qemu.firmwares.contains(&Firmware::UefiSecure) {
        let mut guests = state.vms.records().filter_map(|vm| vm.pc());
        let is_used =
            guests.any(|pc| pc.firmware == Firmware::UefiSecure && pc.firmware_image.is_none());
        findings.push(secure_boot(
            missing_certificates(&config.vmm).await,
            is_used,
        ));
    }
    if let Some(nodes) = machine_types::incompatible_nodes(state, qemu) {
        findings.push(Finding::warning(
            "machine types",
            format!("none in common with {nodes}: QEMU guests cannot migrate or fail over between this node and those"),
            "install QEMU from the same family of distributions on all nodes",
        ));
    }
    findings
}

fn vhost_net(opened: io::Result<()>) -> Finding {
    const NAME: &str = "vhost-net";
    match opened {
        Ok(()) => Finding::ok(NAME, format!("{VHOST_NET} is available")),
        Err(error) => Finding::warning(
            NAME,
            format!("cannot open {VHOST_NET}: {error}; guest networking is slower"),
            "modprobe vhost_net, and let clusterd's user open the device; running VMs use it after a migration or restart",
        ),
    }
}

fn secure_boot(missing: Result<Vec<String>, HelperError>, is_used: bool) -> Finding {
    const NAME: &str = "secure boot";
    match missing.map(|names| names.join(", ")) {
        Ok(names) if names.is_empty() => {
            Finding::ok(NAME, "the firmware's certificates are current")
        }
        Ok(names) if is_used => Finding::warning(
            NAME,
            format!("the firmware lacks {names}: new boot loaders will not start"),
            "upgrade ovmf or edk2-ovmf, or add them: see \"Secure Boot certificates\" in docs/how-to/guests.md",
        ),
        Ok(names) => Finding::ok(
            NAME,
            format!("no VM uses this host's firmware, which lacks {names}"),
        ),
        Err(why) => Finding::warning(
            NAME,
            format!("cannot read the firmware's certificates: {why}"),
            "install clusterd and vmm from the same release, and run the check again",
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resources::check::State;

    #[test]
    fn only_what_affects_guests_is_a_warning() {
        let outdated = || Ok(vec!["Windows UEFI CA 2023".to_owned()]);
        for (finding, state) in [
            (vhost_net(Ok(())), State::Ok),
            (
                vhost_net(Err(io::ErrorKind::NotFound.into())),
                State::Warning,
            ),
            (secure_boot(Ok(Vec::new()), true), State::Ok),
            (secure_boot(outdated(), false), State::Ok),
            (secure_boot(outdated(), true), State::Warning),
        ] {
            assert_eq!(finding.state, state, "{finding:?}");
        }
    }
}
