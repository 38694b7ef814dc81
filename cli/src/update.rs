//! Helpers for commands that change the given options of an object, and keep the others.

use crate::client::CliError;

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
