//! The `Disks` gRPC service, which lists a VM's disks and changes one at a time.

use cluster_model::{ClusterState, Disk, Vm};
use proto::admin::disks_server::{Disks, DisksServer};
use proto::admin::{
    Bus, Change, DiskSpec, VmApplyReply, VmApplyRequest, VmDiskListReply, VmDiskListRequest,
    VmDiskSetRequest, VmDiskView, VmSpec,
};
use tonic::{Code, Status};

use super::OperationsService;
use crate::api::admin::error::{invalid, status};
use crate::api::admin::pipeline::{Update, grpc_service};
use crate::api::admin::service::{parse_change, vm_named};
use crate::api::admin::vm::{disk_origins, revision, spec, update};
use crate::api::admin::{AdminService, Principal};

/// Starts the default serial number, which ends with the disk's slot.
const DEFAULT_PREFIX: &str = "disk-";

pub(super) fn service(operations: &OperationsService) -> DisksServer<DisksService> {
    DisksServer::new(DisksService {
        admin: operations.admin.clone(),
        operations: operations.clone(),
    })
}

pub(super) struct DisksService {
    admin: AdminService,
    operations: OperationsService,
}

grpc_service! {
    impl Disks for DisksService via admin;
    unary {
        vm_disk_list(VmDiskListRequest) -> VmDiskListReply;
        vm_disk_set(VmDiskSetRequest) -> VmApplyReply;
    }
}

impl DisksService {
    async fn vm_disk_list(
        &self,
        principal: &Principal,
        request: VmDiskListRequest,
    ) -> Result<VmDiskListReply, Status> {
        let state = self.admin.cluster_state()?;
        let vm = vm_named(principal, &state, &request.vm)?;
        let (spec, disks) = wanted(&state, vm);
        let pairs = spec.disks.into_iter().zip(&disks).enumerate();
        let views = pairs.filter_map(|(position, (spec, disk))| {
            Some(VmDiskView {
                name: name_of(&spec, position)?,
                spec: Some(spec),
                image: disk_origins::of(disk),
                attached: vm.disks.iter().any(|it| it.id == disk.id),
                defined: revision::of(vm),
            })
        });
        Ok(VmDiskListReply {
            disks: views.collect(),
        })
    }

    async fn vm_disk_set(
        &self,
        principal: &Principal,
        request: VmDiskSetRequest,
    ) -> Result<VmApplyReply, Status> {
        let change = parse_change(principal, request.change.clone())?;
        if request.detach == request.spec.is_some() {
            return Err(invalid(
                "set either `spec`, to add or change the disk, or `detach`",
            ));
        }
        let state = self.admin.cluster_state()?;
        let vm = vm_named(principal, &state, &request.vm)?;
        let (mut spec, _) = wanted(&state, vm);
        if self.admin.answered(&change)?.is_none() {
            revision::check(vm, request.if_defined)?;
            edit(&mut spec, &request)?;
        }
        let apply = VmApplyRequest {
            change: request.change.map(|change| Change {
                clear: vec![proto::update::ALL.to_owned()],
                ..change
            }),
            detach_disks: request.detach,
            name: vm.name.to_string(),
            spec: Some(spec),
            defined: Some(revision::of(vm)),
            ..VmApplyRequest::default()
        };
        self.operations.vm_apply(principal, apply).await
    }
}

/// The specification for the VM's next start, and the disks that it lists.
fn wanted(state: &ClusterState, vm: &Vm) -> (VmSpec, Vec<Disk>) {
    let wanted = vm.wanted();
    let mut spec = spec::of(state, &wanted.spec, &wanted.disks);
    for (written, disk) in spec.disks.iter_mut().zip(&wanted.disks) {
        written.size_bytes = disk.grows_to.unwrap_or(disk.size_bytes);
    }
    (spec, wanted.disks)
}

/// The NVRAM has no name, because it is not a guest disk.
fn name_of(disk: &DiskSpec, position: usize) -> Option<String> {
    let default = || format!("{DEFAULT_PREFIX}{}", disk.slot.unwrap_or(position as u32));
    (disk.bus() != Bus::Nvram).then(|| disk.serial.clone().unwrap_or_else(default))
}

fn edit(spec: &mut VmSpec, request: &VmDiskSetRequest) -> Result<(), Status> {
    let (name, shown) = (&request.name, request.name.escape_debug());
    let is_named = |at: &usize| name_of(&spec.disks[*at], *at).as_ref() == Some(name);
    let found: Vec<usize> = (0..spec.disks.len()).filter(is_named).collect();
    let has_slots = matches!(spec.boot, Some(proto::admin::vm_spec::Boot::Disk(_)));
    let (position, disk) = match (found.as_slice(), request.spec.clone()) {
        ([], None) => {
            let message = format!("there is no disk {shown}");
            return Err(status(Code::NotFound, "E-NOTFOUND", message));
        }
        ([_, ..], _) if request.create_only => {
            let message = format!("the disk {shown} already exists");
            return Err(status(Code::AlreadyExists, "E-EXISTS", message));
        }
        ([_, _, ..], _) => {
            return Err(invalid(format!(
                "several disks have the serial number {shown}; change the VM's specification instead"
            )));
        }
        (&[position], None) => {
            spec.disks.remove(position);
            return Ok(());
        }
        (&[position], Some(disk)) => {
            let mut known = spec.disks.remove(position);
            update::omit_source(&mut known);
            let mut disk = Update::of(request.change.as_ref()).apply(disk, Some(known.clone()))?;
            if disk.volume != known.volume || !(disk.path.is_empty() || disk.path == known.path) {
                return Err(invalid(format!(
                    "the disk {shown} is {}:{}; move or detach it to use another volume or file",
                    known.volume, known.path
                )));
            }
            disk.path = known.path;
            disk.slot = disk.slot.or(known.slot);
            disk.serial = disk.serial.or(known.serial);
            (position, disk)
        }
        ([], Some(mut disk)) => {
            let slot = name.strip_prefix(DEFAULT_PREFIX);
            match slot.and_then(|slot| slot.parse::<u32>().ok()) {
                Some(slot) if has_slots => disk.slot = disk.slot.or(Some(slot)),
                Some(_) => {}
                None => disk.serial = disk.serial.or_else(|| Some(name.clone())),
            }
            (spec.disks.len(), disk)
        }
    };
    if disk.slot.is_some() && spec.disks.iter().any(|other| other.slot == disk.slot) {
        return Err(invalid(format!(
            "another disk has the slot of {shown}; choose another name or slot"
        )));
    }
    if name_of(&disk, position).as_ref() != Some(name) {
        return Err(invalid(format!(
            "the disk would not be named {shown}; a disk's name is its serial number, or {DEFAULT_PREFIX} and its slot"
        )));
    }
    spec.disks.insert(position, disk);
    Ok(())
}
