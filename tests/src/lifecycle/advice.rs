//! The obedient administrator, who runs the commands that alerts and errors advise.
//!
//! The commands come from the message, so a message that advises the wrong one fails the test. The administrator adds
//! only the facts that a person would know: which VM is meant, and whether this cluster should keep it.

use std::collections::BTreeSet;

use anyhow::ensure;
use serde_json::Value;

use super::client::{Client, CommandError, items, text};
use super::model::Pending;
use super::refusals::Remedy;
use super::world::{SHARED_VOLUME, World};

/// Alerts about the test's host and its choice of volumes, which no command ends.
const HOST_ALERTS: [&str; 6] = [
    "backup-same-volume",
    "volume-ignores-flushes",
    "disk-full",
    "failover-capacity",
    "kvm-missing",
    "vhost-net-missing",
];
/// Part of the hold on a recovered VM whose files have names that another VM could have reused.
pub const UNKNOWN_TOKEN: &str = "which is unknown because the cluster was recovered";
/// A command with one of these among its first words changes nothing.
const QUERIES: [&str; 7] = ["check", "explain", "files", "list", "show", "status", "why"];
/// Each of these ends a command inside a sentence or a JSON string.
const DELIMITERS: [&str; 10] = [";", ",", ". ", "`", ")", " (", " &&", "\n", "\"", "\\"];
/// Advice that names no command, with the command that it means.
const PROSE: [(&str, &str); 1] = [("delete one copy", "vm delete")];

/// The administrator's decision, where a message offers both.
#[derive(Clone, Copy, PartialEq)]
pub enum Choice {
    KeepVm,
    GiveUpVm,
}

/// The commands that a message advises for `vm`, without queries.
pub fn commands(message: &str, vm: &str, choice: Choice) -> Vec<String> {
    let quoted = message.split("clusterctl ").skip(1).map(|rest| {
        let end = DELIMITERS.iter().filter_map(|it| rest.find(it)).min();
        rest[..end.unwrap_or(rest.len())]
            .trim()
            .trim_end_matches('.')
    });
    let described = PROSE.iter().filter(|(phrase, _)| message.contains(phrase));
    let mut commands = Vec::new();
    for command in quoted.chain(described.map(|(_, command)| *command)) {
        let words: Vec<&str> = command.split(' ').collect();
        let is_query = words.iter().take(3).any(|word| QUERIES.contains(word));
        let gives_up = matches!(words[..], ["vm", "forget" | "delete", ..]);
        let command = match words[..] {
            ["vm", _] => format!("{command} {vm}"),
            _ => command.to_owned(),
        };
        if !is_query && gives_up == (choice == Choice::GiveUpVm) && !commands.contains(&command) {
            commands.push(command);
        }
    }
    commands
}

/// The command line with the option that its refusal advises.
fn amend(line: &str, message: &str) -> String {
    if message.contains("use --keep") {
        line.replace("--discard", "--keep")
    } else if message.contains("use --discard") {
        line.replace("--keep", "--discard")
    } else if message.contains("add --force") && !line.contains("--force") {
        format!("{line} --force")
    } else {
        line.to_owned()
    }
}

/// Follows each piece of advice once, because once must be enough.
#[derive(Default)]
pub struct Administrator {
    /// Each message with a command that has succeeded.
    followed: BTreeSet<(String, String)>,
}

impl Administrator {
    /// Runs the commands of a message.
    pub fn follow(
        &mut self,
        client: &Client,
        message: &str,
        vm: &str,
        choice: Choice,
    ) -> anyhow::Result<()> {
        for command in commands(message, vm, choice) {
            // Scheduled backups are all on one volume.
            let command = command.replace("--volume VOLUME", &format!("--volume {SHARED_VOLUME}"));
            let advice = (message.to_owned(), command);
            if !self.followed.contains(&advice) {
                client.attempt(&advice.1)?;
                client.note(format!("as advised by: {}", message.replace('\n', " ")));
                self.followed.insert(advice);
            }
        }
        Ok(())
    }

    /// Runs a command. If it is refused, follows the advice and returns the refusal.
    pub fn attempt(
        &mut self,
        client: &Client,
        line: &str,
        vm: &str,
        choice: Choice,
    ) -> anyhow::Result<()> {
        let Err(error) = client.attempt(line) else {
            return Ok(());
        };
        if let Some(CommandError { message, .. }) = error.downcast_ref::<CommandError>() {
            let amended = amend(line, message);
            if amended != line {
                return client.attempt(&amended);
            }
            self.follow(client, message, vm, choice)?;
        }
        Err(error)
    }
}

