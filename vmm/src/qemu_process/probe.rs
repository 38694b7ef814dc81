//! Starts QEMU with the command line of each guest profile, because distributions build it with different devices.
//!
//! Disks, flash, taps and serial ports get null backends, and the guest never runs. The TPM is left out: it needs a running swtpm.

use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Stdio;

use cluster_model::replicated::limits::QEMU_DISKS_MAX;
use cluster_model::replicated::state::{CpuExtras, HardwareRevision};
use migration_core::HostError;
use proto::machine_file::{MachineFile, VERSION_OF_PCS};
use serde_json::{Value, json};

use super::arguments::{CommandLine, Inherited, InheritedTap};
use super::installed::{self, QUERY_TIMEOUT};
use super::qmp::Qmp;

/// Operating system, firmware, disk bus and NIC model.
const PROFILES: [[&str; 4]; 3] = [
    ["linux", "uefi", "virtio", "virtio"],
    ["windows-11", "uefi-secure", "sata", "e1000e"],
    ["other", "bios", "sata", "e1000e"],
];

/// Returns QEMU's error message for each profile that does not start.
pub fn failures(program: &Path, kvm: bool) -> Result<Vec<String>, HostError> {
    failures_with_cpu(program, kvm, None)
}

/// [`failures`] with a CPU model and its features instead of QEMU's `max`.
pub fn failures_with_cpu(
    program: &Path,
    kvm: bool,
    cpu: Option<(String, CpuExtras)>,
) -> Result<Vec<String>, HostError> {
    let (model, extras) = cpu.unzip();
    let qemu = json!({ "program": "", "kvm": kvm, "cpu": model, "cpu_extras": extras.unwrap_or_default() });
    let program = installed::qemu(program)?;
    let mut failures = Vec::new();
    for profile in PROFILES {
        let failure = start(&program, &arguments(profile, &qemu)?)?;
        failures.extend(failure.map(|why| format!("{} guests cannot start: {why}", profile[0])));
    }
    Ok(failures)
}

fn arguments(
    [os, firmware, bus, model]: [&str; 4],
    qemu: &Value,
) -> Result<Vec<String>, HostError> {
    let file: MachineFile = serde_json::from_value(json!({
        "version": VERSION_OF_PCS, "vm_id": 0, "vm_name": "probe", "node_id": 0, "node_uid": 0, "token": 1,
        "memory_mib": 64, "vcpus": 1,
        "boot": { "disk": { "os": os, "firmware": firmware, "hardware_revision": HardwareRevision::NEWEST } },
        "qemu": qemu,
        "disks": [{
            "volume": "", "path": "", "cluster_id": "", "broker_uid": 0, "fence_class": "", "size_bytes": 0,
            "bus": bus, "slot": QEMU_DISKS_MAX - 1,
        }],
        "nics": [{ "tap": "", "bridge": "", "mac": "52:54:00:00:00:01", "model": model }],
    }))?;
    let (pc, qemu) = file
        .boot
        .pc()
        .zip(file.qemu.as_ref())
        .ok_or("the profile is not a QEMU guest")?;
    let inherited = Inherited {
        variables: pc.has_nvram().then_some(0),
        disks: vec![0],
        taps: vec![InheritedTap::default()],
        ..Inherited::default()
    };
    let mut arguments = CommandLine::of(&file, pc, qemu, &inherited).arguments;
    for at in 1..arguments.len() {
        if let Some(backend) = null_backend(&arguments[at - 1], &arguments[at]) {
            arguments[at] = backend;
        }
    }
    Ok(arguments)
}

fn null_backend(option: &str, value: &str) -> Option<String> {
    let name = value
        .split(',')
        .find(|part| part.starts_with("id=") || part.starts_with("node-name="))?;
    match option {
        "-blockdev" => Some(format!("driver=null-co,{name},size=1048576,read-zeroes=on")),
        "-chardev" if name != "id=qmp" => Some(format!("null,{name}")),
        "-netdev" => Some(format!("hubport,{name},hubid=0")),
        _ => None,
    }
}

