//! Test helpers for all crates: waiting for a condition, skipping a test, and scaling it to the tier.

use std::time::{Duration, Instant};

/// The limit of every wait. It only ends a test that hangs, so it is far above what a loaded host needs.
pub const PATIENCE: Duration = Duration::from_secs(180);
const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// Polls until `look` returns a value. An error counts as "not yet", because tests kill the processes that they ask;
/// the last one is reported after [`PATIENCE`].
pub async fn wait_until<T>(
    what: &str,
    mut look: impl AsyncFnMut() -> anyhow::Result<Option<T>>,
) -> anyhow::Result<T> {
    let began = Instant::now();
    loop {
        match look().await {
            Ok(Some(value)) => return Ok(value),
            other => keep_waiting(what, began.elapsed(), other.err())?,
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Like [`wait_until`], for tests without a runtime.
pub fn wait_until_blocking<T>(
    what: &str,
    mut look: impl FnMut() -> anyhow::Result<Option<T>>,
) -> anyhow::Result<T> {
    let began = Instant::now();
    loop {
        match look() {
            Ok(Some(value)) => return Ok(value),
            other => keep_waiting(what, began.elapsed(), other.err())?,
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

fn keep_waiting(what: &str, waited: Duration, error: Option<anyhow::Error>) -> anyhow::Result<()> {
    if waited <= PATIENCE {
        return Ok(());
    }
    let message = format!("{what}: not within {} s", PATIENCE.as_secs());
    Err(match error {
        Some(error) => error.context(message),
        None => anyhow::Error::msg(message),
    })
}

/// Selects the CI tier: unset or `landing` before a merge, `long` for everything.
pub const TIER: &str = "BATON_TIER";

/// Reports a test that lacks a prerequisite. `cargo xtask test` then counts the test as skipped, never as passed.
#[macro_export]
macro_rules! skip {
    ($test:expr, $($why:tt)+) => {
        println!("SKIPPED {}: {}", $test, format_args!($($why)+))
    };
}

/// Returns `landing` in pre-merge CI, and `long` in the long tier (`.ci/long`, `BATON_TIER=long`).
pub fn by_tier<T>(landing: T, long: T) -> T {
    chosen(std::env::var(TIER).ok().as_deref(), landing, long)
}

fn chosen<T>(tier: Option<&str>, landing: T, long: T) -> T {
    match tier {
        Some("long") => long,
        None | Some("" | "landing") => landing,
        // A misspelled tier must not silently run fewer tests.
        Some(other) => panic!("{TIER}={other}: there are `landing` and `long`"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_outlasts_errors() {
        let mut answers = vec![Ok(Some(7)), Ok(None), Err(anyhow::anyhow!("refused"))];
        let found = wait_until_blocking("seven", || answers.pop().unwrap());
        assert_eq!(found.unwrap(), 7);
    }

    #[test]
    fn an_expired_wait_reports_its_last_error() {
        let error = keep_waiting("a leader", 2 * PATIENCE, Some(anyhow::anyhow!("refused")));
        let error = format!("{:#}", error.unwrap_err());
        assert_eq!(error, "a leader: not within 180 s: refused");
    }

    #[test]
    fn unknown_tier_is_refused() {
        assert_eq!(chosen(None, 400, 2_000), 400);
        assert_eq!(chosen(Some("landing"), 400, 2_000), 400);
        assert_eq!(chosen(Some("long"), 400, 2_000), 2_000);
        let wrong = std::panic::catch_unwind(|| chosen(Some("lnog"), 400, 2_000));
        assert!(wrong.is_err());
    }
}
