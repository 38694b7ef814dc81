//! Checks the manual against the code: links resolve, examples parse, and the generated references are current.

mod events;
mod references;
mod settings;
mod vm_spec;
mod volume_kinds;

use std::collections::BTreeSet;
use std::fmt::Write;
use std::path::{Path, PathBuf};

use clap::error::ErrorKind;
use clap::{Arg, CommandFactory, Parser};

use crate::Args;
use crate::commands::explain::errors::ERROR_CODES;

const REFERENCE: &str = "docs/reference/cli.md";

/// Set this to rewrite the references instead of checking them.
const UPDATE: &str = "BATON_UPDATE_DOCS";
const UPDATE_COMMAND: &str = "BATON_UPDATE_DOCS=1 cargo xtask test manual::";

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// Each page's path and text.
fn pages() -> Vec<(PathBuf, String)> {
    let mut directories = Vec::from(["", "docs", "deploy"].map(|it| root().join(it)));
    let sections = root().join("docs").read_dir().unwrap();
    let sections = sections.map(|entry| entry.unwrap().path());
    directories.extend(sections.filter(|path| path.is_dir()));
    let entries = directories.iter().flat_map(|it| it.read_dir().unwrap());
    let paths = entries.map(|entry| entry.unwrap().path());
    let pages = paths.filter(|path| path.extension().is_some_and(|it| it == "md"));
    pages
        .map(|path| (path.clone(), std::fs::read_to_string(path).unwrap()))
        .collect()
}

fn anchor(heading: &str) -> String {
    let kept = |it: &char| it.is_alphanumeric() || "-_ ".contains(*it);
    let kept: String = heading.trim().to_lowercase().chars().filter(kept).collect();
    kept.replace(' ', "-")
}

fn anchors(text: &str) -> BTreeSet<String> {
    let headings = text.lines().filter(|line| line.starts_with('#'));
    headings
        .map(|line| anchor(line.trim_start_matches('#')))
        .collect()
}

#[test]
fn every_link_resolves() {
    let (mut broken, mut count) = (Vec::new(), 0);
    for (page, text) in pages() {
        let links = text
            .split("](")
            .skip(1)
            .filter_map(|rest| rest.split(')').next());
        for link in links.filter(|link| !link.contains("://")) {
            let (file, fragment) = link.split_once('#').unwrap_or((link, ""));
            let target = if file.is_empty() {
                page.clone()
            } else {
                page.with_file_name(file)
            };
            let has_anchor = |text: String| anchors(&text).contains(fragment);
            if !target.exists()
                || !(fragment.is_empty() || std::fs::read_to_string(target).is_ok_and(has_anchor))
            {
                broken.push(format!("{}: {link}", page.display()));
            }
            count += 1;
        }
    }
    assert!(count > 100 && broken.is_empty(), "{broken:#?}");
}

fn names_a_level(text: &str) -> bool {
    let text = text.to_lowercase();
    let mut rests = text.split("level ").skip(1);
    rests.any(|rest| rest.starts_with(|it: char| it.is_ascii_digit()))
}

/// The pages below `docs` that no program generates, with their paths from there.
fn handwritten_pages() -> Vec<(PathBuf, String)> {
    let docs = root().join("docs");
    let written = pages()
        .into_iter()
        .filter(|(_, text)| !text.contains("<!-- Generated from "));
    written
        .filter_map(|(path, text)| Some((path.strip_prefix(&docs).ok()?.to_owned(), text)))
        .collect()
}

#[test]
fn the_manual_stays_short() {
    let pages = handwritten_pages();
    let words = pages.iter().flat_map(|(_, text)| text.split_whitespace());
    let count = words.count();
    assert!((10_000..=55_000).contains(&count), "{count} words");
}

#[test]
fn only_the_upgrade_and_development_pages_name_levels_and_commits() {
    let releases = std::fs::read_to_string(root().join("tests/releases/index.txt")).unwrap();
    let releases = releases.lines().filter(|line| !line.starts_with('#'));
    let releases: Vec<&str> = releases.filter(|line| !line.is_empty()).collect();
    for (path, text) in handwritten_pages() {
        if path.ends_with("how-to/upgrade.md") || path.starts_with("development") {
            continue;
        }
        for line in text.lines() {
            let names_a_commit = releases.iter().any(|release| line.contains(release));
            let is_allowed = !names_a_level(line) && !names_a_commit;
            assert!(is_allowed, "{}: {line}", path.display());
        }
    }
}

/// Lists the files at or below `path`.
fn sources(path: PathBuf) -> Vec<PathBuf> {
    match path.read_dir() {
        Ok(entries) => entries.flat_map(|it| sources(it.unwrap().path())).collect(),
        Err(_) => vec![path],
    }
}

