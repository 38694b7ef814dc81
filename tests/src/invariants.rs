//! Two rules that hold for every request, and which the generated requests and the lifecycle test both check.
//!
//! - [`recoverable`]: only an explicitly destructive request, or the end of a stated retention, loses data.
//! - [`privacy`]: no viewer and no other team can fetch a team's secrets or disks.

mod inventory;
pub mod privacy;
pub mod recoverable;
mod request;

pub use self::request::Request;

/// Combines the verdicts of several checks, so that one failure does not hide another.
pub fn all(verdicts: impl IntoIterator<Item = anyhow::Result<()>>) -> anyhow::Result<()> {
    let errors = verdicts.into_iter().filter_map(Result::err);
    let errors = Vec::from_iter(errors.map(|error| format!("{error:#}")));
    anyhow::ensure!(errors.is_empty(), "{}", errors.join("\n"));
    Ok(())
}
