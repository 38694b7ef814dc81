//! A VM definition of any format as a tree that records which settings an importer has read.
//!
//! Every setting that an importer neither reads nor explicitly ignores is reported as dropped, so an unknown one cannot
//! disappear silently. Paths separate names with `/`, and names are case-insensitive.

use std::cell::{Cell, OnceCell};
use std::collections::BTreeSet;
use std::str::FromStr;

use super::error::ImportError;

/// Settings in a line-based or JSON definition. The largest real ones have a few hundred.
pub(super) const SETTINGS_MAX: usize = 10_000;
/// Nesting of a definition, which bounds the recursion here. A libvirt disk needs one level for each of its snapshots.
pub(super) const DEPTH_MAX: usize = 256;
/// A dropped device is identified by its first settings.
const SUMMARY_CHARS_MAX: usize = 160;
/// Dropped settings share a line up to this length.
const LINE_CHARS: usize = 100;
/// The values of settings with these words in their names are never shown.
const SECRETS: [&str; 8] = [
    "password",
    "passwd",
    "secret",
    "encryption",
    "keysafe",
    "winkey",
    "customscript",
    "externaldatacontent",
];

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum ReadState {
    #[default]
    Unread,
    /// The importer has read the value. The children have their own states.
    Read,
    /// The importer has accounted for the setting and all its children.
    Taken,
    /// The setting and its children do not affect the guest.
    Ignored,
}

/// An XML element or attribute (`@name`), a JSON member, or a configuration key or one of its options.
#[derive(Debug, Default)]
pub(super) struct Setting {
    pub name: String,
    pub value: String,
    pub children: Vec<Setting>,
    state: Cell<ReadState>,
    label: OnceCell<String>,
}

/// The settings that an importer has not read.
#[derive(Debug, Default)]
pub(super) struct Remainder {
    /// Lines for the report.
    pub dropped: Vec<String>,
    /// Paths.
    pub ignored: BTreeSet<String>,
}

impl Setting {
    pub fn new(name: impl Into<String>, value: impl Into<String>) -> Setting {
        Setting {
            name: name.into(),
            value: value.into(),
            ..Setting::default()
        }
    }

    /// Whether its name is `pattern`, which may end in `*`.
    pub fn is(&self, pattern: &str) -> bool {
        match pattern.strip_suffix('*') {
            Some(prefix) => {
                (self.name.get(..prefix.len())).is_some_and(|it| it.eq_ignore_ascii_case(prefix))
            }
            None => self.name.eq_ignore_ascii_case(pattern),
        }
    }

    /// Every setting at a path. Marks nothing.
    pub fn all(&self, path: &str) -> Vec<&Setting> {
        path.split('/').fold(vec![self], |parents, name| {
            let children = parents.into_iter().flat_map(|parent| &parent.children);
            children.filter(|child| child.is(name)).collect()
        })
    }

    /// The first setting at a path. Marks nothing.
    pub fn find(&self, path: &str) -> Option<&Setting> {
        self.all(path).first().copied()
    }

    /// The value at a path, unless it is empty. Marks nothing.
    pub fn peek(&self, path: &str) -> Option<&str> {
        Some(self.find(path)?.value.as_str()).filter(|value| !value.is_empty())
    }

    /// Marks the setting as read, and returns its value.
    pub fn read(&self) -> &str {
        if self.state.get() == ReadState::Unread {
            self.state.set(ReadState::Read);
        }
        &self.value
    }

    /// Reads the value at a path, unless it is empty.
    pub fn text(&self, path: &str) -> Option<&str> {
        Some(self.find(path)?.read()).filter(|value| !value.is_empty())
    }

    /// Reads a number.
    pub fn number<T: FromStr>(
        &self,
        path: &str,
        what: &'static str,
    ) -> Result<Option<T>, ImportError> {
        let parse = |text: &str| text.parse().map_err(|_| ImportError::invalid(what, text));
        self.text(path).map(parse).transpose()
    }

