//! Single-threaded runtimes: a shared one for simple inputs, and a new one for each input that spawns tasks.

use std::future::Future;

use tokio::runtime::{Builder, Runtime};

thread_local! {
    static RUNTIME: Runtime = build();
}

fn build() -> Runtime {
    Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("a runtime without threads needs nothing but two descriptors")
}

/// Runs a future on the shared runtime. Its tasks would survive into the next input; see [`block_on_alone`].
pub fn block_on<T>(work: impl Future<Output = T>) -> T {
    RUNTIME.with(|runtime| runtime.block_on(work))
}

/// Runs a future to its end in a runtime of its own; tasks that it leaves behind end with it.
pub fn block_on_alone<T>(work: impl Future<Output = T>) -> T {
    build().block_on(work)
}
