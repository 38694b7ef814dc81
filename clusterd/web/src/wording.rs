//! Rewords the cluster's messages for people who use the console or the REST API instead of a shell.
//!
//! Messages are written for `clusterctl`, in many places, and the replicated state stores some of them for years. So
//! they are reworded here, where all of them leave.
//!
//! | Message | Result |
//! |---|---|
//! | `…; stop it first: clusterctl vm stop web` | `…; stop it first` |
//! | `…; to try again: clusterctl vm start web` | `…; to try again, start the VM` |
//! | `…; see: clusterctl node list`, `… (clusterctl node list)` | `…` |
//! | `…; add --force` | `…; add the force option` |
//! | `web is on n1 under t7 since entry #279` | `web is on n1` |

mod phrases;
#[cfg(test)]
mod tests;

use std::borrow::Cow;

use prost_reflect::FieldDescriptor;

use self::phrases::{ACTIONS, REPLACEMENTS};

const PROGRAM: &str = "clusterctl";
/// A command starts with one of these. Some messages leave out the program's name.
const COMMAND_STARTS: [&str; 4] = ["clusterctl ", "`vm ", "`volume ", "`cluster "];
/// A flag after one of these words belongs to `clusterctl`. Others are part of another program's command line.
const BEFORE_FLAG: &[&str] = &[
    "add", "as", "from", "in", "it", "longer", "omit", "or", "out", "same", "use", "with",
    "without", "write",
];
/// A clause that starts with one of these words only introduces its command.
const CONDITIONS: [&str; 4] = ["to", "if", "when", "for"];
/// These only point to a command that shows more.
const POINTERS: [&str; 5] = ["see", "try", "list", "run", "start from"];

/// Fields that hold the cluster's sentences, in any message.
const SENTENCES: &[&str] = &[
    "cause",
    "could_not",
    "detail",
    "error",
    "held",
    "hotplug_failure",
    "inputs",
    "message",
    "next",
    "note",
    "notice",
    "obstacle",
    "one_loss_why_not",
    "power_off",
    "preparing",
    "problem",
    "prune_error",
    "quorum_lost",
    "reason",
    "refused",
    "reserve_why_not",
    "retrying",
    "storage_says",
    "summary",
    "text",
    "tolerates_why_not",
    "try",
    "unprepared",
    "verdict",
    "violations",
    "warning",
    "warnings",
    "why",
    "why_stopped_copying",
];

/// Rewords the value of a field if it holds sentences. Names, specifications and other users' text never change.
pub(crate) fn of_field<'t>(field: &FieldDescriptor, text: &'t str) -> Cow<'t, str> {
    match field.name() {
        _ if !text.contains(' ') => text.into(),
        "reason" if field.parent_message().name() == "AuditView" => text.into(),
        "report" => {
            let lines: Vec<String> = text.split('\n').map(without_advice).collect();
            lines.join("\n").into()
        }
        name if SENTENCES.contains(&name) => plain(text).into(),
        _ => text.into(),
    }
}

/// Returns a message on one line, without commands, flags or the internals of ownership.
pub fn plain(message: &str) -> String {
    let mut text = on_one_line(message);
    for (pattern, replacement) in REPLACEMENTS {
        text = replace(text, pattern, replacement);
    }
    without_advice(&text)
}

fn on_one_line(message: &str) -> String {
    let mut text = String::with_capacity(message.len());
    for line in message.lines().map(str::trim).filter(|it| !it.is_empty()) {
        if !text.is_empty() {
            let is_punctuated = text.ends_with([':', ';', ',', '.']);
            text.push_str(if is_punctuated { " " } else { "; " });
        }
        text.push_str(line.strip_prefix("try: ").unwrap_or(line));
    }
    text
}

