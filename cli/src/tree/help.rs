//! Lays out the help: commands are grouped by task, `-h` shows what is commonly needed, and `--help` shows everything.

use std::fmt::Write;

use clap::{Arg, Command};

/// The top-level commands by task: a heading, the commands that `-h` describes, and those that it only names.
#[rustfmt::skip]
const TASKS: [(&str, &str, &str); 6] = [
    ("Get started", "demo dev login context ui", "logout completion version"),
    ("Run VMs", "vm image backup migrate operation", "migration"),
    ("Manage the cluster", "status cluster node volume network remote", "drain cordon uncordon"),
    ("Place and protect VMs", "ha replica rule balance capacity", "cpu plan"),
    ("Monitor and troubleshoot", "events why explain history audit", "mail lease"),
    ("Control access", "user token auth", "team quota"),
];

/// The global options that `-h` shows.
const COMMON_GLOBALS: &str = "output yes";

/// The commands that have too many options for `-h`, by the end of their path, and the options that it shows.
#[rustfmt::skip]
const COMMON_OPTIONS: [(&str, &str); 3] = [
    ("vm create", "cpu memory image disk nic os cdrom ssh-key tag no-start on"),
    ("vm set", "cpu memory add-disk remove-disk add-nic remove-nic cdrom eject add-tag remove-tag failover protected dry-run"),
    (" migrate", "to bandwidth with-storage to-volume to-cluster dry-run"),
];

/// Headings for the other options of those commands. An option that is not listed has a heading of its own.
#[rustfmt::skip]
const HEADINGS: [(&str, &str); 11] = [
    ("Disks", "linked format checksum disk-bus disk-serial disk-read-only disk-limit accept-disks"),
    ("Network interfaces", "no-nic edit-nic nic-link"),
    ("Virtual hardware (QEMU guests)", "new-nvram"),
    ("CPU model", "cpu-model cpu-flags nested"),
    ("Cloud-init", "ssh-key user password-file ask-password user-data address gateway dns clear-cloud-init rerun-cloud-init"),
    ("Direct kernel boot", "kernel initrd cmdline"),
    ("Test guest", "self-check working-set dirty-rate witness"),
    ("High availability", "failover priority on-reboot on-crash on-lease-loss isolation-response isolation-delay"),
    ("Migration tuning", "downtime-max-ms convergence migration-transport transport channels"),
    ("Notes and protection", "notes notes-file protected"),
    ("Moving to another cluster", "new-name map-volume map-network without-backups"),
];

/// Lets a derived parser apply the layout, with `#[command(lay_out_help())]`.
pub(crate) trait HelpLayout {
    fn lay_out_help(self) -> Self;
}

impl HelpLayout for Command {
    fn lay_out_help(self) -> Command {
        let (short, long) = (task_list(&self, false), task_list(&self, true));
        let others = TASKS.map(|(_, _, others)| others.replace(' ', ", "));
        let header = *self.get_styles().get_header();
        // clap cannot group subcommands, so the list takes the place of the text before the help.
        shorten(self, "")
            .mut_args(|global| {
                let is_common = is_among(COMMON_GLOBALS, &global);
                global.hide_short_help(!is_common)
            })
            .help_template(format!(
                "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n\
                 {{before-help}}{header}Options:{header:#}\n{{options}}{{after-help}}"
            ))
            .before_help(short)
            .before_long_help(long)
            .after_help(format!(
                "--help also shows the connection options, examples, and these commands: {}",
                others.join(", ")
            ))
    }
}

/// Lists the top-level commands. They keep clap's heading and indentation, which scripts rely on.
fn task_list(root: &Command, is_complete: bool) -> String {
    let styles = root.get_styles();
    let (header, literal) = (styles.get_header(), styles.get_literal());
    let mut text = format!("{header}Commands:{header:#}");
    for (task, common, others) in TASKS {
        let _ = write!(text, "\n {header}{task}{header:#}");
        let others = others.split(' ').filter(|_| is_complete);
        for name in common.split(' ').chain(others) {
            let about = root.find_subcommand(name).and_then(Command::get_about);
            let about = about.map(ToString::to_string).unwrap_or_default();
            let _ = write!(text, "\n  {literal}{name:10}{literal:#}  {about}");
        }
    }
    text
}

fn is_among(names: &str, option: &Arg) -> bool {
    names.split(' ').any(|name| option.get_long() == Some(name))
}

/// Moves the less common options of `command` and its subcommands from `-h` to headings in `--help`, and hides empty
/// defaults.
pub(super) fn shorten(command: Command, path: &str) -> Command {
    let command = command.mut_subcommands(|sub| {
        let path = format!("{path} {}", sub.get_name());
        shorten(sub, &path)
    });
    let command = command.mut_args(|option| match option.get_default_values() {
        [default] if default.is_empty() => option.hide_default_value(true),
        _ => option,
    });
    let Some((_, common)) = COMMON_OPTIONS.iter().find(|it| path.ends_with(it.0)) else {
        return command;
    };
    let mut headings: Vec<String> = Vec::new();
    let command = command.mut_args(|option| {
        if option.is_positional() || option.is_hide_set() || is_among(common, &option) {
            return option.help_heading(None);
        }
        let option = match HEADINGS.iter().find(|it| is_among(it.1, &option)) {
            Some((heading, _)) => option.help_heading(*heading),
            None => option,
        };
        let heading = option.get_help_heading().map(str::to_owned);
        let new = heading.filter(|it| !headings.contains(it));
        headings.extend(new);
        option.hide_short_help(true)
    });
    let examples = command.get_after_help().cloned().unwrap_or_default();
    let more = format!(
        "{examples}\n\nMore options in --help: {}",
        headings.join(", ")
    );
    command.after_help(more).after_long_help(examples)
}
