//! The command tree: one table that gives each command its path, handler and description.
//!
//! A row for a subcommand takes precedence over the row of its parent.

pub(crate) mod help;
#[cfg(test)]
mod tests;

use clap::error::ErrorKind;
use clap::{ArgMatches, Args, Command, FromArgMatches, Subcommand};

use crate::action::{Action, Handler};
use crate::commands::{
    audit, backup, balance, capacity, cluster, context, cpu, dev, events, ha, history, image,
    lease, login, mail, migration, network, node, operation, plan, quota, remote, replica, rule,
    sign_in, team, token, ui, user, vm, volume, why,
};
use crate::demo;
use crate::invocation::Context;

/// Lists every parent before its subcommands. Only `--help` shows the paragraphs of a description after the first.
#[rustfmt::skip]
fn rows() -> Vec<Row> {
    vec![
        group("cluster", cluster::run, "Create, configure, upgrade and recover the cluster"),
        command("cluster validate", cluster::validate::run,
            "Check all nodes and volumes, and migrate a temporary test VM around the cluster"),
        command("cluster shutdown", async |c: &Context, ()| cluster::shutdown::run(c).await,
            "Shut down all VMs in reverse start order, before you power off the hosts\n\n\
            The VMs start again when the hosts have rebooted and reach their storage, or after `cluster resume`."),
        command("cluster resume", async |c: &Context, ()| cluster::shutdown::resume(c).await,
            "End a cluster shutdown, and start its VMs"),
        command("cluster silence", cluster::silence::run, "Suspend alerts by mail and webhook for a limited time"),

        group("node", node::run, "Add, drain, patch and remove nodes"),
        command("node cordon", node::cordon::run,
            "Keep further VMs off a node, and leave its VMs running\n\n\
            Until it is uncordoned, no VM starts on the node, migrates to it or fails over to it. Only a VM that its disks \
            or rules tie to the node still starts there. Any other that reboots needs room on another node."),
        command("node rename", node::rename::run,
            "Rename a node. Its VMs keep running, and rules, volumes and networks follow it"),

        group("vm", vm::run, "Create, run, change, migrate, back up and restore VMs"),
        command("vm list", vm::listing::run, "List VMs, with optional filters and columns"),
        command("vm each", async |c: &Context, args| vm::each::run(c, args, parse).await,
            "Run a `vm` command for several VMs, selected by name, tag or node\n\n\
            A VM must match every kind of selector that is given. A failure does not stop the others, and the exit \
            code is then 5. With `-o json`, each VM's result is a document of its own."),
        command("vm ssh", vm::ssh::run,
            "Wait for a guest's SSH server, and log in with `ssh`\n\n\
            The address is the forwarded port of the network `nat` in a cluster from `dev up`, or else the first one \
            that the guest agent reports."),
        command("vm forget", async |c: &Context, VmName { name }| vm::forget::run(c, name).await,
            "Remove a VM that another cluster has too, without deleting any file"),
        command("vm prepare", async |c: &Context, VmName { name }| vm::disks::prepare(c, name).await,
            "Create or grow the disk files of a stopped VM, and wait until they are ready\n\n\
            Commands that add or resize a disk do this themselves. Use it after one of them has failed or timed out, \
            or for disks that were requested before an upgrade or a recovery."),
        command("vm unlink", async |c: &Context, VmName { name }| vm::image_disks::unlink(c, name).await,
            "Make a VM's disks independent of the images that they were created from\n\n\
            This copies the blocks that the disks still share, and works while the VM runs. Afterwards the images can \
            be deleted."),

        group("volume", volume::run, "Manage storage volumes, their disk files and the trash"),
        command("volume show", volume::show::run, "Show a volume's state, capacity, fencing and VMs"),
        command("volume set", volume::set::run,
            "Change a volume's address, credentials, nodes or servers"),
        group("volume trash", volume::trash::run, "List, restore or permanently delete the disks in the trash"),

        group("network", network::run, "Manage VM networks"),
        command("network update", network::update, "Change a network. Omitted options keep their values"),

        group("image", image::run, "Manage disk, ISO and firmware images"),
        command("image create", image::create::from_vm,
            "Make an image from a disk of a running or stopped VM, or from one of its snapshots"),
        command("image download", image::create::download,
            "Have the cluster download a raw, qcow2 or ISO image from a URL. Administrators only\n\n\
            For other formats and compressed files, use `image import`, which downloads and converts on this host."),
        command("image move", image::create::move_to,
            "Move an image to another volume. The VMs that read it must be stopped"),

        group("backup", backup::run, "Manage and schedule backups; see also `vm backup`, `vm restore`"),
        command("backup delete", backup::delete::run,
            "Delete one backup, even a damaged one. All other backups stay restorable"),
        group("backup trash", backup::trash::run, "List, restore or permanently delete the backups in a volume's trash"),
        group("backup key", backup::key::run, "Manage the keys that encrypt backups"),
        command("backup files", backup::files::list, "List the file systems in a backup, or a directory in one"),
        command("backup extract", backup::files::extract, "Save one file from a backup"),

        group("operation", operation::run, "Track and cancel clones, backups, migrations and drains"),
        group("lease", lease::run, "Show which node may write to each disk, and its fencing token"),
        group("migration", migration::run, "Monitor and control live migrations"),
        group("remote", remote::run, "Pair with other clusters and hosts, to move VMs between them"),
        group("replica", replica::run, "Keep copies of VMs in a paired cluster, for disaster recovery"),
        group("rule", rule::run, "Manage VM placement rules"),
        command("rule update", rule::update, "Change a placement rule. Omitted options keep their values"),
        group("balance", balance::run, "Balance VMs across nodes"),
        group("ha", ha::run, "Inspect, simulate and suspend high availability (HA)"),
        command("capacity", capacity::run, "Show how many more VMs of a size fit in the cluster"),
        command("cpu", cpu::run, "Show the CPU that VMs get, and preview adding or removing hosts"),
        command("plan", plan::run, "Run the scheduler offline, on an exported cluster"),

        command("login", login::run,
            "Sign in with a password, and save the session in a context\n\n\
            Without -C, an address gets a context that is named after its cluster, unless an earlier sign-in has \
            created one."),
        command("logout", async |c: &Context, ()| login::logout(c).await, "End the context's session"),
        group("user", user::run, "Manage local users"),
        group("auth", sign_in::run, "Configure sign-in with LDAP, Active Directory or OpenID Connect"),
        group("token", token::run, "Manage access tokens"),
        command("token sessions", async |c: &Context, ()| token::sessions(c).await,
            "List the sessions of people who have signed in. `token revoke` ends one"),
        group("team", team::run, "Choose the networks, VLANs and volumes that each team may use"),
        group("quota", quota::run, "Limit the resources of each team's VMs"),
        group("context", context::run, "Manage saved cluster connections"),

        command("audit", audit::run, "Show the audit log of changes, accesses and refusals"),
        command("history", history::run, "Show up to a month of a VM's, node's or volume's resource usage"),
        group("mail", mail::run, "Configure alerts by mail"),
        command("events", events::run, "Show cluster events"),
        command("why", why::run, "Explain the state and placement of a VM, node or migration"),
        command("ui", async |c: &Context, ()| ui::run(c).await, "Print a one-time link that signs you in to the web console"),

        command("status", async |c: &Context, ()| cluster::status(c).await,
            "Show the cluster's status (same as `cluster status`)"),
        command("drain", node::drain, "Move all VMs off one or more nodes (same as `node drain`)"),
        command("cordon", node::cordon::run, "Keep further VMs off a node (same as `node cordon`)"),
        command("uncordon", node::uncordon, "Allow a node to run VMs again (same as `node uncordon`)"),
        command("migrate", vm::migrate, "Live-migrate a VM to another node (same as `vm migrate`)"),

        group("dev", dev::run, "Run a test cluster on this host"),
        command("demo", demo::run, "Demonstrate a migration, a drain and a failover on this host"),
    ]
}

