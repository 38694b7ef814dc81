//! Finds this host's QEMU, swtpm and firmware, and queries QEMU's capabilities.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cluster_model::node::cpu_inventory::CpuInventory;
use cluster_model::replicated::state::{
    CpuExtras, Firmware, HardwareFacts, HugePages, Qemu, QemuFacts, QemuVersion,
};
use migration_core::HostError;
use serde_json::{Value, json};

pub use super::firmware::{Flash, missing_certificates};
pub use super::not_installed::NotInstalled;
pub(super) use super::not_installed::VSOCK;
use super::qmp::{Qmp, QmpError};
use super::{cpu_models, firmware};

/// The default program, and where Enterprise Linux installs it instead.
const QEMU: &str = "qemu-system-x86_64";
const QEMU_KVM: &str = "/usr/libexec/qemu-kvm";

/// The limit for the machine types and for the CPU models that a node reports: more than any QEMU supports on one host.
const NAMES_MAX: usize = 128;
/// The limit for each reply of a QEMU that runs no guest. It allows for an overloaded host, because `clusterd` ends a query
/// that makes no progress.
pub(super) const QUERY_TIMEOUT: Duration = Duration::from_secs(120);

/// Resolves a program's path, searching PATH if necessary.
fn find(program: &Path) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let folders = std::env::split_paths(&path).chain(["/usr/bin".into()]);
    let mut files = folders.map(|folder| folder.join(program));
    files.find(|file| file.is_file())?.canonicalize().ok()
}

pub(super) fn qemu(program: &Path) -> Result<PathBuf, NotInstalled> {
    let fallback = || find(QEMU_KVM.as_ref()).filter(|_| program == Path::new(QEMU));
    find(program)
        .or_else(fallback)
        .ok_or_else(|| NotInstalled::Qemu(program.to_owned()))
}

/// Finds the distribution's QEMU.
pub(crate) fn default_qemu() -> Result<PathBuf, NotInstalled> {
    qemu(QEMU.as_ref())
}

pub(super) fn swtpm() -> Result<PathBuf, NotInstalled> {
    find("swtpm".as_ref()).ok_or(NotInstalled::Swtpm)
}

pub(super) fn reservation_helper() -> std::io::Result<PathBuf> {
    let missing =
        "qemu-pr-helper is not installed on this node: apt-get install qemu-system-common";
    find("qemu-pr-helper".as_ref()).ok_or_else(|| std::io::Error::other(missing))
}

/// Queries a QEMU's capabilities under KVM or emulation.
pub fn facts(program: &Path, kvm: bool) -> Result<QemuFacts, HostError> {
    let (near, far) = UnixStream::pair()?;
    let mut asked = crate::confine::dependent_command(qemu(program)?)
        .args("-machine none -nodefaults -no-user-config -display none".split(' '))
        .args("-chardev socket,id=qmp,fd=0 -mon chardev=qmp,mode=control".split(' '))
        .args(["-accel", if kvm { "kvm" } else { "tcg,tb-size=1" }])
        .stdin(OwnedFd::from(far))
        .spawn()?;
    let facts = Qmp::start(near, QUERY_TIMEOUT, drop).and_then(|qmp| ask(&qmp, kvm));
    asked.kill()?;
    asked.wait()?;
    Ok(facts?)
}

fn ask(qmp: &Qmp, kvm: bool) -> Result<QemuFacts, QmpError> {
    let query = |command| qmp.ask(command, Value::Null, QUERY_TIMEOUT);
    let definitions = query("query-cpu-definitions")?;
    let models = versioned_models(&definitions);
    let cpuinfo = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let mut inventory = inventory(qmp, kvm, &models)?;
    inventory.amd = cpu_models::is_amd(&cpuinfo);
    let usable = inventory
        .ranked_models()
        .into_iter()
        .filter(|name| models[name]);
    let mut cpu = CpuExtras::default();
    if kvm {
        let host = inventory.host.iter().filter(|(_, has)| **has);
        let host: Vec<String> = host.map(|(name, _)| name.clone()).collect();
        cpu = cpu_models::extras(&host, &cpuinfo);
    }
    let vhost_net = || {
        File::options()
            .read(true)
            .write(true)
            .open("/dev/vhost-net")
    };
    let hpet = qmp.ask(
        "qom-list-types",
        json!({ "implements": "hpet" }),
        QUERY_TIMEOUT,
    )?;
    let uefi = [Firmware::Uefi, Firmware::UefiSecure].into_iter();
    let uefi = uefi.filter(|kind| !firmware::sizes_kib(*kind).is_empty());
    Ok(QemuFacts {
        qemu: Qemu {
            version: version(&query("query-version")?),
            kvm,
        },
        machine_types: machine_types(&query("query-machines")?),
        cpus: usable.take(NAMES_MAX).map(str::to_owned).collect(),
        firmwares: std::iter::once(Firmware::Bios).chain(uefi).collect(),
        tpm: swtpm().is_ok(),
        vsock: Path::new(VSOCK).exists(),
        hardware: HardwareFacts {
            // They come from the node's configuration.
            fabrics: Default::default(),
            cpu,
            uefi_kib: firmware::sizes_kib(Firmware::Uefi),
            uefi_secure_kib: firmware::sizes_kib(Firmware::UefiSecure),
            lacks_hpet: hpet == json!([]),
            cpu_catalog: Some(inventory.to_catalog().into()),
            lacks_vhost_net: kvm && vhost_net().is_err(),
            huge_pages: huge_pages(),
        },
    })
}

