//! Lets concurrent callers share a flush, where a file runs only one at a time.
//!
//! A caller must poll or drop its future, because later callers wait for it.

use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::Mutex;

/// The flushes of one disk, numbered from 1.
#[derive(Debug, Default)]
pub(super) struct SharedFlush {
    begun: AtomicU64,
    /// The last one that succeeded. Locked while one runs.
    succeeded: Mutex<u64>,
}

impl SharedFlush {
    /// Runs `flush`, unless another one begins after this call and succeeds.
    pub(super) async fn run<E>(&self, flush: impl Future<Output = Result<(), E>>) -> Result<(), E> {
        let earlier = self.begun.load(Ordering::SeqCst);
        let mut succeeded = self.succeeded.lock().await;
        if *succeeded <= earlier {
            let number = self.begun.fetch_add(1, Ordering::SeqCst) + 1;
            flush.await?;
            *succeeded = number;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;

    use super::*;

    #[tokio::test]
    async fn only_a_later_successful_flush_is_shared() {
        let (shared, ran) = (SharedFlush::default(), std::sync::Mutex::new(Vec::new()));
        let flush = async |number: u8| {
            ran.lock().unwrap().push(number);
            tokio::task::yield_now().await;
            if number == 1 { Err(()) } else { Ok(()) }
        };
        let results = join_all((0..5).map(|number| shared.run(flush(number)))).await;
        assert_eq!(results, [Ok(()), Err(()), Ok(()), Ok(()), Ok(())]);
        assert_eq!(*ran.lock().unwrap(), [0, 1, 2]);
    }
}
