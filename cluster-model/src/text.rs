//! Produces the text of events, rejections and reasons: in stored form inside `apply`, and in words elsewhere.
//!
//! Every replica must store the same bytes, whichever release it runs. So from level 4 the state holds a message as a
//! kind with its facts, and [`worded`] looks up the wording when the message is shown.
//!
//! | Where [`text!`] runs | Result |
//! |---|---|
//! | In `apply`, from level 4 | The kind and its facts: see [`encoding`] |
//! | In `apply`, below level 4 | The [`frozen`] wording of that level |
//! | Anywhere else | The current wording, from the [`catalog`] |
//!
//! The level is set for the duration of `apply` by [`store_at`], instead of being passed down. `apply` shares its checks
//! and `Display` implementations with the planners and the API, and their signatures are public. `apply` is
//! synchronous and always sets the level from the state, so its result still depends only on its arguments.

pub(crate) mod catalog;
pub(crate) mod encoding;
mod frozen;
#[cfg(test)]
mod tests;

use std::cell::Cell;
use std::fmt::Display;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use self::encoding::Fact;
use crate::feature_levels::STORED_FACTS;
use crate::json;

/// Returns a message of the [`catalog`]: a `&'static str` without facts, and a `String` with them.
///
/// Facts are listed as `name` or `name = value`. An unknown kind, or a missing or extra fact, does not compile.
macro_rules! text {
    (@value $name:ident) => {
        $name
    };
    (@value $name:ident $value:expr) => {
        $value
    };
    ($kind:ident) => {{
        let _ = $crate::text::catalog::$kind {};
        $crate::text::template(stringify!($kind))
            .unwrap_or($crate::text::encoding::without_facts!($kind))
    }};
    ($kind:ident, $($name:ident $(= $value:expr)?),+ $(,)?) => {{
        let _ = $crate::text::catalog::$kind { $($name: ()),+ };
        $crate::text::compose(
            stringify!($kind),
            &[$((stringify!($name), &text!(@value $name $($value)?))),+],
        )
    }};
}

pub(crate) use text;

/// Returns a text from the replicated state, such as [`crate::Event::detail`], in the current wording.
///
/// Plain text is returned unchanged. A kind that this build does not know is shown by name, with its facts.
pub fn worded(stored: &str) -> String {
    encoding::decode(stored, |kind, facts| match catalog::wording(kind) {
        Some(template) => fill(kind, template, facts),
        None => describe_unknown(kind, facts),
    })
}

/// Like [`worded`], but first applies `edit` to everything except the catalog's wording.
pub fn worded_with(stored: &str, edit: &dyn Fn(&str) -> String) -> String {
    worded(&encoding::edit_values(stored, edit))
}

/// Whether a stored text is a message of this kind, whichever level stored it.
pub(crate) fn is_kind(stored: &str, kind: &str) -> bool {
    let has_wording = |template: &String| {
        let mut pieces = template.split('{');
        pieces.all(|piece| stored.contains(piece.split_once('}').map_or(piece, |(_, rest)| rest)))
    };
    match stored.strip_prefix(encoding::MARKERS[0]) {
        Some(message) => message.split(encoding::MARKERS).next() == Some(kind),
        None => (frozen::WORDINGS.iter()).any(|table| table.get(kind).is_some_and(has_wording)),
    }
}

/// Applies [`worded`] to every string in `value`.
pub(crate) fn all_worded<T: Serialize + DeserializeOwned>(value: T) -> T {
    fn word(json: &mut Value) {
        match json {
            Value::String(text) => *text = worded(text),
            Value::Array(items) => items.iter_mut().for_each(word),
            Value::Object(fields) => fields.values_mut().for_each(word),
            Value::Null | Value::Bool(_) | Value::Number(_) => {}
        }
    }
    let worded = json::encode(&value).and_then(|encoded| {
        let mut json = json::decode(&encoded)?;
        word(&mut json);
        json::decode_value(&json)
    });
    worded.unwrap_or(value)
}