#[derive(Args)]
struct VmName {
    /// The VM's name.
    name: String,
}

type Parser = Box<dyn Fn(&ArgMatches) -> Result<Action, clap::Error>>;

struct Row {
    /// One or two words.
    path: &'static str,
    description: &'static str,
    define: fn(Command) -> Command,
    parse: Parser,
}

/// A command with arguments.
fn command<A>(path: &'static str, run: impl Handler<A>, description: &'static str) -> Row
where
    A: Args + Send + Sync + 'static,
{
    Row {
        path,
        description,
        define: A::augment_args,
        parse: Box::new(move |own| Ok(Action::new(path, run, A::from_arg_matches(own)?))),
    }
}

/// A command with subcommands.
fn group<S>(path: &'static str, run: impl Handler<S>, description: &'static str) -> Row
where
    S: Subcommand + Send + Sync + 'static,
{
    Row {
        path,
        description,
        define: |group| {
            S::augment_subcommands(group)
                .subcommand_required(true)
                .arg_required_else_help(true)
        },
        parse: Box::new(move |own| Ok(Action::new(path, run, S::from_arg_matches(own)?))),
    }
}

impl Row {
    /// Defines the command at `path` below `parent`, or extends the one that is there.
    fn add_to(&self, parent: Command, path: &'static str) -> Command {
        let (name, rest) = path.split_once(' ').unwrap_or((path, ""));
        let parent = match parent.find_subcommand(name) {
            Some(_) => parent,
            None => parent.subcommand(Command::new(name)),
        };
        parent.mut_subcommands(|command| {
            if command.get_name() != name {
                command
            } else if rest.is_empty() {
                self.describe((self.define)(command))
            } else {
                self.add_to(command, rest)
            }
        })
    }