/// Returns QEMU's error message if it exits. It answers commands only after it has created all devices.
fn start(program: &Path, arguments: &[String]) -> Result<Option<String>, HostError> {
    let (near, far) = UnixStream::pair()?;
    let mut qemu = crate::confine::dependent_command(program)
        .args(arguments)
        .stdin(OwnedFd::from(far))
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()?;
    let status = Qmp::start(near, QUERY_TIMEOUT, drop)
        .and_then(|qmp| qmp.ask("query-status", Value::Null, QUERY_TIMEOUT));
    qemu.kill()?;
    let stderr = qemu.wait_with_output()?.stderr;
    let stderr = String::from_utf8_lossy(&stderr);
    let errors: Vec<&str> = stderr
        .lines()
        .filter(|line| !line.contains("warning:"))
        .collect();
    match status {
        Ok(_) => Ok(None),
        Err(error) if errors.is_empty() => Err(error.into()),
        Err(_) => Ok(Some(errors.join(" "))),
    }
}

#[cfg(test)]
mod tests {
    use cluster_model::scheduling::address_layout::AddressLayout;

    use super::*;
    use crate::qemu_process::ComputeLayout;

    #[test]
    fn address_layout_matches_qemu() {
        let Ok(program) = installed::default_qemu() else {
            host_util::skip!(
                "address_layout_matches_qemu",
                "no QEMU; .ci/packages installs it"
            );
            return;
        };
        let (intel, amd) = ("GenuineIntel", "AuthenticAMD");
        for (kind, vendor, boot_mib, max_mib) in [
            ("q35", intel, 478_u64 << 10, 478_u64 << 10),
            ("q35", intel, (478 << 10) + 1, (478 << 10) + 1),
            ("q35", intel, 4_096, 430 << 10),
            ("q35", intel, 4_224, 430 << 10),
            ("q35", intel, 2_815, 4_096),
            ("q35", intel, 2_816, 4_096),
            ("q35", amd, 4_096, 930 << 10),
            ("q35", amd, 4_096, 931 << 10),
            ("pc-q35-7.0", amd, 4_096, 931 << 10),
        ] {
            let pc = json!({"machine_type": kind, "compute": {"max_memory_mib": max_mib}});
            let file = json!({
                "version": 4, "vm_id": 7, "vm_name": "web", "node_id": 2, "node_uid": 2, "token": 1,
                "memory_mib": boot_mib, "vcpus": 1, "boot": {"disk": pc},
            });
            let file: MachineFile = serde_json::from_value(file).unwrap();
            let layout = AddressLayout::new(file.boot.pc().unwrap(), boot_mib, vendor == amd);
            let mut line = format!(
                "-S -nodefaults -no-user-config -display none -accel tcg,tb-size=1 \
                 -chardev socket,id=qmp,fd=0 -mon chardev=qmp,mode=control -machine {kind},memory-backend=ram \
                 -object memory-backend-ram,id=ram,size={boot_mib}M,reserve=off"
            );
            for (option, value) in ComputeLayout::of(&file).boot_options() {
                line += &format!(" {option} {value}");
            }
            let failure = |bits: u8, more: &str| {
                let line = format!("{line} -cpu qemu64,vendor={vendor},phys-bits={bits}{more}");
                let arguments: Vec<String> = line.split(' ').map(str::to_owned).collect();
                start(&program, &arguments).unwrap()
            };
            let refused = failure(layout.phys_bits - 1, "").expect(&line);
            assert!(refused.contains("phys-bits too low"), "{refused}");
            assert_eq!(failure(layout.phys_bits, ""), None, "{line}");
            if max_mib > boot_mib {
                // QEMU places the first module itself, and so refuses a second one at the computed address.
                let address = layout.modules_start_mib << 20;
                let modules = format!(
                    " -object memory-backend-ram,id=a,size=2M -device pc-dimm,id=first,memdev=a \
                     -object memory-backend-ram,id=b,size=2M -device pc-dimm,memdev=b,addr={address}"
                );
                let refused = failure(layout.phys_bits, &modules).expect(&line);
                assert!(refused.contains("conflicts with"), "{refused}");
            }
        }
    }
}
