//! Gives the command tree one spelling for each idea, and accepts the others as hidden aliases.
//!
//! "Command grammar" in CONTRIBUTING.md states the convention.

use clap::{Arg, Command};

/// Each command name, and the other names that it accepts unless a sibling has them.
const SYNONYMS: [(&str, &[&str]); 8] = [
    ("create", &["add"]),
    ("add", &["create"]),
    ("delete", &["remove", "rm"]),
    ("remove", &["delete", "rm"]),
    ("revoke", &["delete", "remove", "rm"]),
    ("list", &["ls"]),
    ("drain", &["evacuate"]),
    ("auth", &["sign-in"]),
];

/// Renamed options: the end of the command's path (empty for any command), the former name and the current one.
pub(super) const RENAMED: [(&str, &str, &str); 11] = [
    ("", "as", "new-name"),
    ("", "ca", "ca-file"),
    ("", "directory", "dir"),
    ("", "folder", "dir"),
    ("", "hot-guest", "convergence"),
    ("", "no-check", "skip-check"),
    ("", "on-isolation", "on-lease-loss"),
    ("vm backup", "to", "to-dir"),
    ("vm restore", "volume", "to-volume"),
    ("vm shutdown", "force", "force-after-timeout"),
    ("volume files", "orphans", "unused"),
];

/// Applies the grammar to a command and to all commands below it.
pub(super) fn apply(command: Command, path: &str) -> Command {
    let subcommands = command.get_subcommands();
    let taken: Vec<String> = subcommands
        .flat_map(|it| it.get_all_aliases().chain([it.get_name()]))
        .map(str::to_owned)
        .collect();
    command
        .mut_args(|option| respell(option, path))
        .mut_subcommands(|sub| {
            let name = sub.get_name();
            let synonyms = SYNONYMS.iter().find(|it| it.0 == name);
            let synonyms = synonyms.map_or(&[][..], |it| it.1);
            let path = format!("{path} {name}");
            let free = synonyms
                .iter()
                .copied()
                .filter(|it| !taken.iter().any(|name| name == it));
            apply(sub.aliases(free), &path)
        })
}

fn respell(option: Arg, path: &str) -> Arg {
    let renamed = RENAMED
        .into_iter()
        .find(|(scope, former, _)| path.ends_with(scope) && option.get_long() == Some(former));
    let option = match renamed {
        Some((_, former, current)) => option.long(current).alias(former),
        None => option,
    };
    let undirected = match option.get_long() {
        Some("to-volume") => "volume",
        Some("to-dir") => "dir",
        _ => return option,
    };
    option.alias(undirected)
}
