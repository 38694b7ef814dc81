//! API calls for disk exports and VNC connections.

use std::time::Duration;

use cluster_model::{Command, LogIndex, Rejection, VmId};
use proto::admin::{VmDisksInput, VmDisksOutput, VmExportRequest, VmReply};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use crate::api::admin::backend::Served;
use crate::api::admin::error::rejected;
use crate::api::admin::pipeline::Input;
use crate::api::admin::principal::Principal;
use crate::api::admin::service::{AdminService, Answers, node_named, parse_change, vm_named};

/// The number of client messages that are buffered.
const QUEUE: usize = 4;
/// A client that waits longer for a pending resize gets the old size, so that a failing resize blocks no rescue.
const RESIZE_TIMEOUT: Duration = Duration::from_secs(30);
/// An export waits this long for disks to be measured after a recovery, and then tries the recorded sizes.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(30);

impl AdminService {
    pub(in crate::api::admin) async fn vm_export(
        &self,
        principal: &Principal,
        request: VmExportRequest,
    ) -> Result<VmReply, Status> {
        let change = parse_change(principal, request.change)?;
        let state = self.cluster_state()?;
        let vm = vm_named(principal, &state, &request.name)?.id;
        let on = match request.node.as_str() {
            "" => None,
            text => Some(node_named(&state, text)?.id),
        };
        if self.answered(&change)?.is_none() {
            let ends = request.ends;
            let command = match request.export.map(LogIndex) {
                Some(export) if ends => Command::EndExport { vm, export },
                // Below level 3 the log accepts a second export.
                _ if !ends && state.vms[&vm].exported => {
                    return Err(rejected(&state, &Rejection::Exported { vm }));
                }
                _ => Command::ExportDisks { vm, on, ends },
            };
            if !ends {
                self.wait_for_measurement(vm).await;
            }
            self.propose(&change, command).await?;
        }
        self.vm_reply(vm).await
    }

    pub(in crate::api::admin) async fn vm_disks(
        &self,
        principal: &Principal,
        input: Input<VmDisksInput>,
    ) -> Result<Answers<VmDisksOutput>, Status> {
        self.serve(principal, Served::Disks, input).await
    }

    pub(in crate::api::admin) async fn vm_screen(
        &self,
        principal: &Principal,
        input: Input<VmDisksInput>,
    ) -> Result<Answers<VmDisksOutput>, Status> {
        self.serve(principal, Served::Screen, input).await
    }

    async fn serve(
        &self,
        principal: &Principal,
        what: Served,
        Input { first, mut rest }: Input<VmDisksInput>,
    ) -> Result<Answers<VmDisksOutput>, Status> {
        let state = self.cluster_state()?;
        let vm = vm_named(principal, &state, &first.name)?;
        if vm.ownership.owner.is_none() {
            return Err(rejected(&state, &Rejection::NotRunning { vm: vm.id }));
        }
        if what == Served::Disks {
            self.wait_for_resize(vm.id).await;
        }
        let (sender, asks) = mpsc::channel(QUEUE);
        let answers = self.backend.serve(principal, (vm.id, what), asks).await?;
        let forward = async move {
            let mut next = Some(first);
            while let Some(message) = next {
                if !message.data.is_empty() && sender.send(message.data).await.is_err() {
                    return;
                }
                next = rest.message().await.unwrap_or(None);
            }
        };
        self.spawn_while_authorized(principal, Some(vm.id), forward);
        Ok(Box::pin(ReceiverStream::new(answers)))
    }

    /// A monitor refuses a file that is larger than recorded. A VM is then started again, but an export would end.
    async fn wait_for_measurement(&self, vm: VmId) {
        let mut states = self.backend.state();
        let measured = states.wait_for(|state| {
            let mut disks = state.vms.get(&vm).into_iter().flat_map(|vm| &vm.disks);
            !disks.any(|disk| state.unmeasured_volumes.contains(&disk.volume))
        });
        let _ = tokio::time::timeout(MEASURE_TIMEOUT, measured).await;
    }

    /// A stopped VM's disks grow just after its export starts, and an NBD client learns their size only when it connects.
    async fn wait_for_resize(&self, vm: VmId) {
        let mut states = self.backend.state();
        let resized = states.wait_for(|state| {
            state.vms.get(&vm).is_none_or(|vm| {
                vm.ownership.owner.is_none() || vm.disks.iter().all(|disk| disk.grows_to.is_none())
            })
        });
        let _ = tokio::time::timeout(RESIZE_TIMEOUT, resized).await;
    }
}
