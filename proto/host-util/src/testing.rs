//! Test helpers for all crates: skipping a test, and scaling it to the CI tier.

/// Selects the CI tier: unset or `landing` before a merge, `long` for everything.
pub const TIER: &str = "BATON_TIER";

/// Reports a test that lacks a prerequisite. `cargo xtask test` counts these lines, and with `--all` treats them as
/// failures, so that a skipped test does not appear to pass.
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
    use super::chosen;

    #[test]
    fn unknown_tier_is_refused() {
        assert_eq!(chosen(None, 400, 2_000), 400);
        assert_eq!(chosen(Some("landing"), 400, 2_000), 400);
        assert_eq!(chosen(Some("long"), 400, 2_000), 2_000);
        let wrong = std::panic::catch_unwind(|| chosen(Some("lnog"), 400, 2_000));
        assert!(wrong.is_err());
    }
}