#[test]
fn every_page_in_a_message_exists() {
    let places = [
        "cli/src",
        "cluster-model/src",
        "clusterd/src",
        "clusterd/web/src",
        "deploy/clusterd.toml",
        "monitor-core/src",
        "proto/proto",
        "storage-broker/src",
        "vmm/src",
    ];
    let files = places.iter().flat_map(|it| sources(root().join(it)));
    let read = |file: PathBuf| String::from_utf8_lossy(&std::fs::read(file).unwrap()).into_owned();
    let mut texts: Vec<String> = files.map(read).collect();
    let explained = ERROR_CODES.iter().filter_map(|code| code.manual);
    texts.extend(explained.map(|page| format!("docs/{page}")));
    let is_in_path = |c: char| c.is_ascii_alphanumeric() || "/-.".contains(c);
    let words = texts.iter().flat_map(|text| text.split(|c| !is_in_path(c)));
    let words = words.map(|word| word.trim_end_matches('.'));
    let named = words.filter(|word| word.starts_with("docs/") && word.ends_with(".md"));
    let named = BTreeSet::from_iter(named);
    assert!(!named.is_empty());
    for page in named {
        assert!(root().join(page).exists(), "{page} does not exist");
    }
}

/// Splits a shell command into words, up to a comment, an operator or an explanation after two spaces.
fn words(line: &str) -> Vec<String> {
    let (mut words, mut word, mut quote) = (Vec::new(), None::<String>, None);
    for character in line.chars() {
        match (quote, character) {
            (Some(open), _) if character == open => quote = None,
            (None, '\'' | '"') => (quote, word) = (Some(character), word.or(Some(String::new()))),
            (None, ' ' | '#') if word.is_none() => break,
            (None, '|' | '>' | '<' | '&' | ';') => break,
            (None, ' ') => words.extend(word.take()),
            _ => word.get_or_insert_default().push(character),
        }
    }
    words.extend(word);
    words
}

/// The lines of a text that run `clusterctl`, with continuations joined.
fn examples(text: &str) -> Vec<String> {
    let continued: Vec<&str> = text.split("\\\n").map(str::trim).collect();
    let text = continued.join(" ");
    let lines = text
        .lines()
        .map(|line| line.trim().trim_start_matches("sudo "));
    let commands = lines.filter(|line| line.starts_with("clusterctl "));
    commands.map(str::to_owned).collect()
}

fn visit(command: &clap::Command, path: &str, visitor: &mut impl FnMut(&clap::Command, &str)) {
    visitor(command, path);
    for sub in command
        .get_subcommands()
        .filter(|it| !it.is_hide_set() && it.get_name() != "help")
    {
        visit(sub, &format!("{path} {}", sub.get_name()), visitor);
    }
}

#[test]
fn every_example_in_the_manual_and_the_help_parses() {
    let written = pages()
        .into_iter()
        .filter(|(path, _)| !path.ends_with(REFERENCE));
    let mut all: Vec<String> = written.flat_map(|(_, text)| examples(&text)).collect();
    visit(&Args::command(), "", &mut |command, _| {
        all.extend(
            command
                .get_after_help()
                .iter()
                .flat_map(|it| examples(&it.to_string())),
        );
    });
    let problem = |line: &String| {
        let error = Args::try_parse_from(words(line)).err()?;
        (error.kind() != ErrorKind::DisplayHelp).then(|| format!("{line}\n{error}"))
    };
    let problems: Vec<String> = all.iter().filter_map(problem).collect();
    assert!(
        all.len() > 100 && problems.is_empty(),
        "{}",
        problems.join("\n")
    );
}

/// A sentence may omit a command's arguments or use placeholders, so only the names are checked.
#[test]
fn every_command_in_a_sentence_exists() {
    let (mut problems, mut count) = (Vec::new(), 0);
    for (page, text) in handwritten_pages() {
        let text = text.replace("sudo ", "").replace("$(", "`");
        for rest in text.split("`clusterctl ").skip(1) {
            let arguments = rest.split(['`', ')', '\n']).next().unwrap();
            let parsed = Args::try_parse_from(words(&format!("clusterctl {arguments}")));
            let unknown = [ErrorKind::InvalidSubcommand, ErrorKind::UnknownArgument];
            if parsed.is_err_and(|error| unknown.contains(&error.kind())) {
                problems.push(format!("{}: {arguments}", page.display()));
            }
            count += 1;
        }
    }
    assert!(count > 50 && problems.is_empty(), "{problems:#?}");
}

/// A message may name a command alone. If it gives any argument, it must give all that are required.
#[test]
fn every_command_in_a_message_works_as_written() {
    let crates = "cli cluster-model clusterd clusterd/web monitor-core storage-broker vmm";
    let files = crates.split(' ').map(|it| root().join(it).join("src"));
    let (mut problems, mut count) = (Vec::new(), 0);
    let mut command = Args::command();
    for file in files.flat_map(sources) {
        let path = file.strip_prefix(root()).unwrap().to_str().unwrap();
        if !path.ends_with(".rs") || path.contains("test") || path.contains("manual") {
            continue;
        }
        let text = std::fs::read_to_string(&file).unwrap().replace(". ", "\n");
        let product = text.split("mod tests {").next().unwrap();
        for rest in product.split(": clusterctl ").skip(1) {
            let ends = ['"', '\\', ',', '`', '(', ')', '\n'];
            let arguments = rest.split(ends).next().unwrap().trim_end_matches('.');
            let line = words(&format!("clusterctl {arguments}"));
            let Err(error) = command.try_get_matches_from_mut(line) else {
                continue;
            };
            let names = |start: &str| error.to_string().contains(start);
            let is_wrong = match error.kind() {
                ErrorKind::InvalidSubcommand => !names("{"),
                ErrorKind::UnknownArgument => names("argument '--"),
                ErrorKind::MissingRequiredArgument => {
                    arguments.contains("--") || arguments.contains('{')
                }
                _ => false,
            };
            problems.extend(is_wrong.then(|| format!("{path}: {arguments}")));
            count += 1;
        }
    }
    assert!(count > 20 && problems.is_empty(), "{problems:#?}");
}

