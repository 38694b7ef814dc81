//! Ends open streams when their caller's token is revoked, expires or loses access to the VM.

use std::time::Duration;

use cluster_model::VmId;
use futures::StreamExt;
use futures::future::BoxFuture;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::{AdminService, Answers};
use crate::api::admin::principal::Principal;

/// Only expiry needs polling. Changes of the state are noticed at once.
pub(in crate::api::admin) const EXPIRY_CHECK: Duration = Duration::from_secs(1);

impl AdminService {
    /// Resolves to the refusal when the caller may no longer make this call, on `vm` if it concerns one.
    fn access_lost(&self, principal: &Principal, vm: Option<VmId>) -> BoxFuture<'static, Status> {
        let (principal, backend) = (principal.clone(), self.backend.clone());
        Box::pin(async move {
            if principal.credential().is_none() {
                return std::future::pending().await;
            }
            let mut states = backend.state();
            loop {
                let state = states.borrow_and_update().clone();
                if let Err(refusal) = principal.recheck(&state, vm, backend.wall_ms()) {
                    return refusal;
                }
                tokio::select! {
                    Ok(()) = states.changed() => {}
                    () = tokio::time::sleep(EXPIRY_CHECK) => {}
                }
            }
        })
    }

    /// Runs a task that forwards the caller's input until the caller loses access.
    pub(in crate::api::admin) fn spawn_while_authorized(
        &self,
        principal: &Principal,
        vm: Option<VmId>,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        let lost = self.access_lost(principal, vm);
        host_util::spawn(async move {
            tokio::select! {
                biased;
                _ = lost => {}
                () = task => {}
            }
        });
    }

    /// Passes `answers` on until the caller loses access, then ends with the refusal.
    pub(in crate::api::admin) fn while_authorized<T: Send + 'static>(
        &self,
        principal: &Principal,
        vm: Option<VmId>,
        mut answers: Answers<T>,
    ) -> Answers<T> {
        if principal.credential().is_none() {
            return answers;
        }
        let lost = self.access_lost(principal, vm);
        let (sender, receiver) = mpsc::channel(1);
        let (refuse, refused) = oneshot::channel();
        // A task of its own drops the source even if the client has stopped reading.
        host_util::spawn(async move {
            let forward = async {
                while let Some(answer) = answers.next().await
                    && sender.send(answer).await.is_ok()
                {}
            };
            tokio::select! {
                biased;
                refusal = lost => drop(refuse.send(refusal)),
                () = sender.closed() => {}
                () = forward => {}
            }
        });
        let refusal = futures::stream::once(refused)
            .filter_map(|refusal| std::future::ready(refusal.ok().map(Err)));
        Box::pin(ReceiverStream::new(receiver).chain(refusal))
    }
}