/// Replaces a VM's name in a stored text: in the facts named `vm`, and in the `clusterctl vm` commands of plain text.
pub(crate) fn with_vm_renamed(stored: &str, old: &str, new: &str) -> String {
    let stored = encoding::decode(stored, |kind, facts| {
        let mut facts = facts.to_vec();
        for (_, value) in facts.iter_mut().filter(|it| it.0 == "vm" && it.1 == old) {
            new.clone_into(value);
        }
        encoding::encode(kind, &facts)
    });
    let mut words: Vec<String> = Vec::new();
    for word in stored.split(' ') {
        let follows_verb =
            matches!(&words[..], [.., program, noun, _] if program == "clusterctl" && noun == "vm");
        words.push(match word.strip_prefix(old) {
            Some(end @ ("" | ".")) if follows_verb => format!("{new}{end}"),
            _ => word.to_owned(),
        });
    }
    words.join(" ")
}

thread_local! {
    /// The level of the state that this thread is applying an entry to.
    static LEVEL: Cell<Option<u32>> = const { Cell::new(None) };
}

/// Restores the previous form of [`text!`] when it is dropped.
#[must_use]
pub(crate) struct LevelGuard(Option<u32>);

/// Makes [`text!`] produce what `level` stores, until the result is dropped.
pub(crate) fn store_at(level: u32) -> LevelGuard {
    LevelGuard(LEVEL.replace(Some(level)))
}

impl Drop for LevelGuard {
    fn drop(&mut self) {
        LEVEL.set(self.0);
    }
}

/// Shortens a text to at most `bytes_max` bytes. Stored messages keep their structure.
pub(crate) fn clip(mut text: String, bytes_max: usize) -> String {
    if text.len() > bytes_max && LEVEL.get() >= Some(STORED_FACTS) {
        return encoding::shorten(&text, bytes_max);
    }
    text.truncate(encoding::prefix(&text, bytes_max).len());
    text
}

/// Returns the wording that [`text!`] uses now, or `None` if it stores the kind.
pub(crate) fn template(kind: &str) -> Option<&'static str> {
    match LEVEL.get() {
        None => catalog::wording(kind),
        Some(level) => frozen::wording(level, kind),
    }
}

/// Implements [`text!`] for a message with facts.
pub(crate) fn compose(kind: &str, facts: &[(&str, &dyn Display)]) -> String {
    let facts = facts.iter().map(|(name, value)| (*name, value.to_string()));
    let facts: Vec<Fact<'_>> = facts.collect();
    match template(kind) {
        None => encoding::encode(kind, &facts),
        Some(template) if LEVEL.get().is_some() => fill(kind, template, &facts),
        // A fact may come from the state, such as a hold reason.
        Some(template) => worded(&fill(kind, template, &facts)),
    }
}

/// Replaces each `{name}` in `template` with that fact. Braces in facts have no meaning.
fn fill(kind: &str, template: &str, facts: &[Fact<'_>]) -> String {
    let fact = |wanted: &str| {
        let found = facts.iter().find(|(name, _)| *name == wanted);
        found.map_or("…", |(_, value)| value.as_str())
    };
    let mut text = String::with_capacity(template.len());
    for piece in template.split('{') {
        match piece.split_once('}') {
            Some((name, rest)) => text.extend([fact(name), rest]),
            None => text.push_str(piece),
        }
    }
    // Whether a rejection ends in a command depends on its wording.
    match kind {
        "Rejected" => frozen::complete_command(text, fact("vm"), fact("node")),
        _ => text,
    }
}

/// Turns `DiskFull` into `disk full (vm: web)`.
fn describe_unknown(kind: &str, facts: &[Fact<'_>]) -> String {
    let mut text = String::new();
    for character in kind.chars() {
        if character.is_ascii_uppercase() && !text.is_empty() {
            text.push(' ');
        }
        text.push(character.to_ascii_lowercase());
    }
    if facts.is_empty() {
        return text;
    }
    let facts = facts.iter().map(|(name, value)| format!("{name}: {value}"));
    format!("{text} ({})", facts.collect::<Vec<_>>().join(", "))
}