fn option_row(arg: &Arg) -> String {
    let value = arg.get_value_names().and_then(<[_]>::first);
    let value = value.filter(|_| arg.get_action().takes_values());
    let long = arg.get_long().map(|long| format!("--{long}"));
    let short = arg.get_short().map(|short| format!("-{short},"));
    let name: Vec<String> = short
        .into_iter()
        .chain(long)
        .chain(value.map(ToString::to_string))
        .collect();
    let help = arg.get_long_help().or(arg.get_help());
    let help = help.map(ToString::to_string).unwrap_or_default();
    let mut sentences = vec![help.trim_end_matches('.').to_owned()];
    if value.is_some() {
        let values = arg.get_possible_values();
        let values = values.iter().filter(|it| !it.is_hide_set());
        let values: Vec<String> = values.map(|it| format!("`{}`", it.get_name())).collect();
        sentences.extend((!values.is_empty()).then(|| format!("Values: {}", values.join(", "))));
        let default = arg.get_default_values().first().filter(|it| !it.is_empty());
        sentences.extend(default.map(|it| format!("Default: `{}`", it.display())));
    }
    let text = sentences.join(". ").replace('|', "\\|").replace('\n', " ");
    // The reference must not depend on the user who generates it.
    let own = std::env::temp_dir().join(format!("baton-dev-{}", nix::unistd::getuid()));
    let text = text.replace(&own.display().to_string(), "/tmp/baton-dev-UID");
    let separator = if arg.is_require_equals_set() {
        "="
    } else {
        " "
    };
    format!("| `{}` | {text} |\n", name.join(separator))
}

fn reference() -> String {
    let mut text = String::new();
    let mut root = Args::command();
    root.build();
    visit(&root, "clusterctl", &mut |command, path| {
        let depth = path.split(' ').count().clamp(2, 3);
        let about = command.get_long_about().or(command.get_about());
        let about = about.map(ToString::to_string).unwrap_or_default();
        write!(
            text,
            "\n{} {path}\n\n{}.\n",
            "#".repeat(depth),
            about.trim_end_matches('.')
        )
        .unwrap();
        let is_listed = |arg: &&Arg| {
            let is_builtin = ["help", "version"].contains(&arg.get_id().as_str());
            !arg.is_hide_set() && !is_builtin && (path == "clusterctl" || !arg.is_global_set())
        };
        let rows: String = command
            .get_arguments()
            .filter(is_listed)
            .map(option_row)
            .collect();
        if !rows.is_empty() {
            write!(text, "\n| Argument | Description |\n|---|---|\n{rows}").unwrap();
        }
        if let Some(examples) = command.get_after_long_help().or(command.get_after_help()) {
            write!(
                text,
                "\n```text\n{}\n```\n",
                examples.to_string().trim_end()
            )
            .unwrap();
        }
    });
    text
}

/// Compares generated text with its file, or rewrites the file if [`UPDATE`] is set.
fn check_file(file: &str, text: &str) {
    let path = root().join(file);
    // Rewriting an unchanged source file would cause a rebuild.
    if std::fs::read_to_string(&path).is_ok_and(|current| current == text) {
        return;
    }
    assert!(
        std::env::var_os(UPDATE).is_some(),
        "{file} is outdated; run: {UPDATE_COMMAND}"
    );
    std::fs::write(path, text).unwrap();
}

fn check_page(page: &str, title: &str, source: &str, body: &str) {
    let text = format!(
        "# {title}\n\n<!-- Generated from {source}. To update: {UPDATE_COMMAND} -->\n\n{}",
        body.trim_start()
    );
    check_file(page, &text);
}

#[test]
fn the_command_reference_is_current() {
    check_page(REFERENCE, "Command reference", "the help", &reference());
}

#[test]
fn the_error_reference_is_current() {
    let source = "cli/src/commands/explain/errors.rs";
    check_page(
        "docs/reference/errors.md",
        "Error codes and exit codes",
        source,
        &references::errors(),
    );
}

#[test]
fn the_settings_reference_is_current() {
    let source = settings::TABLE;
    check_page(
        "docs/reference/settings.md",
        "Cluster settings",
        source,
        &references::settings(),
    );
}

#[test]
fn the_vm_specification_is_current() {
    let source = "proto/proto/admin.proto";
    check_page(
        "docs/reference/vm-spec.md",
        "VM specification",
        source,
        &vm_spec::reference(),
    );
}
