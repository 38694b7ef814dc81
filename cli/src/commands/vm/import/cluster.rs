//! Builds the specification of an imported VM, and has the cluster validate it.

use std::collections::{BTreeMap, BTreeSet};

use cluster_model::replicated::state::NetworkBoot;
use proto::admin::vm_spec::Boot;
use proto::admin::{
    Compute, DiskBoot, DiskLimits, DiskSpec, Firmware, NetworkListRequest, NicSpec,
    NodeListRequest, VmApplyRequest, VmSpec, VmView,
};
use tonic::Code;

use super::disk_files::rounded;
use super::source_vm::{Disk, Nic, SourceVm};
use super::tuning::Tuning;
use crate::Context;
use crate::client::{CliError, Connection};
use crate::commands::vm::{devices, find, list};

/// The names of the cluster's networks; none if the caller may not list them.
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
        Err(status) if status.code() == Code::PermissionDenied => Ok(Vec::new()),
        Err(status) => Err(status.into()),
    }
}

/// Adapts the VM to the cluster, and checks that the cluster would create it.
pub(super) async fn validate(
    c: &Context,
    connection: &mut Connection,
    vm: &mut SourceVm,
    target: (&str, bool),
) -> Result<(), CliError> {
    if find(connection, &vm.name).await.is_ok() {
        return Err(CliError::Local(format!(
            "a VM named {} already exists; choose another name with --name",
            vm.name
        )));
    }
    if vm.disks.is_empty() && vm.cd_files.is_empty() {
        return Err(CliError::Local(format!(
            "{} has no disk to boot from; import at least one disk, or use: clusterctl vm create NAME --image FILE",
            vm.name
        )));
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
    let mut refused = unavailable_tunings(connection, vm).await?;
    let mut verdict = dry_run(
        c,
        connection,
        &vm.without_tunings(refused.keys().copied()),
        target,
    )
    .await;
    let all = vm.tunings();
    if verdict.is_err() && refused.len() < all.len() {
        // Add the settings to the plain VM one by one, to find those that the cluster refuses.
        let mut omitted: BTreeSet<Tuning> = all.iter().map(|(tuning, _)| *tuning).collect();
        dry_run(c, connection, &vm.without_tunings(omitted.clone()), target).await?;
        verdict = Ok(());
        for (tuning, _) in &all {
            if refused.contains_key(tuning) {
                continue;
            }
            omitted.remove(tuning);
            match dry_run(c, connection, &vm.without_tunings(omitted.clone()), target).await {
                Ok(()) => {}
                // A trunk needs its bridge like any other NIC.
                Err(CliError::Refused { code, message })
                    if !matches!(&*code, "E-NOQUORUM" | "E-BRIDGE") =>
                {
                    let why = message.lines().next().unwrap_or_default();
                    refused.insert(*tuning, format!("which the cluster refuses: {why}"));
                    omitted.insert(*tuning);
                }
                Err(error) => return Err(error),
            }
        }
    }
    *vm = vm.without_tunings(refused.keys().copied());
    for (tuning, text) in all {
        let line = refused.get(&tuning).map(|why| format!("{text}, {why}"));
        vm.dropped.extend(line);
    }
    verdict
}

/// Returns the settings that a dry run may accept although they would not work, each with its reason.
async fn unavailable_tunings(
    connection: &mut Connection,
    vm: &SourceVm,
) -> Result<BTreeMap<Tuning, String>, CliError> {
    let Some(page_mib) = vm.compute.huge_page_mib else {
        return Ok(BTreeMap::new());
    };
    let nodes = match connection.api.node_list(NodeListRequest::default()).await {
        Ok(reply) => reply.into_inner().nodes,
        Err(status) if status.code() == Code::PermissionDenied => Vec::new(),
        Err(status) => return Err(status.into()),
    };
    let mut pools = nodes.iter().flat_map(|node| &node.huge_pages);
    let fits = pools.any(|pool| {
        let free_mib = pool.total_mib.saturating_sub(pool.committed_mib);
        pool.page_mib == page_mib && free_mib >= vm.memory_mib
    });
    let why = "of which no node is known to have enough".to_owned();
    Ok(BTreeMap::from_iter(
        (!fits).then_some((Tuning::HugePages, why)),
    ))
}

/// Asks whether the cluster would create the VM.
async fn dry_run(
    c: &Context,
    connection: &mut Connection,
    vm: &SourceVm,
    (volume, start): (&str, bool),
) -> Result<(), CliError> {
    let mut vm = vm.clone();
    if vm.disks.is_empty() {
        // A VM needs a boot device, and its CD is not in the cluster yet.
        vm.disks.push(Disk::default());
    }
    let request = VmApplyRequest {
        change: c.change_of("check"),
        name: vm.name.clone(),
        spec: Some(spec(&vm, volume)),
        start,
        dry_run: true,
        ..VmApplyRequest::default()
    };
    match connection.operations.vm_apply(request).await {
        Ok(_) => Ok(()),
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
        limits: DiskLimits::from_model(disk.limits),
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
        trunks: (!nic.trunks.is_empty()).then(|| nic.trunks.to_string()),
        rate_bytes_s: nic.rate_bytes_s,
        security: None,
        trusted: None,
    };
    VmSpec {
        vcpus: vm.vcpus,
        memory_mib: vm.memory_mib,
        boot: Some(Boot::Disk(DiskBoot {
            firmware: firmware.into(),
            os: proto::admin::Os::from(vm.os).into(),
            tpm: vm.tpm,
            cdroms: vm.cd_images.clone(),
            cdrom_first: vm.boots_from_cd && !vm.cd_images.is_empty(),
            local_time: vm.rtc_local,
            smbios_serial: vm.smbios_serial.clone(),
            cloud_init: vm.cloud_init.clone(),
            compute: Compute::from_model(vm.compute),
            network_boot: match vm.network_boot {
                NetworkBoot::Off => None,
                NetworkBoot::First => Some("first".into()),
                NetworkBoot::Last => Some("last".into()),
            },
            ..DiskBoot::default()
        })),
        disks: vm.disks.iter().map(disk).collect(),
        nics: vm.nics.iter().map(nic).collect(),
        tags: vm.tags.clone(),
        uuid: vm.uuid.clone(),
        notes: (!vm.notes.is_empty()).then(|| vm.notes.clone()),
        ..VmSpec::default()
    }
}
