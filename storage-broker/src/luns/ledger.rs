//! Passes the proposals of the LUN servers to `clusterd`, which has the Raft log.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use cluster_model::NodeId;
use cluster_model::storage::lun::{HostKey, LunStep};
use host_util::lock::MutexExt;
use lun_server::{Ledger, ServerError, View};
use proto::broker as wire;
use proto::broker::lun_message::Message;
use tokio::sync::{mpsc, oneshot, watch};
use tonic::Status;

type Messages = mpsc::UnboundedSender<Result<wire::LunMessage, Status>>;

/// The calls on the stream of the current daemon, which answers each within its own timeout.
#[derive(Default)]
pub(super) struct Calls(Mutex<State>);

#[derive(Default)]
struct State {
    stream: u64,
    messages: Option<Messages>,
    last_id: u64,
    pending: HashMap<u64, oneshot::Sender<String>>,
}

impl Calls {
    /// Replaces the stream, and returns the number of the new one.
    pub(super) fn connect(&self, messages: Messages) -> u64 {
        let mut state = self.0.locked();
        (state.stream, state.messages) = (state.stream + 1, Some(messages));
        state.pending.clear();
        state.stream
    }

    pub(super) fn disconnect(&self, stream: u64) {
        let mut state = self.0.locked();
        if state.stream == stream {
            state.messages = None;
            state.pending.clear();
        }
    }

    /// Sends a message that needs no answer, if a daemon is connected.
    pub(super) fn send(&self, message: Message) {
        if let Some(messages) = &self.0.locked().messages {
            let message = Some(message);
            let _ = messages.send(Ok(wire::LunMessage { message }));
        }
    }

    pub(super) fn is_current(&self, stream: u64) -> bool {
        self.0.locked().stream == stream
    }

    pub(super) fn answer(&self, answers: Vec<wire::LunAnswer>) {
        let mut state = self.0.locked();
        for answer in answers {
            if let Some(caller) = state.pending.remove(&answer.call) {
                let _ = caller.send(answer.error);
            }
        }
    }

    async fn call(&self, volume: u64, key: u64, step: Vec<u8>) -> Result<(), ServerError> {
        let (caller, answered) = oneshot::channel();
        {
            let mut state = self.0.locked();
            state.last_id += 1;
            let id = state.last_id;
            let message = Some(Message::Call(wire::LunCall {
                id,
                volume,
                key,
                step,
            }));
            let messages = state.messages.as_ref();
            if messages.is_some_and(|it| it.send(Ok(wire::LunMessage { message })).is_ok()) {
                drop(state.pending.insert(id, caller))
            } else {
                drop(caller)
            }
        }
        match answered.await {
            Ok(error) if error.is_empty() => Ok(()),
            Ok(error) => Err(ServerError::Log(error)),
            Err(_) => Err(ServerError::Log(
                "clusterd is not running on this host, or has no quorum".into(),
            )),
        }
    }
}

pub(super) struct RemoteLedger {
    pub(super) calls: Arc<Calls>,
    pub(super) volume: u64,
    pub(super) node: NodeId,
    pub(super) views: watch::Receiver<View>,
}

#[async_trait]
impl Ledger for RemoteLedger {
    fn node(&self) -> NodeId {
        self.node
    }

    fn views(&self) -> watch::Receiver<View> {
        self.views.clone()
    }

    async fn confirm(&self) -> Result<(), ServerError> {
        self.calls.call(self.volume, 0, Vec::new()).await
    }

    async fn propose(&self, key: HostKey, step: LunStep) -> Result<(), ServerError> {
        let step =
            serde_json::to_vec(&step).map_err(|error| ServerError::Log(error.to_string()))?;
        self.calls.call(self.volume, key.0, step).await
    }
}
