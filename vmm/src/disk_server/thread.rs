//! The thread that does all I/O of one disk.
//!
//! ```text
//!  QEMU ─► socket ─► [ NBD server ─► snapshots ─► engine ─► connection ] ─► storage
//! ```
//!
//! These tasks share a single-threaded runtime, so passing a request between them wakes no thread. The monitor's other work,
//! including the lease deadline and the probes that extend it, never waits for this thread.

use std::io;
use std::os::unix::net::UnixStream;
use std::sync::Arc;

use storage_disk::dialer::Dialer;
use storage_disk::disk::{Disk, DiskSpec, OpenError, open_disk};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::{Notify, oneshot};
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::AbortOnDropHandle;
use tracing::Instrument;

/// The blocking threads of one disk, which only resolve the server's name. Local files use the monitor's own.
const BLOCKING_THREADS_MAX: usize = 8;

/// A handle to a disk's thread. The thread ends when it has no handles, no open files and no connections.
#[derive(Clone, Debug)]
pub struct DiskThread {
    runtime: Handle,
    /// Ends the task that stands for the handles.
    _in_use: Arc<DropGuard>,
}

impl DiskThread {
    /// Starts a thread, which inherits the caller's sandbox.
    pub async fn start() -> io::Result<DiskThread> {
        let (started, result) = oneshot::channel();
        let run = move || {
            let unused = Arc::<Notify>::default();
            match runtime(unused.clone()) {
                Ok(runtime) => {
                    let handles = CancellationToken::new();
                    runtime.spawn(handles.clone().cancelled_owned());
                    let _ = started.send(Ok(DiskThread {
                        runtime: runtime.handle().clone(),
                        _in_use: Arc::new(handles.drop_guard()),
                    }));
                    runtime.block_on(unused.notified());
                }
                Err(error) => drop(started.send(Err(error))),
            }
        };
        std::thread::Builder::new().name("disk".into()).spawn(run)?;
        result.await.map_err(io::Error::other)?
    }

    /// Opens a disk or snapshot file whose engine and connection run on this thread.
    pub async fn open(&self, spec: &DiskSpec, dialer: &Dialer) -> Result<Arc<dyn Disk>, OpenError> {
        let (spec, dialer) = (spec.clone(), dialer.clone());
        let opening = async move { open_disk(&spec, &dialer).await };
        let opening = AbortOnDropHandle::new(self.runtime.spawn(opening.in_current_span()));
        // `self` keeps the runtime running, so only a panic ends the task early.
        (opening.await).unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
    }

    /// Serves a disk on this thread until QEMU closes its end of `socket`, or `closed` is cancelled.
    pub fn serve(
        &self,
        closed: CancellationToken,
        socket: UnixStream,
        disk: Arc<dyn Disk>,
        read_only: bool,
    ) -> io::Result<()> {
        let _entered = self.runtime.enter();
        super::serve(closed, socket, disk, read_only)
    }

    pub(crate) fn runtime(&self) -> &Handle {
        &self.runtime
    }
}

/// Creates a runtime that notifies `unused` when its last task has ended.
fn runtime(unused: Arc<Notify>) -> io::Result<Runtime> {
    Builder::new_current_thread()
        .enable_all()
        .thread_name("disk-resolver")
        .max_blocking_threads(BLOCKING_THREADS_MAX)
        .on_thread_park(move || {
            if Handle::current().metrics().num_alive_tasks() == 0 {
                unused.notify_one();
            }
        })
        .build()
}

#[cfg(test)]
mod tests;
