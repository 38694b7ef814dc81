//! Removes the characters that come along when a value is copied from a terminal, a mail or a web page.

/// Removes white space and invisible characters from both ends.
pub fn trim(text: &str) -> &str {
    text.trim_matches(is_blank)
}

/// Removes them everywhere, and the quotes around the value. For a value that has neither, and may have been wrapped.
pub fn compact(text: &str) -> String {
    trim(text)
        .trim_matches(['"', '\'', '`'])
        .replace(is_blank, "")
}

/// Includes zero-width characters, direction marks and the byte order mark.
fn is_blank(character: char) -> bool {
    character.is_whitespace()
        || matches!(character, '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}' | '\u{feff}')
}
