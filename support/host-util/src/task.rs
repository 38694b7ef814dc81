//! Spawns tokio tasks without compiling tokio's task code for each one.
//!
//! `tokio::spawn` generates about 200 functions for every type of future. This module boxes the work first, at the
//! cost of an allocation.

use std::any::Any;
use std::pin::Pin;

use tokio::task::{JoinError, JoinHandle};

/// Like [`tokio::spawn`], but compiled once per output type.
#[track_caller]
pub fn spawn<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    let task: Pin<Box<dyn Future<Output = T> + Send>> = Box::pin(task);
    tokio::spawn(task)
}

/// Like [`tokio::task::spawn_blocking`], but compiled once. The work starts at once, and outlives the returned future.
#[track_caller]
pub fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> impl Future<Output = Result<T, JoinError>> + Send + Unpin {
    let mut task = spawn_erased(Box::new(move || Box::new(work()) as Output));
    std::future::poll_fn(move |context| {
        let polled = Pin::new(&mut task).poll(context);
        polled.map_ok(|output| *output.downcast::<T>().expect("the work returns a T"))
    })
}

type Output = Box<dyn Any + Send>;

#[track_caller]
fn spawn_erased(work: Box<dyn FnOnce() -> Output + Send>) -> JoinHandle<Output> {
    tokio::task::spawn_blocking(work)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn blocking_work_returns_its_value_or_its_panic() {
        assert_eq!(spawn_blocking(|| 7_u8).await.unwrap(), 7);
        let failed = spawn_blocking::<u8>(|| panic!("on purpose")).await;
        assert!(failed.unwrap_err().is_panic());
    }

    #[tokio::test]
    async fn blocking_work_runs_without_being_awaited() {
        let (sender, receiver) = tokio::sync::oneshot::channel();
        drop(spawn_blocking(move || sender.send(7_u8)));
        assert_eq!(receiver.await, Ok(7));
    }
}
