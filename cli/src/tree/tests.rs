//! Tests the command tree against "Command grammar" in CONTRIBUTING.md.

use clap::{Arg, ArgMatches, Command, CommandFactory, Parser};

use crate::Args;

/// Every visible command, with its path.
fn commands() -> Vec<(String, Command)> {
    let mut root = Args::command().term_width(100);
    root.build();
    let (mut all, mut pending) = (Vec::new(), vec![("clusterctl".to_owned(), root)]);
    while let Some((path, command)) = pending.pop() {
        let subcommands = command.get_subcommands();
        let visible = subcommands.filter(|it| !it.is_hide_set() && it.get_name() != "help");
        pending.extend(visible.map(|it| (format!("{path} {}", it.get_name()), it.clone())));
        all.push((path, command));
    }
    all
}

/// Every visible option, with its command's path and its name.
fn options() -> Vec<(String, String, Arg)> {
    let mut all = Vec::new();
    for (path, command) in commands() {
        let visible = command.get_arguments().filter(|it| !it.is_hide_set());
        all.extend(
            visible.filter_map(|it| Some((path.clone(), it.get_long()?.into(), it.clone()))),
        );
    }
    all
}

fn words(line: &str) -> impl Iterator<Item = &str> {
    std::iter::once("clusterctl").chain(line.split(' '))
}

fn matches(line: &str) -> ArgMatches {
    let matches = Args::command().try_get_matches_from(words(line));
    matches.unwrap_or_else(|error| panic!("{line}: {error}"))
}

#[test]
fn the_most_specific_row_runs() {
    for (line, path) in [
        ("vm start web", "vm"),
        ("vm list --tag web", "vm list"),
        ("vm delete web --purge", "vm"),
        ("vm snapshot delete web old", "vm"),
        ("volume show vol-a", "volume show"),
        ("network update dmz --vlan off", "network update"),
        ("rule update apart --soft=false", "rule update"),
        ("rule set apart --soft affinity --tag a", "rule"),
        ("backup key list", "backup key"),
        ("dev up --lun 1GiB", "dev"),
        ("plan export", "plan"),
        ("status", "status"),
    ] {
        let command = Args::try_parse_from(words(line)).expect(line).command;
        assert_eq!(format!("{command:?}"), format!("Tree({path})"));
    }
    let each = super::parse(&["vm", "set", "web", "--convergence", "slow"]);
    assert_eq!(each.expect("a line of `vm each`").path, "vm");
}

#[test]
fn verbs_come_in_pairs() {
    for (path, command) in commands() {
        let has = |name: &str| command.get_subcommands().any(|it| it.get_name() == name);
        assert!(!has("add") || (has("remove") && !has("delete")), "{path}");
        assert!(!has("remove") || has("add") || has("set"), "{path}");
        assert!(!has("update") || has("add") || has("set"), "{path}");
        for verb in "new destroy rm ls get info edit modify".split(' ') {
            assert!(!has(verb), "{path} {verb}");
        }
    }
}

#[test]
fn boolean_settings_take_true_or_false() {
    let options = options();
    let is_boolean = |option: &Arg| {
        let values = option.get_possible_values();
        values.iter().map(|it| it.get_name()).eq(["true", "false"])
    };
    for (path, name, option) in &options {
        let is_setting = options.iter().any(|it| it.1 == *name && is_boolean(&it.2));
        assert_eq!(is_boolean(option), is_setting, "{path} --{name}");
        let skips = [
            "no-nic",
            "no-recovery-wait",
            "no-start",
            "no-tags",
            "no-wait",
        ]
        .contains(&name.as_str());
        assert!(skips || !name.starts_with("no-"), "{path} --{name}");
        assert!(!["enable", "disable"].contains(&name.as_str()), "{path}");
    }
}

#[test]
fn a_volume_option_has_a_direction_where_two_could_be_meant() {
    let options = options();
    for (path, name, _) in options.iter().filter(|it| it.1.contains("volume")) {
        let has_plain = options.iter().any(|it| it.0 == *path && it.1 == "volume");
        match name.as_str() {
            "volume" | "map-volume" => {}
            "from-volume" | "to-volume" => assert!(!has_plain, "{path}"),
            _ => panic!("{path} --{name}"),
        }
    }
}

#[test]
fn everything_has_one_spelling() {
    for (path, command) in commands() {
        assert_eq!(command.get_all_aliases().count(), 0, "{path}");
    }
    for (path, name, option) in options() {
        let aliases = option.get_all_aliases().unwrap_or_default();
        // The manual of release 0.3.0 shows `migrate --check`.
        let is_documented = path.ends_with(" migrate") && aliases == ["check"];
        assert!(aliases.is_empty() || is_documented, "{path} --{name}");
    }
}

#[test]
fn short_help_fits_50_lines() {
    let mut too_long = Vec::new();
    for (path, mut command) in commands() {
        let lines = command.render_help().to_string().lines().count();
        too_long.extend((lines > 50).then(|| format!("{path}: {lines}")));
    }
    assert!(too_long.is_empty(), "{too_long:#?}");
}

#[test]
fn help_shows_no_empty_default() {
    for (path, mut command) in commands() {
        let help = command.render_help().to_string();
        assert!(!help.contains(r#"[default: ""]"#), "{path}");
    }
}

#[test]
fn options_that_only_long_help_shows_have_headings() {
    for (path, name, option) in options().iter().filter(|it| it.2.is_hide_short_help_set()) {
        assert!(option.get_help_heading().is_some(), "{path} --{name}");
    }
}

#[test]
fn top_level_help_groups_every_command() {
    let mut root = Args::command().term_width(100);
    let (short, long) = (
        root.render_help().to_string(),
        root.render_long_help().to_string(),
    );
    assert!(
        long.contains("\nCommands:\n Get started\n  demo "),
        "{long}"
    );
    let visible = root.get_subcommands().filter(|it| !it.is_hide_set());
    for name in visible.map(Command::get_name).filter(|it| *it != "help") {
        assert_eq!(
            long.matches(&format!("\n  {name:10}  ")).count(),
            1,
            "{name}"
        );
        assert!(short.split([' ', ',', '\n']).any(|it| it == name), "{name}");
    }
    for example in long
        .lines()
        .filter_map(|it| it.strip_prefix("  clusterctl "))
    {
        matches(example.split("  ").next().unwrap_or_default());
    }
}
