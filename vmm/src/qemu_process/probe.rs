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
