//! The thread that sends this node's heartbeats, so that they never queue behind the daemon's other work.

use std::sync::LazyLock;

use futures::FutureExt;
use tokio::runtime::{Builder, Runtime};
use tokio_util::task::AbortOnDropHandle;

/// Gives the thread about nine times the weight of another.
const NICE: i32 = -10;

/// It lasts as long as the process, because connections that its tasks open are shared.
static RUNTIME: LazyLock<std::io::Result<Runtime>> = LazyLock::new(|| {
    // On Linux this applies to the calling thread. Without root, it keeps the usual priority.
    let raise = || {
        let _ = rustix::process::setpriority_process(None, NICE);
    };
    Builder::new_multi_thread()
        .worker_threads(1)
        .thread_name("leases")
        .on_thread_start(raise)
        .enable_all()
        .build()
});

/// Runs a task on the thread until this is dropped. It must start no process, which would inherit the priority.
pub(crate) async fn run(task: impl Future<Output = ()> + Send + 'static) {
    match &*RUNTIME {
        Ok(runtime) => drop(AbortOnDropHandle::new(runtime.spawn(task.boxed())).await),
        Err(error) => {
            tracing::warn!(%error, "heartbeats have no thread of their own");
            task.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    #[tokio::test]
    async fn timers_fire_while_the_callers_runtime_is_blocked() {
        let (sender, fired) = std::sync::mpsc::channel();
        let task = std::pin::pin!(super::run(async move {
            tokio::time::sleep(Duration::from_millis(1)).await;
            sender.send(()).unwrap();
        }));
        let _ = futures::poll!(task);
        fired.recv_timeout(host_util::testing::PATIENCE).unwrap();
    }
}
