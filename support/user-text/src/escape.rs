//! Makes control characters visible, so that text from a file, a guest or another user cannot drive a terminal or forge
//! a log line.

use std::fmt::{self, Write};

use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::FormatFields;
use tracing_subscriber::fmt::format::{DefaultFields, Writer};

/// Whether this is a control character, or one that reverses the direction of the text after it.
pub fn is_control(character: char) -> bool {
    character.is_control() || matches!(character, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Escapes text that must stay on one line.
pub fn line(text: &str) -> String {
    escape(text, |_| false)
}

/// Escapes text, but keeps its tabs and line ends.
pub fn lines(text: &str) -> String {
    escape(text, |rest| {
        rest.starts_with(['\n', '\t']) || rest.starts_with("\r\n")
    })
}

/// Escapes the control characters that JSON allows in strings. The value stays the same.
pub fn json(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        if character > '~' && is_control(character) {
            let _ = write!(escaped, "\\u{:04x}", u32::from(character));
        } else {
            escaped.push(character);
        }
    }
    escaped
}

fn escape(text: &str, keeps: impl Fn(&str) -> bool) -> String {
    let mut escaped = String::with_capacity(text.len());
    for (at, character) in text.char_indices() {
        if is_control(character) && !keeps(&text[at..]) {
            escaped.extend(character.escape_default());
        } else {
            escaped.push(character);
        }
    }
    escaped
}

/// Formats the fields of a log record on one line. The default format escapes neither line ends nor fields other than
/// the message.
#[derive(Clone, Copy, Debug)]
pub struct LogFields;

impl<'w> FormatFields<'w> for LogFields {
    fn format_fields<R: RecordFields>(&self, mut writer: Writer<'w>, fields: R) -> fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        writer.write_str(&line(&text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_become_visible() {
        let text = "é\x1b[31m\u{9b}\r\n\tx\r\u{202e}";
        assert_eq!(line(text), r"é\u{1b}[31m\u{9b}\r\n\tx\r\u{202e}");
        assert_eq!(lines(text), "é\\u{1b}[31m\\u{9b}\r\n\tx\\r\\u{202e}");
        assert_eq!(json("[\n\"é\u{9b}\x7f\"]"), "[\n\"é\\u009b\\u007f\"]");
    }

    #[test]
    fn a_log_record_is_one_line() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let subscriber = tracing_subscriber::fmt()
            .with_ansi(false)
            .fmt_fields(LogFields)
            .with_writer(file.reopen().unwrap())
            .finish();
        let path = "/kernel\x1b[31m\nFAKE";
        tracing::subscriber::with_default(subscriber, || {
            tracing::info_span!("start", %path).in_scope(|| tracing::warn!(%path, "no {path}"));
        });
        let log = std::fs::read_to_string(file.path()).unwrap();
        assert_eq!(log.matches("\\nFAKE").count(), 3, "{log}");
        assert!(!log.trim_end().contains(is_control), "{log}");
    }
}
