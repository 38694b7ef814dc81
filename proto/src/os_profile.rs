//! Default hardware by operating system. The server applies it on request; the CLI applies it itself, so that it also
//! works with older servers.

use std::collections::BTreeSet;

use crate::admin::vm_spec::Boot;
use crate::admin::{Bus, Firmware, NicModel, Os, VmSpec};

/// The default hardware for an operating system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Profile {
    pub firmware: Firmware,
    /// Whether the VM gets a TPM and a clock in local time.
    pub is_windows: bool,
    /// The disk bus and NIC model that the installer has drivers for.
    pub devices: (Bus, NicModel),
    /// vCPUs, and MiB of memory.
    pub size: (u32, u64),
}

impl Profile {
    /// The profile of an operating system.
    pub fn of(os: Os) -> Profile {
        let emulated = (Bus::Sata, NicModel::E1000e);
        match os {
            Os::Linux => Profile {
                firmware: Firmware::Uefi,
                is_windows: false,
                devices: (Bus::Virtio, NicModel::Virtio),
                size: (1, 1_024),
            },
            Os::Windows11 | Os::Windows2025 => Profile {
                firmware: Firmware::UefiSecure,
                is_windows: true,
                devices: emulated,
                size: (2, 4_096),
            },
            Os::Other => Profile {
                firmware: Firmware::Bios,
                is_windows: false,
                devices: emulated,
                size: (1, 1_024),
            },
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum DefaultsError {
    /// Profiles describe QEMU VMs.
    #[error("os_defaults needs a VM that boots from a disk; set boot.disk")]
    NotDiskBoot,
    /// An exception names a field that no profile sets.
    #[error(
        "os_defaults.except: unknown field `{0}`; use vcpus, memory_mib, firmware, tpm, local_time, disks[N].bus or nics[N].model"
    )]
    UnknownField(String),
}

/// Fills the unset fields of a specification that has `os_defaults`.
pub fn apply(spec: &mut VmSpec) -> Result<(), DefaultsError> {
    fn fill<T: Default + PartialEq>(
        except: &mut BTreeSet<String>,
        name: &str,
        field: &mut T,
        default: T,
    ) {
        if !except.remove(name) && *field == T::default() {
            *field = default;
        }
    }
    let Some(defaults) = spec.os_defaults.take() else {
        return Ok(());
    };
    let Some(Boot::Disk(boot)) = &mut spec.boot else {
        return Err(DefaultsError::NotDiskBoot);
    };
    let profile = Profile::of(boot.os());
    let ((vcpus, memory_mib), (bus, model)) = (profile.size, profile.devices);
    let except = &mut defaults.except.into_iter().collect();
    fill(except, "vcpus", &mut spec.vcpus, vcpus);
    fill(except, "memory_mib", &mut spec.memory_mib, memory_mib);
    fill(
        except,
        "firmware",
        &mut boot.firmware,
        profile.firmware.into(),
    );
    fill(except, "tpm", &mut boot.tpm, profile.is_windows);
    fill(
        except,
        "local_time",
        &mut boot.local_time,
        profile.is_windows,
    );
    for (number, disk) in spec.disks.iter_mut().enumerate() {
        fill(
            except,
            &format!("disks[{number}].bus"),
            &mut disk.bus,
            bus.into(),
        );
    }
    for (number, nic) in spec.nics.iter_mut().enumerate() {
        fill(
            except,
            &format!("nics[{number}].model"),
            &mut nic.model,
            model.into(),
        );
    }
    except
        .pop_first()
        .map_or(Ok(()), |field| Err(DefaultsError::UnknownField(field)))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn windows(os_defaults: Value) -> Result<Value, DefaultsError> {
        let spec = json!({"vcpus": 8, "boot": {"disk": {"os": "windows-11"}}, "disks": [{}, {}], "os_defaults": os_defaults});
        let mut spec = serde_json::from_value(spec).unwrap();
        apply(&mut spec)?;
        let spec = json!(spec);
        let (boot, disks) = (&spec["boot"]["disk"], &spec["disks"]);
        Ok(json!([
            spec["vcpus"],
            boot["firmware"],
            boot["tpm"],
            disks[0]["bus"],
            disks[1]["bus"]
        ]))
    }

    #[test]
    fn defaults_fill_only_unset_fields_and_only_on_request() {
        assert_eq!(
            windows(Value::Null).unwrap(),
            json!([8, "bios", false, "virtio", "virtio"])
        );
        assert_eq!(
            windows(json!({"except": ["tpm", "disks[1].bus"]})).unwrap(),
            json!([8, "uefi-secure", false, "sata", "virtio"])
        );
        assert!(windows(json!({"except": ["disks[2].bus"]})).is_err());
    }
}
