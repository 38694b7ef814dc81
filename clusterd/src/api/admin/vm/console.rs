//! The API call that attaches to a VM's serial console.

use proto::admin::{VmConsoleInput, VmConsoleOutput};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use crate::api::admin::error::rejected;
use crate::api::admin::pipeline::Input;
use crate::api::admin::principal::Principal;
use crate::api::admin::service::{AdminService, Answers, vm_named};

impl AdminService {
    pub(in crate::api::admin) async fn vm_console(
        &self,
        principal: &Principal,
        Input { first, mut rest }: Input<VmConsoleInput>,
    ) -> Result<Answers<VmConsoleOutput>, Status> {
        let state = self.cluster_state()?;
        let vm = vm_named(principal, &state, &first.name)?;
        if vm.ownership.owner.is_none() {
            return Err(rejected(
                &state,
                &cluster_model::Rejection::NotRunning { vm: vm.id },
            ));
        }
        let (typed, queue) = mpsc::channel(CONSOLE_QUEUE);
        let output = self.backend.console(principal, vm.id, queue).await?;
        let forward = async move {
            if !first.data.is_empty() && typed.send(first.data).await.is_err() {
                return;
            }
            while let Ok(Some(message)) = rest.message().await {
                if typed.send(message.data).await.is_err() {
                    return;
                }
            }
        };
        self.spawn_while_authorized(principal, Some(vm.id), forward);
        Ok(Box::pin(ReceiverStream::new(output)))
    }
}

/// The number of input messages that are buffered.
const CONSOLE_QUEUE: usize = 256;