impl World {
    /// The cluster's alerts, except those about the host.
    pub fn alerts(&self) -> anyhow::Result<Vec<Value>> {
        let mut alerts = items(&self.cluster.client.query("status")?, "alerts").to_vec();
        alerts.retain(|alert| !HOST_ALERTS.contains(&text(alert, "kind")));
        Ok(alerts)
    }

    /// Waits for an alert that contains `phrase`, and returns its text.
    pub fn wait_for_alert(&self, phrase: &str) -> anyhow::Result<String> {
        self.cluster.client.eventually(|| {
            let alerts = self.alerts()?;
            let alert = alerts.iter().find(|it| text(it, "text").contains(phrase));
            let alert = alert.map(|it| text(it, "text").to_owned());
            alert.ok_or_else(|| anyhow::anyhow!("no alert says `{phrase}`: {alerts:?}"))
        })
    }

    /// Follows the advice of every alert, keeping all VMs, until no alert is left.
    pub fn clear_alerts(&self) -> anyhow::Result<()> {
        let (client, mut administrator) = (&self.cluster.client, Administrator::default());
        client.eventually(|| {
            let alerts = self.alerts()?;
            for message in alerts.iter().map(|alert| text(alert, "text")) {
                let vm = message
                    .strip_prefix("VM ")
                    .and_then(|it| it.split(' ').next());
                administrator.follow(client, message, vm.unwrap_or_default(), Choice::KeepVm)?;
            }
            ensure!(
                alerts.is_empty(),
                "following the advice does not end {}",
                Value::from(alerts)
            );
            Ok(())
        })
    }

    /// Repeats a command, and follows the advice of its refusals, until it succeeds.
    pub fn insist(&self, line: &str, vm: &str) -> anyhow::Result<()> {
        let (client, mut administrator) = (&self.cluster.client, Administrator::default());
        client.eventually(|| administrator.attempt(client, line, vm, Choice::KeepVm))
    }

    /// Starts or exports a VM. The first time after a recovery, that may hold it until its disks are accepted.
    pub fn claim_disks<T>(
        &self,
        vm: &str,
        claim: impl Fn() -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let is_recovered = self.model.vms[vm].pending.contains(&Pending::Recovery);
        claim().or_else(|error| match error.downcast_ref() {
            Some(CommandError { message, .. })
                if self.setup.has_recoveries && is_recovered && message.contains(UNKNOWN_TOKEN) =>
            {
                let client = &self.cluster.client;
                Administrator::default().follow(client, message, vm, Choice::KeepVm)?;
                claim()
            }
            _ => Err(error),
        })
    }

    /// Follows the advice of a documented refusal.
    pub fn apply_remedy(&mut self, vm: &str, remedy: Remedy) -> anyhow::Result<()> {
        match remedy {
            Remedy::StartOnce => {
                self.start_vm(vm)?;
                self.stop(vm)
            }
            Remedy::AcceptDisks => {
                let accept = format!("vm set {vm} --accept-disks");
                self.cluster.client.run(&accept).map(drop)
            }
            Remedy::Stop => self.stop(vm),
            Remedy::DeleteSnapshots => {
                self.delete_all_snapshots(vm)?;
                self.wait_for_merges(vm)
            }
            Remedy::AwaitMerges => self.wait_for_merges(vm),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_choice_selects_among_the_advised_commands() {
        let message = "To leave it, run: clusterctl vm forget db. To run it here, run: \
            clusterctl vm set db --accept-disks && clusterctl vm start db; see: clusterctl vm show db";
        assert_eq!(commands(message, "db", Choice::GiveUpVm), ["vm forget db"]);
        let kept = commands(message, "db", Choice::KeepVm);
        assert_eq!(kept, ["vm set db --accept-disks", "vm start db"]);
    }

    #[test]
    fn a_command_without_a_vm_gets_the_subject() {
        for (message, expected) in [
            (
                "stop it and run `clusterctl vm forget` (west: it has the VM)",
                "vm forget db",
            ),
            (
                "both clusters have the VM; stop and delete one copy",
                "vm delete db",
            ),
        ] {
            assert_eq!(commands(message, "db", Choice::GiveUpVm), [expected]);
        }
    }

    #[test]
    fn an_advised_option_changes_the_command() {
        let line = "migration resolve m-1 --keep";
        assert_eq!(
            amend(line, "they are: add --force"),
            format!("{line} --force")
        );
        assert_eq!(
            amend(line, "as db; use --discard"),
            "migration resolve m-1 --discard"
        );
        assert_eq!(amend(line, "no quorum"), line);
    }
}
