//! Runs the engine on a clock that advances only while no thread of this process is waiting for a CPU or using one.
//!
//! The engine has short, fixed grace periods, for example to deliver an error before it closes a connection, and its
//! policy measures rounds. On this clock, a loaded host neither ends those periods nor lengthens the rounds. Tokio's
//! paused clock is not enough, because it knows nothing of the channel and scan threads.
//!
//! The channel threads keep real time: for heartbeats, silence and the bandwidth limit.

use host_util::testing::PATIENCE;
use std::sync::LazyLock;
use std::time::Duration;
use tokio::runtime::{Builder, Handle};
use tokio::sync::mpsc;

const STEP: Duration = Duration::from_millis(5);

/// The runtime lasts until the process exits, because post-copy outlives an attempt.
pub static RUNTIME: LazyLock<Handle> = LazyLock::new(|| {
    let mut builder = Builder::new_current_thread();
    let runtime = builder.enable_all().start_paused(true).build().unwrap();
    let (step, mut steps) = mpsc::channel(1);
    // While a blocking task runs, tokio does not advance the clock itself.
    runtime.spawn_blocking(move || {
        loop {
            std::thread::sleep(STEP);
            if other_threads_sleep() {
                step.blocking_send(()).unwrap();
            }
        }
    });
    let handle = runtime.handle().clone();
    std::thread::spawn(move || {
        runtime.block_on(async {
            while steps.recv().await.is_some() {
                tokio::time::advance(STEP).await;
            }
        });
    });
    handle
});

/// Runs one side of a migration on this clock.
pub async fn run<T: Send + 'static>(side: impl Future<Output = T> + Send + 'static) -> T {
    let ended = tokio::time::timeout(PATIENCE, RUNTIME.spawn(side)).await;
    ended.expect("the attempt hangs").unwrap()
}

fn other_threads_sleep() -> bool {
    let threads = std::fs::read_dir("/proc/self/task").unwrap().flatten();
    // A thread may exit at any time.
    let stats = threads.filter_map(|it| std::fs::read_to_string(it.path().join("stat")).ok());
    let busy = stats.filter(|stat| stat.contains(") R ") || stat.contains(") D "));
    busy.count() <= 1
}