    fn describe(&self, command: Command) -> Command {
        match self.description.split_once("\n\n") {
            Some((summary, details)) => command
                .about(summary)
                .long_about(format!("{summary}.\n\n{details}")),
            None => command.about(self.description).long_about(None),
        }
    }
}

/// Parses a command line that has neither the program's name nor global options.
fn parse(words: &[&str]) -> Result<Action, clap::Error> {
    let root = Command::new("clusterctl").bin_name("clusterctl");
    let root = Action::augment_subcommands(root.no_binary_name(true));
    Action::from_arg_matches(&help::shorten(root, "").try_get_matches_from(words)?)
}

impl Subcommand for Action {
    fn augment_subcommands(root: Command) -> Command {
        let add = |root, row: Row| row.add_to(root, row.path);
        rows().into_iter().fold(root, add)
    }

    fn augment_subcommands_for_update(root: Command) -> Command {
        Action::augment_subcommands(root)
    }

    fn has_subcommand(name: &str) -> bool {
        rows().iter().any(|row| row.path == name)
    }
}

impl FromArgMatches for Action {
    fn from_arg_matches(root: &ArgMatches) -> Result<Action, clap::Error> {
        // In reverse order, a subcommand's row comes before its parent's.
        let parsed = rows().into_iter().rev().find_map(|row| {
            let mut names = row.path.split(' ');
            let own = names.try_fold(root, |parent, name| {
                let (given, own) = parent.subcommand()?;
                (given == name).then_some(own)
            })?;
            Some((row.parse)(own))
        });
        parsed.unwrap_or_else(|| Err(clap::Error::new(ErrorKind::MissingSubcommand)))
    }

    fn update_from_arg_matches(&mut self, root: &ArgMatches) -> Result<(), clap::Error> {
        Action::from_arg_matches(root).map(|new| *self = new)
    }
}
