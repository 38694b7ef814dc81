//! Shows the settings that a change drops from an existing object, and asks before the change is made.

use std::fmt::Display;

use crate::client::CliError;
use crate::invocation::Context;
use crate::{output, prompt};

/// Prints the options that are in `old` but not in `new`, and returns whether to replace `object`.
///
/// `object` is like `schedule nightly`, and an option like `--keep-daily 7`.
pub(crate) fn confirm(
    c: &Context,
    object: &str,
    old: &[String],
    new: &[String],
) -> Result<bool, CliError> {
    let Some(warning) = warning(object, old, new) else {
        return Ok(true);
    };
    eprintln!("{warning}");
    ask(c)
}

/// Asks whether to continue, if a user can see and answer the question. Scripts replace objects without `--yes`.
pub(crate) fn ask(c: &Context) -> Result<bool, CliError> {
    let is_attended = prompt::is_possible() && output::interactive();
    output::confirm(c.yes || !is_attended, "Continue?")
}

/// Like [`confirm`], for one option that replaces a list.
pub(crate) fn confirm_list(
    c: &Context,
    object: &str,
    flag: &str,
    old: &[String],
    new: &[String],
) -> Result<bool, CliError> {
    confirm(c, object, &options(flag, old), &options(flag, new))
}

/// Repeats `flag` for each value, so that extending or reordering a list drops nothing.
pub(crate) fn options(flag: &str, values: impl IntoIterator<Item = impl Display>) -> Vec<String> {
    let values = values.into_iter();
    values.map(|value| format!("{flag} {value}")).collect()
}

/// Returns the list that an option gives, or `before` if it was omitted. An empty value clears the list.
pub(crate) fn list_or(given: Option<Vec<String>>, before: Vec<String>) -> Vec<String> {
    let names = given.unwrap_or(before).into_iter();
    let names = names.map(|name| name.trim().to_owned());
    names.filter(|name| !name.is_empty()).collect()
}

/// The error for changing an object that does not exist. `parent` is the command whose `list` shows the others.
pub(crate) fn not_found(object: &str, parent: &str) -> CliError {
    CliError::Refused {
        code: "E-NOTFOUND".into(),
        message: format!("there is no {object}; try: clusterctl {parent} list"),
    }
}

fn warning(object: &str, old: &[String], new: &[String]) -> Option<String> {
    let dropped = old.iter().filter(|option| !new.contains(option));
    let dropped: Vec<&str> = dropped.map(String::as_str).collect();
    (!dropped.is_empty()).then(|| {
        let dropped = dropped.join("\n  ");
        format!("warning: these settings of {object} will be replaced or removed:\n  {dropped}")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_dropped_options_are_shown() {
        let old = options("--vm", ["a", "b", "c"]);
        let shown = |new: &[&str]| warning("rule r", &old, &options("--vm", new));
        assert_eq!(shown(&["d", "c", "b", "a"]), None);
        assert_eq!(
            shown(&["b", "d"]).unwrap(),
            "warning: these settings of rule r will be replaced or removed:\n  --vm a\n  --vm c"
        );
    }
}
