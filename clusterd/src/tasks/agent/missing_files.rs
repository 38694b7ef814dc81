//! Replaces the storage's error for a start that lacks a file with an explanation.

use cluster_model::node::agent::Act;
use cluster_model::node::flow::{Failure, FailureKind, Step};
use cluster_model::{ClusterState, Disk, Vm};

use super::executor::Executor;
use super::step_error::StepError;
use crate::resources::host::volume_files::VolumeFiles;

impl Executor {
    /// Fails a revert that lacks a file, before it changes a disk. The broker would take the file for one that a merge
    /// has just removed, and the revert would be retried for ever.
    pub(super) async fn check_revert_files(
        &self,
        act: Option<&Act>,
        step: &Step,
    ) -> Result<(), StepError> {
        let (Some(Act::Revert { vm, .. }), Step::Claim { .. }) = (act, step) else {
            return Ok(());
        };
        let (broker, vm) = (&self.context.host.broker, self.vm(*vm)?);
        match broker.missing_file(&self.state, vm).await {
            Ok(Some(file)) => Err(StepError::MissingFile(advice(&self.state, vm, &file))),
            // The claim reports unreachable storage.
            Ok(None) | Err(_) => Ok(()),
        }
    }

    /// Keeps the failure's kind, so the flow reacts as it would otherwise. A missing file is never created again.
    pub(super) async fn explain_missing_file(
        &self,
        act: Option<&Act>,
        failure: Failure,
    ) -> Failure {
        let (
            Some(Act::Start { vm, .. } | Act::Revert { vm, .. }),
            FailureKind::RefusedForGood | FailureKind::Host,
        ) = (act, failure.kind)
        else {
            return failure;
        };
        let Ok(vm) = self.vm(*vm) else {
            return failure;
        };
        match self.context.host.broker.missing_file(&self.state, vm).await {
            Ok(Some(file)) => Failure::new(failure.kind, advice(&self.state, vm, &file)),
            Ok(None) => match self.missing_image(vm).await {
                Some(advice) => Failure::new(failure.kind, advice),
                None => failure,
            },
            Err(_) => failure,
        }
    }

    async fn missing_image(&self, vm: &Vm) -> Option<String> {
        for disk in &vm.disks {
            let Some(name) = disk.backing.as_ref().map(|it| &it.image) else {
                continue;
            };
            let image = self.state.images.get(name)?;
            let files = VolumeFiles::new(
                &self.context.host.broker,
                &self.state,
                self.state.volumes.get(&image.volume)?,
            );
            if files
                .disk_bytes(&image.path)
                .await
                .is_err_and(|error| error.kind() == std::io::ErrorKind::NotFound)
            {
                return Some(format!(
                    "the file {} of image {name} is missing; import the same contents again: clusterctl image import FILE --name {name}",
                    image.path
                ));
            }
        }
        None
    }
}

fn advice(state: &ClusterState, vm: &Vm, file: &Disk) -> String {
    let (name, path, volume) = (&vm.name, &file.path, state.volume_label(file.volume));
    let remedy = match vm.disks.iter().position(|disk| disk.id == file.id) {
        Some(at) if vm.disks[at].path != *path => format!(
            "use the disk without the data of its image: clusterctl volume delete-file {volume} {path}"
        ),
        Some(at) if vm.disks[at].bus == cluster_model::Bus::Nvram => {
            format!("discard its UEFI variables and TPM state with `vm set {name} --new-nvram`")
        }
        Some(at) => format!("detach the disk with `vm set {name} --remove-disk {at}`"),
        None if vm.reverts_to.is_some() => {
            format!("run `vm snapshot revert {name} --cancel`, and delete its snapshots")
        }
        None => "delete its snapshots".to_owned(),
    };
    format!(
        "the file {path} of {name} is missing on volume {volume}. Check that the right storage is mounted or exported, and put the file back if it was moved. If it is lost, restore {name} from a backup, or {remedy}"
    )
}