    /// Reads an optional setting. A value that `convert` does not accept stays unread.
    pub fn converted<T>(&self, path: &str, convert: impl Fn(&str) -> Option<T>) -> Option<T> {
        let setting = self.find(path)?;
        let value = convert(&setting.value)?;
        setting.read();
        Some(value)
    }

    /// Reads an optional number. Any other value stays unread.
    pub fn lenient<T: FromStr>(&self, path: &str) -> Option<T> {
        self.converted(path, |text| text.parse().ok())
    }

    /// Reads a Boolean value. Any other value stays unread.
    pub fn flag(&self, path: &str) -> Option<bool> {
        let is_true = self.accept(path, "1 true yes on");
        (is_true || self.accept(path, "0 false no off")).then_some(is_true)
    }

    /// Reads a firmware type that is either absent, `bios` or `uefi`. A guest would not boot with a wrong guess.
    pub fn is_uefi(&self, path: &str, [bios, uefi]: [&str; 2]) -> Result<bool, ImportError> {
        match self.text(path) {
            Some(value) if value.eq_ignore_ascii_case(uefi) => Ok(true),
            Some(value) if !value.eq_ignore_ascii_case(bios) => {
                Err(ImportError::invalid("firmware type", value))
            }
            _ => Ok(false),
        }
    }

    /// Reads the settings at a path that have one of the space-separated `values`, and returns whether there is one.
    pub fn accept(&self, path: &str, values: &str) -> bool {
        let mut matches = self.all(path);
        matches.retain(|it| {
            values
                .split(' ')
                .any(|value| it.value.eq_ignore_ascii_case(value))
        });
        for setting in &matches {
            setting.read();
        }
        !matches.is_empty()
    }

    /// Marks the setting and all its children as accounted for.
    pub fn take(&self) {
        self.state.set(ReadState::Taken);
    }

    /// Marks the setting and its unread children as having no effect on the guest.
    pub fn ignore_all(&self) {
        self.state.set(if self.is_partly_read() {
            ReadState::Taken
        } else {
            ReadState::Ignored
        });
    }

    /// Ignores the settings at the space-separated `paths`.
    pub fn ignore(&self, paths: &str) {
        for path in paths.split_whitespace() {
            self.all(path).into_iter().for_each(Setting::ignore_all);
        }
    }

    /// Ignores the unread settings at any depth that satisfy a condition.
    pub fn ignore_where(&self, condition: &impl Fn(&Setting) -> bool) {
        for child in &self.children {
            if child.state.get() == ReadState::Unread && condition(child) {
                child.ignore_all()
            } else {
                child.ignore_where(condition)
            }
        }
    }

    /// Sets the name that the report shows instead of the path.
    pub fn label(&self, label: impl Into<String>) {
        self.label.get_or_init(|| label.into());
    }

    /// Lists what the importer has not read.
    pub fn remainder(&self) -> Remainder {
        let mut remainder = Remainder::default();
        self.list_ignored("", &mut remainder.ignored);
        self.list_dropped("", &mut remainder.dropped);
        remainder
    }

    fn path(&self, parent: &str) -> String {
        match parent {
            "" => self.name.clone(),
            _ => format!("{parent}/{}", self.name),
        }
    }

    fn list_ignored(&self, path: &str, paths: &mut BTreeSet<String>) {
        for child in &self.children {
            match child.state.get() {
                ReadState::Ignored => drop(paths.insert(child.path(path))),
                ReadState::Taken => {}
                ReadState::Unread | ReadState::Read => child.list_ignored(&child.path(path), paths),
            }
        }
    }

    fn is_partly_read(&self) -> bool {
        match self.state.get() {
            ReadState::Read | ReadState::Taken => true,
            ReadState::Ignored => false,
            ReadState::Unread => self.children.iter().any(Setting::is_partly_read),
        }
    }