/// Reads the sizes of the host's pools. Surplus pages do not count, because the kernel may be unable to allocate them again.
fn huge_pages() -> HugePages {
    let [small_mib, large_mib] = HugePages::SIZES_MIB.map(|page_mib| {
        let count = |file: &str| {
            let path = format!(
                "/sys/kernel/mm/hugepages/hugepages-{}kB/{file}",
                page_mib << 10
            );
            let text = std::fs::read_to_string(path).unwrap_or_default();
            text.trim().parse::<u64>().unwrap_or(0)
        };
        count("nr_hugepages").saturating_sub(count("surplus_hugepages")) * u64::from(page_mib)
    });
    HugePages {
        small_mib,
        large_mib,
    }
}

/// Parses the reply to `query-version`.
pub fn version(reply: &Value) -> QemuVersion {
    let number = |name: &str| {
        reply["qemu"][name]
            .as_u64()
            .and_then(|number| number.try_into().ok())
    };
    QemuVersion(number("major").unwrap_or(0), number("minor").unwrap_or(0))
}

/// Extracts the enabled CPU features from the reply to `query-cpu-model-expansion`.
pub fn features(reply: &Value) -> Vec<String> {
    let all = reply["model"]["props"].as_object().into_iter().flatten();
    let has = all.filter(|(_, value)| **value == true);
    has.map(|(name, _)| name.clone()).collect()
}

/// The models whose names mean the same in every release, and whether the host has all their features.
fn versioned_models(definitions: &Value) -> BTreeMap<&str, bool> {
    let models = definitions.as_array().into_iter().flatten();
    let versioned = models.filter_map(|model| {
        let name = model["name"].as_str()?;
        name.rsplit_once("-v")?.1.parse::<u8>().ok()?;
        Some((name, model["unavailable-features"] == json!([])))
    });
    versioned.collect()
}

fn inventory(
    qmp: &Qmp,
    kvm: bool,
    models: &BTreeMap<&str, bool>,
) -> Result<CpuInventory, QmpError> {
    let expand = |name: &str, props: Value| {
        let model = json!({ "type": "static", "model": { "name": name, "props": props } });
        qmp.ask("query-cpu-model-expansion", model, QUERY_TIMEOUT)
    };
    let nesting = |on: bool| json!({ "vmx": on, "svm": on });
    let mut inventory = CpuInventory::default();
    inventory.kvm = kvm;
    let host = expand("max", json!({}))?;
    let props = host["model"]["props"].as_object().into_iter().flatten();
    inventory
        .host
        .extend(props.filter_map(|(name, has)| Some((name.clone(), has.as_bool()?))));
    let plain = features(&expand("max", nesting(false))?);
    inventory.nested.extend(
        features(&host)
            .into_iter()
            .filter(|name| !plain.contains(name)),
    );
    for (name, _) in models.iter().filter(|(_, is_usable)| kvm || **is_usable) {
        let has = BTreeSet::from_iter(features(&expand(name, nesting(true))?));
        if has.contains("lm") {
            inventory.models.insert((*name).to_owned(), has);
        }
    }
    Ok(inventory)
}

fn machine_types(reply: &Value) -> Vec<String> {
    let machines = reply.as_array().into_iter().flatten();
    let numbered = machines.filter_map(|machine| {
        let name = machine["name"].as_str()?;
        let numbers = name
            .strip_prefix("pc-q35-")?
            .split(|letter: char| !letter.is_ascii_digit());
        let numbers: Vec<u32> = numbers.filter_map(|number| number.parse().ok()).collect();
        Some((Reverse(numbers), name.to_owned()))
    });
    let mut numbered: Vec<_> = numbered.collect();
    numbered.sort();
    numbered
        .into_iter()
        .map(|(_, name)| name)
        .take(NAMES_MAX)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn machine_types_are_sorted_newest_first() {
        let names = [
            "pc-q35-9.2",
            "pc-i440fx-10.0",
            "pc-q35-2.10",
            "pc-q35-10.0",
            "pc-q35-2.9",
        ];
        let reply = names.map(|name| json!({ "name": name }));
        assert_eq!(
            machine_types(&json!(reply)),
            ["pc-q35-10.0", "pc-q35-9.2", "pc-q35-2.10", "pc-q35-2.9"]
        );
    }

    #[test]
    fn uefi_image_is_split_after_its_variables() {
        let mut image = vec![0; 8_192];
        assert!(Flash::of_image(Firmware::Uefi, image.clone()).is_err());
        image[16..24].copy_from_slice(&[0x8d, 0x2b, 0xf1, 0xff, 0x96, 0x76, 0x8b, 0x4c]);
        image[33] = 4;
        let flash = Flash::of_image(Firmware::Uefi, image.clone()).unwrap();
        assert_eq!((flash.variables.len(), flash.code.len()), (1_024, 7_168));
        image[39] = 0xff;
        assert!(Flash::of_image(Firmware::Uefi, image).is_err());
    }
}
