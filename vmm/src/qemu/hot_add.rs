//! Adds vCPUs and memory to the running QEMU, until it has those of the VM's record.

use std::sync::{Arc, Mutex};

use cluster_model::replicated::state::Additions;
use host_util::lock::MutexExt;
use migration_core::{HostError, PAGE_SIZE, Region};
use proto::machine_file::MachineFile;
use serde_json::{Value, json};

use super::guest::QemuGuest;
use super::hotplug::{has_child, typed};
use crate::qemu_process::{AddedDevice, ComputeLayout};

/// The property of a vCPU that holds its TSC rate, in Hz.
const TSC_RATE: &str = "tsc-frequency";

/// The vCPUs and memory of one QEMU.
#[derive(Debug)]
pub(super) struct HotAdd {
    layout: ComputeLayout,
    is_emulated: bool,
    has_tsc_scaling: bool,
    /// The devices that QEMU has, in the order of [`ComputeLayout::devices`].
    plugged: Mutex<Vec<AddedDevice>>,
    /// The reason that QEMU lacks some of the record's.
    failure: Mutex<Option<String>>,
}

impl HotAdd {
    /// Starts with the devices of the command line.
    pub fn new(file: &MachineFile, has_tsc_scaling: bool) -> HotAdd {
        let layout = ComputeLayout::of(file);
        HotAdd {
            plugged: Mutex::new(layout.devices(&file.wishes.added)),
            failure: Mutex::default(),
            is_emulated: file.qemu.as_ref().is_some_and(|qemu| !qemu.kvm),
            has_tsc_scaling,
            layout,
        }
    }

    pub fn memory_mib(&self) -> u64 {
        let added_mib: u64 = self.plugged.locked().iter().map(|it| it.memory_mib).sum();
        self.layout.boot_memory_mib + added_mib
    }

    /// The guest's memory, in the migration engine's terms.
    pub fn regions(&self) -> Vec<Region> {
        vec![Region {
            guest_address: 0,
            pages: (self.memory_mib() << 20) / PAGE_SIZE as u64,
        }]
    }

    /// The added devices, in the form of [`crate::qemu_process::PreparedQemu::hardware`].
    pub fn hardware(&self) -> Vec<String> {
        let describe = |it: &AddedDevice| format!("-device {} ({} MiB)", it.device, it.memory_mib);
        self.plugged.locked().iter().map(describe).collect()
    }

    /// Whether QEMU would miss writes while it copies the memory of the running guest. An emulated CPU keeps writing
    /// unnoticed to every RAM block but the first, because QEMU resets its TLB at the wrong address
    /// (`cpu_physical_memory_sync_dirty_bitmap`, as of QEMU 10.0).
    pub(crate) fn loses_writes(&self) -> bool {
        let has_modules = self.memory_mib() > self.layout.boot_memory_mib;
        self.is_emulated && (has_modules || self.layout.numa_nodes() > 1)
    }

    pub fn warning(&self) -> Option<String> {
        let failure = self.failure.locked().clone()?;
        Some(format!(
            "{failure}; the VM cannot migrate until a further change of its size or CPU weight succeeds, or it restarts"
        ))
    }

    /// Plugs in the devices that QEMU lacks. Stops at the first failure, because their order determines their addresses.
    pub async fn grow_to(
        &self,
        guest: &Arc<QemuGuest>,
        added: &Additions,
    ) -> Result<(), HostError> {
        let mut present = self.plugged.locked().clone();
        let (wanted, mut failure) = (self.layout.devices(added), None);
        for device in &wanted {
            if present.contains(device) {
                continue;
            }
            let (what, result) = match &device.backend {
                Some(backend) => ("memory", plug_module(guest, device, backend).await),
                None => (
                    "a vCPU",
                    plug_vcpu(guest, device, self.has_tsc_scaling).await,
                ),
            };
            if let Err(error) = result {
                failure = Some(format!("cannot add {what}: {error}"));
                break;
            }
            tracing::info!(device = device.id, "plugged in a device");
            present.push(device.clone());
        }
        *self.plugged.locked() = wanted
            .into_iter()
            .filter(|it| present.contains(it))
            .collect();
        self.failure.locked().clone_from(&failure);
        failure.map_or(Ok(()), |why| Err(why.into()))
    }
}

/// Adds a vCPU with the TSC rate of the first one. QEMU would give it this host's rate, while a migrated guest has
/// that of the host where it booted.
async fn plug_vcpu(
    guest: &Arc<QemuGuest>,
    added: &AddedDevice,
    has_tsc_scaling: bool,
) -> Result<(), HostError> {
    let vcpus = guest.call("query-cpus-fast", Value::Null).await?;
    let first = json!({ "path": vcpus[0]["qom-path"], "property": TSC_RATE });
    let rate = guest.call("qom-get", first).await?;
    let mut options = typed(&added.device);
    if has_tsc_scaling {
        options[TSC_RATE] = rate;
        return plug(guest, &added.id, options).await;
    }
    // Without scaling, all vCPUs run at the host's rate, and QEMU exits if a new one asks for another. Setting the
    // property afterwards only records the rate, so that the next destination applies the same one to all vCPUs.
    plug(guest, &added.id, options).await?;
    let path = format!("/machine/peripheral/{}", added.id);
    let recorded = json!({ "path": path, "property": TSC_RATE, "value": rate });
    guest.call("qom-set", recorded).await.map(drop)
}

async fn plug_module(
    guest: &Arc<QemuGuest>,
    added: &AddedDevice,
    (id, backend): &(String, String),
) -> Result<(), HostError> {
    if !has_child(guest, "/objects", id).await? {
        guest
            .call("object-add", typed(&format!("qom-type={backend}")))
            .await?;
    }
    plug(guest, &added.id, typed(&added.device)).await
}

/// An earlier attempt may have succeeded, even after its timeout.
async fn plug(guest: &Arc<QemuGuest>, id: &str, options: Value) -> Result<(), HostError> {
    if !has_child(guest, "/machine/peripheral", id).await? {
        guest.call("device_add", options).await?;
    }
    Ok(())
}
