//! Connections that are opened at their first use, shared by their users, and closed once they are unused.

use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use host_util::lock::MutexExt;

/// The time for which an unused connection stays open. Servers limit their connections.
const LINGER: Duration = Duration::from_secs(10);

type Attempt<T> = Shared<BoxFuture<'static, Result<Arc<T>, String>>>;

/// At most one connection for each destination.
#[derive(Debug)]
pub(crate) struct OnDemand<D, T>(Mutex<Vec<(D, Weak<Attempt<T>>)>>);

impl<D, T> Default for OnDemand<D, T> {
    fn default() -> Self {
        OnDemand(Mutex::default())
    }
}

impl<D: Clone + PartialEq, T: Send + Sync + 'static> OnDemand<D, T> {
    /// Returns the connection to `destination`, or the reason why there is none. `connect` runs only if no connection is
    /// open or being opened. The next caller continues an attempt that this one abandons.
    pub(crate) async fn get(
        &self,
        destination: &D,
        is_open: fn(&T) -> bool,
        connect: impl Future<Output = Result<T, String>> + Send + 'static,
    ) -> Result<Arc<T>, String> {
        let is_usable = |attempt: &Arc<Attempt<T>>| {
            let result = attempt.peek();
            result.is_none_or(|result| result.as_ref().is_ok_and(|it| is_open(it)))
        };
        let attempt = {
            let mut attempts = self.0.locked();
            attempts.retain(|(_, it)| it.upgrade().is_some_and(|it| is_usable(&it)));
            let known = attempts.iter().find(|(known, _)| known == destination);
            let known = known.and_then(|(_, attempt)| attempt.upgrade());
            known.unwrap_or_else(|| {
                let attempt = Arc::new(connect.map(|it| it.map(Arc::new)).boxed().shared());
                attempts.push((destination.clone(), Arc::downgrade(&attempt)));
                attempt
            })
        };
        let connected = Shared::clone(&*attempt);
        host_util::spawn(async move {
            tokio::time::sleep(LINGER).await;
            drop(attempt);
        });
        connected.await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_an_open_connection_to_the_same_destination_is_reused() {
        let connections = OnDemand::<char, i32>::default();
        // A negative number stands for a closed connection.
        for (destination, offered, expected) in [
            ('a', Err("down".to_owned()), Err("down".to_owned())),
            ('a', Ok(-1), Ok(-1)),
            ('a', Ok(2), Ok(2)),
            ('b', Ok(3), Ok(3)),
            ('a', Ok(4), Ok(2)),
        ] {
            let found = connections.get(&destination, |it| *it > 0, async { offered });
            assert_eq!(found.await.map(|it| *it), expected);
        }
    }
}
