//! The interface to the log's record of one LUN.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use cluster_model::storage::lun::{HostKey, LunRecord, LunStep};
use cluster_model::{LogIndex, NodeId};
use tokio::sync::watch;

use crate::error::Result;

/// A host's copy of a LUN's state. A later view never has an older record.
#[derive(Clone, Debug, Default)]
pub struct View {
    pub record: Arc<LunRecord>,
    /// Whether the volume has fence class `scsi-pr`.
    pub is_fenced: bool,
    /// The time for which the array may still execute a write that it has accepted.
    pub settle: Duration,
}

/// One node's access to the log.
#[async_trait]
pub trait Ledger: Send + Sync {
    fn node(&self) -> NodeId;

    fn views(&self) -> watch::Receiver<View>;

    /// Returns once the view includes every entry that was committed before the call.
    async fn confirm(&self) -> Result<()>;

    /// Returns once the view includes the step. After an error, it may still be applied later.
    async fn propose(&self, key: HostKey, step: LunStep) -> Result<()>;
}

/// A record in this process, for reading a LUN without a cluster. The ledgers of several nodes can share one.
#[derive(Clone, Debug)]
pub struct LocalLedger {
    pub node: NodeId,
    pub view: watch::Sender<View>,
}

#[async_trait]
impl Ledger for LocalLedger {
    fn node(&self) -> NodeId {
        self.node
    }

    fn views(&self) -> watch::Receiver<View> {
        self.view.subscribe()
    }

    async fn confirm(&self) -> Result<()> {
        Ok(())
    }

    async fn propose(&self, key: HostKey, step: LunStep) -> Result<()> {
        self.view.send_modify(|view| {
            let index = LogIndex(view.record.changed.0 + 1);
            Arc::make_mut(&mut view.record).apply(index, view.is_fenced, (self.node, key), &step);
        });
        Ok(())
    }
}
