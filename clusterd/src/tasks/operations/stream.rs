//! A stream of disk extents between two tasks.

use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;
use vm_backup::Extent;

use super::Fault;

/// Extents that are read ahead.
const READ_AHEAD: usize = 8;

/// The channel to which a source sends its extents.
pub(crate) type Extents = mpsc::Sender<Extent>;

/// A disk's extents in ascending order, produced by a task that ends when this is dropped.
pub(crate) struct Source {
    extents: mpsc::Receiver<Extent>,
    task: AbortOnDropHandle<Result<(), Fault>>,
}

impl Source {
    /// `produce` returns `Ok` only if it has sent the whole disk.
    pub(crate) fn spawn<F>(produce: impl FnOnce(Extents) -> F) -> Source
    where
        F: Future<Output = Result<(), Fault>> + Send + 'static,
    {
        let (send, extents) = mpsc::channel(READ_AHEAD);
        let task = AbortOnDropHandle::new(host_util::spawn(produce(send)));
        Source { extents, task }
    }

    /// Returns `None` once, at the verified end of the disk. Do not call it again after that, or after an error.
    pub(crate) async fn next(&mut self) -> Result<Option<Extent>, Fault> {
        if let Some(extent) = self.extents.recv().await {
            return Ok(Some(extent));
        }
        let ended = (&mut self.task).await;
        ended.map_err(|error| Fault::Transient(error.to_string()))??;
        Ok(None)
    }
}

pub(crate) async fn send(extents: &Extents, extent: Extent) -> Result<(), Fault> {
    extents.send(extent).await.map_err(|_| Fault::superseded())
}