    fn list_dropped(&self, path: &str, lines: &mut Vec<String>) {
        let path = self.label.get().map_or(path, String::as_str);
        let has_value = self.state.get() == ReadState::Unread && !self.value.is_empty();
        let mut parts = Vec::from_iter(has_value.then(|| self.shown_value().to_owned()));
        let mut below = Vec::new();
        for child in &self.children {
            match child.state.get() {
                ReadState::Taken | ReadState::Ignored => {}
                _ if child.is_partly_read() => child.list_dropped(&child.path(path), &mut below),
                _ => parts.extend(child.summary()),
            }
        }
        let mut grouped: Vec<String> = Vec::new();
        for part in parts {
            match grouped.last_mut() {
                Some(line) if line.len() + part.len() < LINE_CHARS => *line += &format!(", {part}"),
                _ if path.is_empty() => grouped.push(part),
                _ => grouped.push(format!("{path}: {part}")),
            }
        }
        lines.extend(grouped.into_iter().chain(below));
    }

    fn shown_value(&self) -> &str {
        let name = self.name.to_ascii_lowercase();
        if SECRETS.iter().any(|word| name.contains(word)) {
            "(hidden)"
        } else {
            &self.value
        }
    }

    /// Formats an unread setting as `name=value (child, child)`; `None` if all of it is ignored.
    pub fn summary(&self) -> Option<String> {
        if self.state.get() != ReadState::Unread {
            return None;
        }
        let children: Vec<String> = self.children.iter().filter_map(Setting::summary).collect();
        let name = self.label.get().unwrap_or(&self.name);
        let mut text = name.trim_start_matches('@').to_owned();
        if !self.value.is_empty() {
            text += &format!("={}", self.shown_value());
        } else if children.is_empty() && !self.children.is_empty() && self.label.get().is_none() {
            return None;
        }
        if !children.is_empty() {
            text += &format!(" ({})", children.join(", "));
        }
        Some(match text.char_indices().nth(SUMMARY_CHARS_MAX) {
            Some((end, _)) => format!("{}…", &text[..end]),
            None => text,
        })
    }
}

/// Splits a line-based definition into keys and values. The last of several equal keys counts, as in the source systems;
/// the others are renamed, so that they are reported.
pub(super) fn pairs(
    lines: &[(usize, &str)],
    separator: char,
    is_key: fn(&str) -> bool,
) -> Result<Vec<(String, String)>, ImportError> {
    if lines.len() > SETTINGS_MAX {
        return Err(ImportError::TooMany {
            what: "settings",
            limit: SETTINGS_MAX,
        });
    }
    let mut pairs = Vec::new();
    for (number, line) in lines {
        let pair = line
            .split_once(separator)
            .filter(|(key, _)| is_key(key.trim()));
        let (key, value) = pair.ok_or_else(|| {
            ImportError::Malformed(format!(
                "line {number} is not of the form `key{separator} value`: {line:.80}"
            ))
        })?;
        pairs.push((key.trim().to_owned(), value.trim().to_owned()));
    }
    let mut seen = BTreeSet::new();
    for (key, _) in pairs.iter_mut().rev() {
        if !seen.insert(key.to_ascii_lowercase()) {
            *key = format!("overridden {key}");
        }
    }
    Ok(pairs)
}

/// The lines that are neither blank nor comments, with their numbers.
pub(super) fn lines(text: &str) -> Vec<(usize, &str)> {
    let lines = (1..).zip(text.lines().map(str::trim));
    lines
        .filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::super::xml;

    #[test]
    fn unread_settings_are_reported_without_secrets() {
        let root =
            xml::parse("<a x='1'><b y='2' z='3'>text</b><c passwd='p'><d/></c><e f='4'/></a>")
                .unwrap();
        assert_eq!(root.text("b/@y"), Some("2"));
        root.ignore("e");
        let remainder = root.remainder();
        assert_eq!(
            remainder.dropped,
            ["x=1, c (passwd=(hidden), d)", "b: text, z=3"]
        );
        assert_eq!(Vec::from_iter(remainder.ignored), ["e"]);
    }
}
