//! Finds the host's UEFI builds through QEMU's firmware descriptors (`docs/interop/firmware.json` in QEMU).

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use cluster_model::replicated::state::{Firmware, QemuConfig};
use migration_core::HostError;
use serde_json::Value;

use super::not_installed::NotInstalled;
use super::secure_boot::Certificate;

/// A firmware's code and initial variables.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Flash {
    pub code: Vec<u8>,
    /// The variables of a new VM; empty for a BIOS.
    pub variables: Vec<u8>,
}

impl Flash {
    /// Splits a firmware image. A UEFI image must begin with its variables, as a firmware volume whose header has its
    /// length (UEFI Platform Initialization, volume 3, EFI_FIRMWARE_VOLUME_HEADER).
    pub fn of_image(firmware: Firmware, mut image: Vec<u8>) -> Result<Flash, HostError> {
        /// The beginning of EFI_SYSTEM_NV_DATA_FV_GUID.
        const VARIABLES: [u8; 8] = [0x8d, 0x2b, 0xf1, 0xff, 0x96, 0x76, 0x8b, 0x4c];
        let word = |at: usize| image.get(at..)?.first_chunk::<8>().copied();
        let length = match firmware {
            Firmware::Bios => Some(0),
            Firmware::Uefi | Firmware::UefiSecure => word(32)
                .filter(|_| word(16) == Some(VARIABLES))
                .map(u64::from_le_bytes),
        };
        let length = length.filter(|length| *length < image.len() as u64);
        let length = length.ok_or(
            "the firmware image is not a UEFI image with variables; create one with: cat OVMF_VARS.fd OVMF_CODE.fd",
        )?;
        Ok(Flash {
            code: image.split_off(length as usize),
            variables: image,
        })
    }
}

/// A file in a later directory replaces one of the same name in an earlier directory; an empty file hides it.
const DESCRIPTORS: [&str; 2] = ["/usr/share/qemu/firmware", "/etc/qemu/firmware"];

/// The builds of VMs that have no recorded flash size: Debian's paths, then Fedora's.
const TRADITIONAL: [(Firmware, &str, [&str; 2]); 4] = [
    (
        Firmware::Uefi,
        "/usr/share/OVMF",
        ["OVMF_CODE_4M.fd", "OVMF_VARS_4M.fd"],
    ),
    (
        Firmware::UefiSecure,
        "/usr/share/OVMF",
        ["OVMF_CODE_4M.secboot.fd", "OVMF_VARS_4M.ms.fd"],
    ),
    (
        Firmware::Uefi,
        "/usr/share/edk2/ovmf",
        ["OVMF_CODE.fd", "OVMF_VARS.fd"],
    ),
    (
        Firmware::UefiSecure,
        "/usr/share/edk2/ovmf",
        ["OVMF_CODE.secboot.fd", "OVMF_VARS.secboot.fd"],
    ),
];

#[derive(Debug)]
struct Build {
    code: PathBuf,
    variables: PathBuf,
    kib: u32,
}

impl Build {
    /// Returns `None` if either file is missing.
    fn at(code: PathBuf, variables: PathBuf) -> Option<Build> {
        let bytes = code.metadata().ok()?.len() + variables.metadata().ok()?.len();
        let kib = u32::try_from(bytes >> 10).ok()?;
        Some(Build {
            code,
            variables,
            kib,
        })
    }
}

/// Reads the preferred build that has the VM's flash size.
pub(super) fn load(pc: &QemuConfig) -> Result<Flash, NotInstalled> {
    let described = described(&DESCRIPTORS, pc.firmware);
    let build = choose(pc.flash_kib, described, traditional(pc.firmware));
    match build.map(|build| [build.code, build.variables].map(std::fs::read)) {
        Some([Ok(code), Ok(variables)]) => Ok(Flash { code, variables }),
        _ => Err(NotInstalled::Uefi),
    }
}

/// Lists Microsoft's current certificates that a new VM with Secure Boot would lack on this host.
///
/// # Errors
/// Fails if the host has no firmware with Secure Boot.
pub fn missing_certificates() -> Result<Vec<&'static str>, NotInstalled> {
    let firmware = Firmware::UefiSecure;
    let flash = load(&QemuConfig {
        firmware,
        flash_kib: sizes_kib(firmware).first().copied(),
        ..QemuConfig::default()
    })?;
    let missing = Certificate::ALL
        .iter()
        .filter(|it| it.is_missing_from(&flash.variables));
    Ok(missing.map(|it| it.name).collect())
}

/// The flash sizes of the installed builds, preferred build first.
pub(super) fn sizes_kib(firmware: Firmware) -> Vec<u32> {
    let builds = described(&DESCRIPTORS, firmware).into_iter();
    let mut sizes: Vec<u32> = builds
        .chain(traditional(firmware))
        .map(|build| build.kib)
        .collect();
    sizes.dedup();
    sizes
}

