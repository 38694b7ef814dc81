//! An error with its causes.

use std::error::Error;

/// Iterates over an error and its causes, outermost first.
pub fn iter<'a>(
    error: &'a (dyn Error + 'static),
) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |&error| error.source())
}

/// Formats an error as `error: cause: root cause`.
pub fn format(error: &dyn Error) -> String {
    let causes = error.source().into_iter().flat_map(iter);
    causes.fold(error.to_string(), |text, cause| format!("{text}: {cause}"))
}

#[cfg(test)]
mod tests {
    #[derive(Debug, thiserror::Error)]
    #[error("{0}")]
    struct Layer(&'static str, #[source] Option<Box<Layer>>);

    #[test]
    fn causes_follow_the_error() {
        let cause = Layer("b", Some(Layer("c", None).into()));
        assert_eq!(super::format(&Layer("a", Some(cause.into()))), "a: b: c");
    }
}
