//! Builds the specification of an imported VM, and has the cluster validate it.

use proto::admin::vm_spec::Boot;
use proto::admin::{
    DiskBoot, DiskSpec, Firmware, NetworkListRequest, NicSpec, VmApplyRequest, VmSpec, VmView,
};
use tonic::Code;

use super::disk_files::rounded;
use super::source_vm::{Disk, Nic, SourceVm};
use crate::Context;
use crate::client::{CliError, Connection};
use crate::commands::vm::{devices, find, list};
use crate::compat::import::drop_level_3_settings;
use crate::operations;

/// The names of the cluster's networks; none if the cluster is too old to have any, or the caller may not list them.
pub(super) async fn networks(connection: &mut Connection) -> Result<Vec<String>, CliError> {
    match connection
        .api
        .network_list(NetworkListRequest::default())
        .await
    {
        Ok(reply) => Ok(reply
            .into_inner()
            .networks
            .into_iter()
            .map(|it| it.name)
            .collect()),
        Err(status) if matches!(status.code(), Code::Unimplemented | Code::PermissionDenied) => {
            Ok(Vec::new())
        }
        Err(status) => Err(status.into()),
    }
}

/// Adapts the VM to the cluster, and checks that the cluster would create it.
pub(super) async fn validate(
    c: &Context,
    connection: &mut Connection,
    vm: &mut SourceVm,
    (volume, start): (&str, bool),
) -> Result<(), CliError> {
    if find(connection, &vm.name).await.is_ok() {
        return Err(CliError::Local(format!(
            "a VM named {} already exists; choose another name with --name",
            vm.name
        )));
    }
    if vm.disks.is_empty() {
        return Err(CliError::Local(format!(
            "{} has no disk to boot from; import at least one disk, or use: clusterctl vm create NAME --image FILE",
            vm.name
        )));
    }
    if !operations::are_available(connection).await? {
        drop_level_3_settings(vm)?;
    }
    if vm.uuid.is_some() {
        let has_it = |other: &VmView| other.spec.as_ref().is_some_and(|it| it.uuid == vm.uuid);
        if let Some(other) = list(connection, "").await?.into_iter().find(has_it) {
            vm.changed.push(format!(
                "{} has the same UUID, so {} gets a new one",
                other.name, vm.name
            ));
            vm.uuid = None;
        }
    }
    let request = VmApplyRequest {
        change: c.change_of("check"),
        name: vm.name.clone(),
        spec: Some(spec(vm, volume)),
        start,
        dry_run: true,
        defined: None,
        create_only: false,
    };
    match connection.operations.vm_apply(request).await {
        Ok(_) => Ok(()),
        Err(status) if status.code() == Code::Unimplemented => {
            vm.unchecked.push(
                "whether the cluster accepts the VM: this node's release cannot tell in advance"
                    .into(),
            );
            Ok(())
        }
        Err(status) => Err(match CliError::from(status) {
            CliError::Refused { code, message } if code == "E-BRIDGE" => CliError::Refused {
                code,
                message: format!(
                    "{message}\n  try: --bridge OLD=NEW to use another network, or --no-start"
                ),
            },
            error => error,
        }),
    }
}

/// The VM's specification, with blank disks in place of the imported ones.
pub(super) fn spec(vm: &SourceVm, volume: &str) -> VmSpec {
    let firmware = match (vm.uefi, vm.secure_boot) {
        (true, true) => Firmware::UefiSecure,
        (true, false) => Firmware::Uefi,
        (false, _) => Firmware::Bios,
    };
    let disk = |disk: &Disk| DiskSpec {
        volume: volume.to_owned(),
        size_bytes: rounded(disk.size_bytes.unwrap_or_default()),
        bus: disk.bus.into(),
        serial: disk.serial.clone(),
        read_only: disk.read_only.then_some(true),
        ..DiskSpec::default()
    };
    let nic = |nic: &Nic| NicSpec {
        bridge: nic.bridge.clone(),
        mac: nic.mac.clone().unwrap_or_else(devices::random_mac),
        mac_generated: nic.mac.is_none(),
        vlan: nic.vlan.map(u32::from),
        model: nic.model.into(),
        mtu: nic.mtu.map(u32::from),
        link_down: nic.link_down.then_some(true),
        ..NicSpec::default()
    };
    VmSpec {
        vcpus: vm.vcpus,
        memory_mib: vm.memory_mib,
        boot: Some(Boot::Disk(DiskBoot {
            firmware: firmware.into(),
            os: proto::admin::Os::from(vm.os).into(),
            tpm: vm.tpm,
            local_time: vm.rtc_local,
            smbios_serial: vm.smbios_serial.clone(),
            cloud_init: vm.cloud_init.clone(),
            ..DiskBoot::default()
        })),
        disks: vm.disks.iter().map(disk).collect(),
        nics: vm.nics.iter().map(nic).collect(),
        tags: vm.tags.clone(),
        uuid: vm.uuid.clone(),
        ..VmSpec::default()
    }
}