fn choose(
    flash_kib: Option<u32>,
    described: Vec<Build>,
    traditional: Option<Build>,
) -> Option<Build> {
    let mut described = described.into_iter();
    match flash_kib {
        Some(kib) => described.chain(traditional).find(|build| build.kib == kib),
        None => traditional.or_else(|| described.next()),
    }
}

fn traditional(firmware: Firmware) -> Option<Build> {
    let mut known = TRADITIONAL.iter().filter(|(kind, ..)| *kind == firmware);
    known.find_map(|(_, directory, names)| {
        let [code, variables] = names.map(|name| Path::new(directory).join(name));
        Build::at(code, variables)
    })
}

/// The usable builds in priority order, which is the order of the descriptors' file names.
fn described(directories: &[impl AsRef<Path>], firmware: Firmware) -> Vec<Build> {
    let mut files = BTreeMap::new();
    for entries in directories.iter().flat_map(std::fs::read_dir) {
        files.extend(
            entries
                .flatten()
                .map(|entry| (entry.file_name(), entry.path())),
        );
    }
    files
        .values()
        .filter(|path| {
            path.extension()
                .is_some_and(|extension| extension == "json")
        })
        .filter_map(|path| serde_json::from_slice::<Value>(&std::fs::read(path).ok()?).ok())
        .filter_map(|descriptor| usable(&descriptor, firmware))
        .collect()
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Accepts raw images with a separate variable store that run on every q35 machine type.
fn usable(descriptor: &Value, firmware: Firmware) -> Option<Build> {
    let has = |list: &str, word: &str| items(&descriptor[list]).any(|item| item == word);
    let runs_on_q35 = items(&descriptor["targets"])
        .filter(|target| target["architecture"] == "x86_64")
        .flat_map(|target| items(&target["machines"]))
        .filter_map(|pattern| pattern.as_str()?.strip_suffix('*'))
        .any(|prefix| "pc-q35-".starts_with(prefix));
    // Only VMs with Secure Boot have SMM on every host.
    let is_secure = firmware == Firmware::UefiSecure;
    let is_of_kind = has("interface-types", "uefi")
        && has("features", "requires-smm") == is_secure
        && has("features", "enrolled-keys") == is_secure;
    let raw = |part: &str| {
        let file = &descriptor["mapping"][part];
        file["filename"]
            .as_str()
            .filter(|_| file["format"] == "raw")
            .map(PathBuf::from)
    };
    Build::at(raw("executable")?, raw("nvram-template")?).filter(|_| runs_on_q35 && is_of_kind)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn install(directory: &Path, name: &str, kib: usize, format: &str, features: &[&str]) {
        let half = directory.join(format!("{name}.fd"));
        std::fs::write(&half, vec![0; kib * 512]).unwrap();
        let file = json!({ "filename": half, "format": format });
        let descriptor = json!({
            "interface-types": ["uefi"],
            "mapping": { "device": "flash", "executable": file, "nvram-template": file },
            "targets": [{ "architecture": "x86_64", "machines": ["pc-q35-*"] }],
            "features": features,
        });
        std::fs::write(half.with_extension("json"), descriptor.to_string()).unwrap();
    }

    #[test]
    fn descriptors_are_filtered_ordered_and_overridden() {
        let directories = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let [usr, etc] = directories.each_ref().map(tempfile::TempDir::path);
        install(usr, "10-qcow2", 1, "qcow2", &[]);
        install(
            usr,
            "20-secure",
            2,
            "raw",
            &["requires-smm", "enrolled-keys"],
        );
        install(usr, "30-no-keys", 3, "raw", &["requires-smm"]);
        install(usr, "40-hidden", 4, "raw", &[]);
        install(usr, "50-replaced", 5, "raw", &[]);
        install(usr, "60-plain", 6, "raw", &[]);
        install(etc, "50-replaced", 7, "raw", &[]);
        std::fs::write(etc.join("40-hidden.json"), "").unwrap();
        let sizes =
            |kind| Vec::from_iter(described(&[usr, etc], kind).iter().map(|build| build.kib));
        assert_eq!(sizes(Firmware::Uefi), [7, 6]);
        assert_eq!(sizes(Firmware::UefiSecure), [2]);
    }

    #[test]
    fn a_new_descriptor_does_not_change_the_flash_size_of_a_vm() {
        let build = |kib| Build {
            code: PathBuf::new(),
            variables: PathBuf::new(),
            kib,
        };
        let chosen =
            |kib| choose(kib, vec![build(8), build(4)], Some(build(2))).map(|build| build.kib);
        assert_eq!(
            [None, Some(4), Some(1)].map(chosen),
            [Some(2), Some(4), None]
        );
    }
}