/// Replaces every match of a pattern, in which `%` stands for a number.
fn replace(mut text: String, pattern: &str, replacement: &str) -> String {
    let mut pieces = pattern.split('%');
    let first = pieces.next().unwrap_or(pattern);
    let mut from = 0;
    while let Some(start) = text[from..].find(first).map(|at| from + at) {
        from = start + first.len();
        let rest = pieces.clone().try_fold(&text[from..], |rest, piece| {
            let after = rest.trim_start_matches(|it: char| it.is_ascii_digit());
            let is_number = after.len() < rest.len() && !after.starts_with(is_in_name);
            after.strip_prefix(piece).filter(|_| is_number)
        });
        if let Some(end) = rest.map(|rest| text.len() - rest.len()) {
            text.replace_range(start..end, replacement);
            from = start + replacement.len();
        }
    }
    text
}

fn is_in_name(character: char) -> bool {
    character.is_ascii_alphanumeric() || character == '-'
}

fn without_advice(text: &str) -> String {
    if find_command(text).is_none() && !text.contains("--") {
        return text.to_owned();
    }
    let text = without_asides(text);
    let mut kept = String::with_capacity(text.len());
    for sentence in text.split(". ") {
        let clauses = sentence.split("; ").filter_map(without_command);
        let clauses: Vec<String> = clauses.collect();
        if !kept.is_empty() && !clauses.is_empty() {
            kept.push_str(". ");
        }
        kept.push_str(&clauses.join("; "));
    }
    with_flags_in_words(&kept)
}

fn find_command(text: &str) -> Option<usize> {
    // The program can also be the subject of a sentence.
    let is_command = |(at, _): &(usize, &str)| {
        let rest = &text[*at..];
        !rest.starts_with(PROGRAM) || !rest[PROGRAM.len()..].starts_with(" of ")
    };
    let starts = COMMAND_STARTS.iter();
    let found = starts.filter_map(|start| text.match_indices(*start).find(is_command));
    found.map(|(at, _)| at).min()
}

/// Removes the parentheses that hold a command or a flag.
fn without_asides(mut text: &str) -> String {
    let mut kept = String::with_capacity(text.len());
    while let Some((before, rest)) = text.split_once(" (") {
        kept.push_str(before);
        let aside = rest.split_once(')').filter(|(aside, _)| {
            let has_flag = aside.trim_start_matches(['`']).starts_with("--")
                || with_flags_in_words(aside) != *aside;
            !aside.contains('(') && (has_flag || find_command(aside).is_some())
        });
        match aside {
            Some((_, after)) => text = after,
            None => {
                kept.push_str(" (");
                text = rest;
            }
        }
    }
    kept + text
}

/// Removes the command that ends a clause, or says in words what it does. Returns `None` if nothing useful remains.
fn without_command(clause: &str) -> Option<String> {
    let Some(start) = find_command(clause) else {
        return Some(clause.to_owned());
    };
    let (lead, command) = clause.split_at(start);
    let lead = lead.trim_end_matches([' ', '`']);
    let (lead, has_colon) = (lead.trim_end_matches(':'), lead.ends_with(':'));
    // A statement may come first, as in "web is held: to try again".
    match lead.rsplit_once(": ") {
        None => instruction(lead, has_colon, action(command)),
        Some((statement, lead)) => Some(match instruction(lead, has_colon, action(command)) {
            Some(instruction) => format!("{statement}: {instruction}"),
            None => statement.to_owned(),
        }),
    }
}

