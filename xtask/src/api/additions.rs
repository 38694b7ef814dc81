//! Recognizes the compiler errors that an added field or variant causes.

use super::program::CompileError;

/// Ends the checks of a type that implemented a serialization trait when it was released.
pub const FORMAT_MARK: &str = " // format";

/// Fields or variants that a `fields!` or `variants!` check does not list.
pub struct Addition {
    /// A description of each one.
    pub members: Vec<String>,
    /// Whether the type belongs to a stored or wire format.
    pub is_format: bool,
    /// The check with these members included. An error names at most three, so compiling this can reveal more.
    pub updated_line: String,
}

impl Addition {
    /// Returns `None` for any other error, including one whose wording is unknown. The check then fails.
    pub fn from_error(line: &str, error: &CompileError) -> Option<Addition> {
        let (_, arguments) = line
            .split_once("fields!(")
            .or(line.split_once("variants!("))?;
        let (owner, rest) = arguments.trim_start_matches("it => ").split_once(" { ")?;
        let start = line.strip_suffix(rest)?;
        let addition = |members, updated_line| Addition {
            members,
            is_format: line.ends_with(FORMAT_MARK),
            updated_line,
        };
        let (kind, separator, filler, end) = match error.code.as_str() {
            "E0063" => ("field", ".", ": _, ", " in initializer"),
            "E0004" => ("variant", "::", " {..}, ", " not covered"),
            "" if error.message.contains("due to private fields") => {
                let members = vec![format!("a private field of {owner}")];
                return Some(addition(members, line.replace(" })", " } ..)")));
            }
            _ => return None,
        };
        let (listed, _) = error.message.split_once(end)?;
        let (mut members, mut inserted) = (Vec::new(), String::new());
        for quoted in listed.split('`').skip(1).step_by(2) {
            let name = quoted.split([' ', '(']).next()?.rsplit("::").next()?;
            // The compiler asks for a wildcard if the enum has become `#[non_exhaustive]`.
            if name == "_" {
                return None;
            }
            members.push(format!("{kind} {owner}{separator}{name}"));
            inserted += &format!("{}{filler}", super::syntax::identifier(name));
        }
        Some(addition(members, format!("{start}{inserted}{rest}")))
    }
}
