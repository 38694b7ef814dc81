//! The progress bar of a transfer.

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};

use crate::output;

/// A bar that is shown only on a terminal, and cleared when it is dropped.
pub(super) fn bar(label: &str, total_bytes: Option<u64>) -> ProgressBar {
    let (bar, template) = match total_bytes {
        _ if !output::interactive() => return ProgressBar::hidden(),
        Some(bytes) => (
            ProgressBar::new(bytes),
            "{prefix}  {bar:20}  {percent:>3}%  {binary_bytes_per_sec}  {eta}",
        ),
        None => (
            ProgressBar::no_length(),
            "{prefix}  {binary_bytes}  {binary_bytes_per_sec}",
        ),
    };
    let style =
        ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar());
    bar.with_style(style)
        .with_prefix(label.to_owned())
        .with_finish(ProgressFinish::AndClear)
}
