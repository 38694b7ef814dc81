//! Refuses deeply nested brackets in YAML before it is parsed.
//!
//! The parser scans a whole document before its caller sees any of it, in time quadratic in the depth of brackets.
//! Counting brackets is not enough, because strings and comments contain unbalanced ones, and only a full parser knows
//! where a block's text ends. So this scan assumes that any opening bracket may start a flow collection, and follows all
//! those readings at once. It keeps the deepest for each [`Position`], which takes linear time and never underestimates.

/// Far above the depth of any real file, and of the stray brackets in its strings.
const DEPTH_MAX: usize = 256;

/// The text nests its brackets too deeply.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("brackets are nested more than {DEPTH_MAX} deep at line {line}")]
pub struct TooDeep {
    line: usize,
}

/// A place inside a flow collection.
#[derive(Clone, Copy)]
enum Position {
    BetweenTokens,
    Plain,
    SingleQuoted,
    DoubleQuoted,
    Escape,
    Comment,
    Anchor,
    Tag,
}

use Position::{Anchor, BetweenTokens, Comment, DoubleQuoted, Escape, Plain, SingleQuoted, Tag};

const POSITIONS: [Position; 8] = [
    BetweenTokens,
    Plain,
    SingleQuoted,
    DoubleQuoted,
    Escape,
    Comment,
    Anchor,
    Tag,
];

/// Checks that the text can be parsed in linear time.
pub fn check(text: &str) -> Result<(), TooDeep> {
    // A depth of 0 means that no reading is at that position.
    let mut depths = [0; POSITIONS.len()];
    let (mut characters, mut line) = (text.chars().peekable(), 1);
    while let Some(character) = characters.next() {
        let next = characters.peek().copied().unwrap_or('\n');
        let before = std::mem::take(&mut depths);
        let mut reach = |position: Position, depth: usize| {
            depths[position as usize] = depth.max(depths[position as usize]);
        };
        if matches!(character, '[' | '{') {
            reach(BetweenTokens, 1);
        }
        for (position, depth) in POSITIONS.into_iter().zip(before) {
            if depth > 0 {
                step(position, depth, (character, next), &mut reach);
            }
        }
        if depths[BetweenTokens as usize] > DEPTH_MAX {
            return Err(TooDeep { line });
        }
        line += usize::from(character == '\n');
    }
    Ok(())
}

/// Passes the positions and depths that can follow a character to `reach`.
fn step(
    position: Position,
    depth: usize,
    (character, next): (char, char),
    reach: &mut impl FnMut(Position, usize),
) {
    let following = match (position, character) {
        (SingleQuoted, '\'') | (DoubleQuoted, '"') => BetweenTokens,
        (DoubleQuoted, '\\') => Escape,
        (SingleQuoted, _) => SingleQuoted,
        (DoubleQuoted | Escape, _) => DoubleQuoted,
        (Comment, _) if !is_break(character) => Comment,
        // A comma ends a short tag, but may be part of a verbatim one.
        (Tag, ',') => {
            reach(Tag, depth);
            BetweenTokens
        }
        (Tag, _) if !is_space(character) => Tag,
        (Comment | Tag, _) => BetweenTokens,
        (Anchor, 'a'..='z' | 'A'..='Z' | '0'..='9' | '-' | '_') => Anchor,
        (_, ']' | '}') => return reach(BetweenTokens, depth - 1),
        // This is a syntax error, at which the parser stops.
        (Plain, '[' | '{') => return,
        (_, '[' | '{') => return reach(BetweenTokens, depth + 1),
        (_, ',') => BetweenTokens,
        (Plain, ':') if is_space(next) || ",?[]{}".contains(next) => BetweenTokens,
        (Plain, _) if is_space(character) && next == '#' => BetweenTokens,
        (Plain, _) => Plain,
        (_, '\'') => SingleQuoted,
        (_, '"') => DoubleQuoted,
        (_, '#') => Comment,
        (_, '&' | '*') => Anchor,
        (_, '!') => Tag,
        // The parser skips a byte order mark only at the start of a line.
        (_, '\u{feff}') => {
            reach(Plain, depth);
            BetweenTokens
        }
        (_, ':' | '?') => BetweenTokens,
        _ if is_space(character) => BetweenTokens,
        _ => Plain,
    };
    reach(following, depth);
}

fn is_break(character: char) -> bool {
    matches!(character, '\n' | '\r' | '\u{85}' | '\u{2028}' | '\u{2029}')
}

fn is_space(character: char) -> bool {
    matches!(character, ' ' | '\t') || is_break(character)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_closing_bracket_in_text_hides_the_depth() {
        for level in [
            "[",
            "{a: ",
            "[']', ",
            "['it''s]', ",
            "[\"\\\"]\", ",
            "[ # ]\n",
            "[a #]\n,",
            "[it's, ",
            "[&a ",
            "[!<],]> ",
            "{\"a\":",
        ] {
            let text = format!("a: 1\na: !x\nb: {}", level.repeat(DEPTH_MAX + 1));
            assert!(check(&text).is_err(), "{level}");
        }
    }

    #[test]
    fn wide_collections_and_stray_brackets_are_accepted() {
        for part in [
            "[], ",
            "{\"a\": [\"b\", \"c]\"]},\n",
            "\\e[1m",
            "if [ -e \"${x}\" ]; then\n",
            "- {{ name }}\n",
        ] {
            assert_eq!(
                check(&format!("a: [{}", part.repeat(2_000))),
                Ok(()),
                "{part}"
            );
        }
    }
}
