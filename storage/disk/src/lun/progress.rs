//! A timeout that does not expire while a LUN's server loads a block map for the caller.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;

tokio::task_local! {
    static LISTENER: Arc<Notify>;
}

/// Returns `None` if `work` takes longer than `limit`. Each progress report on a connection that `work` has opened in
/// its own task restarts the time.
pub async fn timeout<T>(limit: Duration, work: impl Future<Output = T>) -> Option<T> {
    let listener = Arc::new(Notify::new());
    let mut work = Box::pin(LISTENER.scope(listener.clone(), work));
    loop {
        tokio::select! {
            biased;
            result = &mut work => return Some(result),
            () = listener.notified() => {}
            () = tokio::time::sleep(limit) => return None,
        }
    }
}

/// Returns the receiver of a new connection's progress reports. Outside a [`timeout`], nothing waits for them.
pub(super) fn listener() -> Arc<Notify> {
    LISTENER.try_with(Arc::clone).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_work_without_progress_times_out() {
        const LIMIT: Duration = Duration::from_secs(10);
        let work = |reports: u32| async move {
            for step in 0..20 {
                tokio::time::sleep(LIMIT / 2).await;
                if step < reports {
                    listener().notify_one();
                }
            }
        };
        let all = [20, 5, 0].map(|reports| timeout(LIMIT, work(reports)));
        assert_eq!(futures::future::join_all(all).await, [Some(()), None, None]);
    }
}
