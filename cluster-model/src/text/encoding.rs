//! Encodes a message's kind and facts in a string. This is a stored format.
//!
//! ```text
//!  text    = { plain text | message }
//!  message = START kind { FACT name "=" text } END
//! ```
//!
//! The three markers are Unicode noncharacters, which are reserved for a program's internal use. [`sanitized`] removes
//! them from all input, so a user's text can neither form a message nor escape from its fact.

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::json;

const START: char = '\u{fdd0}';
const FACT: char = '\u{fdd1}';
const END: char = '\u{fdd2}';
pub(crate) const MARKERS: [char; 3] = [START, FACT, END];

/// [`shorten`] keeps this much of each fact, which is enough for a kind or a name.
const FACT_BYTES_MIN: usize = 96;

/// A name and a value.
pub(super) type Fact<'t> = (&'t str, String);

/// [`encode`] as a constant, for a kind without facts.
macro_rules! without_facts {
    ($kind:ident) => {
        concat!('\u{fdd0}', stringify!($kind), '\u{fdd2}')
    };
}

pub(crate) use without_facts;

/// Sorts the facts, so that their order in the source is not part of the format.
pub(super) fn encode(kind: &str, facts: &[Fact<'_>]) -> String {
    let facts = facts
        .iter()
        .map(|(name, value)| format!("{FACT}{name}={value}"));
    let mut facts: Vec<String> = facts.collect();
    facts.sort();
    format!("{START}{kind}{}{END}", facts.concat())
}

/// Splits `text` into runs without markers, each with the marker before it.
fn runs(text: &str) -> impl Iterator<Item = (Option<char>, &str)> {
    let markers = text.chars().filter(|character| MARKERS.contains(character));
    std::iter::once(None)
        .chain(markers.map(Some))
        .zip(text.split(MARKERS))
}

/// Replaces each message in `text` with the result of `word`, innermost first. It accepts any input.
pub(super) fn decode(text: &str, mut word: impl FnMut(&str, &[Fact<'_>]) -> String) -> String {
    if !text.contains(START) {
        return text.to_owned();
    }
    let mut decoded = String::new();
    let mut open: Vec<(&str, Vec<Fact<'_>>)> = Vec::new();
    let mut runs = runs(text);
    while let Some((marker, run)) = runs.next().or_else(|| open.last().map(|_| (Some(END), ""))) {
        match (marker, open.last_mut()) {
            (Some(START), _) => open.push((run, Vec::new())),
            (_, None) => decoded.push_str(run),
            (Some(FACT), Some((_, facts))) => {
                let (name, value) = run.split_once('=').unwrap_or((run, ""));
                facts.push((name, value.to_owned()));
            }
            (_, Some((kind, facts))) => {
                let words = word(kind, facts) + run;
                open.pop();
                match open.last_mut().and_then(|(_, facts)| facts.last_mut()) {
                    Some((_, value)) => value.push_str(&words),
                    None => decoded.push_str(&words),
                }
            }
        }
    }
    decoded
}

/// Applies `edit` to the plain text and the values of the facts.
pub(super) fn edit_values(text: &str, edit: &dyn Fn(&str) -> String) -> String {
    let mut edited = String::with_capacity(text.len());
    for (marker, run) in runs(text) {
        let (name, value) = run.split_at(match marker {
            Some(START) => run.len(),
            Some(FACT) => run.find('=').map_or(run.len(), |at| at + 1),
            _ => 0,
        });
        edited.extend(marker);
        edited.push_str(name);
        edited.push_str(&edit(value));
    }
    edited
}

/// The longest prefix of at most `bytes_max` bytes.
pub(super) fn prefix(text: &str, bytes_max: usize) -> &str {
    let mut ends = (0..=bytes_max.min(text.len())).rev();
    ends.find_map(|end| text.get(..end)).unwrap_or_default()
}

/// Cuts the longest facts until `text` fits. If that is not enough, it drops the last ones.
pub(super) fn shorten(text: &str, bytes_max: usize) -> String {
    let marker_bytes = END.len_utf8();
    let lengths: Vec<usize> = runs(text).map(|(_, run)| run.len()).collect();
    let fits = |run_max: &usize| {
        let kept: usize = lengths.iter().map(|length| length.min(run_max)).sum();
        kept + (lengths.len() - 1) * marker_bytes <= bytes_max
    };
    let run_min = FACT_BYTES_MIN.min(bytes_max);
    let run_max = (run_min..=bytes_max).rev().find(fits).unwrap_or(run_min);
    let (mut short, mut depth) = (String::new(), 0_usize);
    for (marker, run) in runs(text) {
        let run = prefix(run, run_max);
        let next_depth = match marker {
            Some(START) => depth + 1,
            Some(END) => depth.saturating_sub(1),
            _ => depth,
        };
        let markers = usize::from(marker.is_some()) + next_depth;
        if short.len() + run.len() + markers * marker_bytes > bytes_max {
            break;
        }
        short.extend(marker);
        short.push_str(run);
        depth = next_depth;
    }
    short.extend(std::iter::repeat_n(END, depth));
    short
}

/// A copy of `value` with U+FFFD for each marker in its strings, or `None` if there is no marker.
pub(crate) fn sanitized<T: Serialize + DeserializeOwned>(value: &T) -> Option<T> {
    let json = String::from_utf8(json::encode(value).ok()?).ok()?;
    if !MARKERS.iter().any(|marker| json.contains(*marker)) {
        return None;
    }
    json::decode(json.replace(MARKERS, "\u{fffd}").as_bytes()).ok()
}