/// Completes the words that introduced a command with its `action`, or cuts them to what is meaningful alone.
fn instruction(lead: &str, has_colon: bool, action: Option<String>) -> Option<String> {
    let is_condition = starts_with_any(lead, &CONDITIONS);
    let is_pointer = starts_with_any(lead, &POINTERS) && !lead.starts_with("try again");
    let before = |words: &[&str]| {
        let found = words.iter().find_map(|word| lead.rsplit_once(*word));
        let found = found.filter(|_| !is_condition && !is_pointer);
        found.map(|(before, _)| before.to_owned())
    };
    if let Some((start, place)) = split_at_run(lead) {
        let completed = action.map(|action| format!("{start}{action}{place}"));
        return completed.or_else(|| before(&[", then", ", or", ", so", " and run"]));
    }
    if is_condition && !lead.contains(", ") {
        let action = action?;
        let verb = action.split(' ').next().unwrap_or_default();
        // "To start it, start the VM" would say the same twice.
        let purpose = lead.strip_prefix("to ");
        return Some(match purpose.filter(|it| it.starts_with(verb)) {
            Some(purpose) => purpose.to_owned(),
            None => format!("{lead}, {action}"),
        });
    }
    let is_open = ["see", "use", "in"].contains(&lead.rsplit(' ').next().unwrap_or_default());
    match lead.strip_suffix(" with") {
        _ if is_pointer => None,
        Some(instruction) => Some(instruction.to_owned()),
        None if has_colon && !is_open => Some(lead.to_owned()),
        None => before(&[", or ", ", and "]),
    }
}

/// Splits words that ask to run a command into those before the verb, and the place to run it.
fn split_at_run(lead: &str) -> Option<(String, String)> {
    if lead.is_empty() {
        return Some(Default::default());
    }
    if lead.ends_with(", then") || lead.ends_with(", or") {
        return Some((format!("{lead} "), String::new()));
    }
    let (start, place) = lead.rsplit_once("run")?;
    let place = place.strip_prefix(" this").unwrap_or(place);
    let is_verb = start.is_empty() || start.ends_with(' ');
    let is_place = place.is_empty() || place == " there" || place.starts_with(" on ");
    (is_verb && is_place).then(|| (start.to_owned(), place.to_owned()))
}

fn starts_with_any(text: &str, words: &[&str]) -> bool {
    let text = text.trim_start().to_ascii_lowercase() + " ";
    words.iter().any(|word| {
        let rest = text.strip_prefix(word);
        rest.is_some_and(|rest| rest.starts_with(' '))
    })
}

/// Describes the known steps in a command line, in their order.
fn action(command: &str) -> Option<String> {
    let found = ACTIONS.iter();
    let found = found.filter_map(|(words, action)| Some((command.find(words)?, *action)));
    let mut found: Vec<(usize, &str)> = found.collect();
    found.sort_unstable();
    let actions: Vec<&str> = found.into_iter().map(|(_, action)| action).collect();
    (!actions.is_empty()).then(|| actions.join(" and "))
}

/// Turns `use --keep-daily N` into `use the keep-daily option`.
fn with_flags_in_words(text: &str) -> String {
    let mut words: Vec<String> = Vec::new();
    let mut follows_flag = false;
    for word in text.split(' ') {
        let bare = word.trim_end_matches([',', ';', '.', ')']);
        let (bare, end) = (bare.trim_matches('`'), &word[bare.len()..]);
        let previous = words.last().map(|it| it.to_ascii_lowercase());
        let is_introduced = |previous: &String| {
            BEFORE_FLAG.contains(&previous.as_str()) || previous.ends_with([':', ';'])
        };
        let flag = bare.strip_prefix("--").filter(|flag| {
            flag.starts_with(|it: char| it.is_ascii_lowercase())
                && previous.as_ref().is_some_and(is_introduced)
        });
        let is_placeholder = bare.contains(|it: char| it.is_ascii_uppercase())
            && !bare.contains(|it: char| it.is_ascii_lowercase());
        match (flag, words.last_mut()) {
            (Some(flag), _) => {
                let has_article = matches!(previous.as_deref(), Some("same" | "longer"));
                let article = if has_article { "" } else { "the " };
                words.push(format!("{article}{flag} option{end}"));
            }
            (None, Some(last)) if follows_flag && is_placeholder => last.push_str(end),
            // The value of a flag closes its quotation.
            (None, _) if follows_flag => words.push(format!("{bare}{end}")),
            (None, _) => words.push(word.to_owned()),
        }
        follows_flag = flag.is_some() && end.is_empty();
    }
    words.join(" ")
}
