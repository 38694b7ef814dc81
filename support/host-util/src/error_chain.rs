//! An error with its causes.

use std::error::Error;

/// Iterates over an error and its causes, outermost first.
pub fn iter<'a>(
    error: &'a (dyn Error + 'static),
) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |&error| error.source())
}

/// Formats an error as `error: cause: root cause`. Omits a cause that the text already quotes in that way.
pub fn format(error: &dyn Error) -> String {
    let causes = error.source().into_iter().flat_map(iter);
    causes.fold(error.to_string(), |text, cause| {
        let cause = format!(": {cause}");
        if text.contains(&cause) {
            text
        } else {
            text + cause.as_str()
        }
    })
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

    #[test]
    fn a_quoted_cause_is_not_repeated() {
        let error = Layer("a: b", Some(Layer("b", None).into()));
        assert_eq!(super::format(&error), "a: b");
    }
}
