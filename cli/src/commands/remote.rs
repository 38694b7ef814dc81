//! `clusterctl remote`: pairs this cluster with others, and sets what their VMs may use.

pub(super) mod moves;

use std::process::ExitCode;

use clap::Subcommand;
use proto::admin::{
    Allowance, RemoteAddRequest, RemoteListRequest, RemoteRemoveRequest, RemoteSetRequest,
    RemoteView, ReplicaListRequest,
};
use proto::token::Secret;

use crate::client::{CliError, Connection};
use crate::commands::vm::{parse_bytes, parse_mib};
use crate::output::{self, Format};
use crate::update::{list_or, not_found};
use crate::value_error::ValueError;
use crate::{Context, span};

/// Subcommands of `remote`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Pair with another cluster or standalone host.
    ///
    /// Without a token, this prints a command to run on the other cluster. On each side, the
    /// options say what the other side's VMs may use there. A new token replaces an earlier one.
    #[command(after_help = "\
Examples:
  clusterctl remote add host-b --volume local --network br0
  clusterctl remote add site-a --volume vol-a --max-memory 256GiB")]
    Add {
        /// This cluster's name for the other one.
        name: String,
        /// The pairing token that the other cluster printed.
        #[arg(value_name = "PAIRING_TOKEN", value_parser = secret)]
        pairing_token: Option<Secret>,
        /// What its VMs may use.
        #[command(flatten)]
        allowance: AllowanceArgs,
        /// How long the printed command is valid, at most 7d. Default: 1h.
        #[arg(long, value_name = "DURATION", value_parser = span::lifetime_s, conflicts_with = "pairing_token")]
        ttl: Option<u64>,
    },
    /// Change what a remote's VMs may use in this cluster. Omitted options keep their values.
    #[command(after_help = "\
Examples:
  clusterctl remote set site-a --volume vol-a,vol-b --max-vcpus 64
  clusterctl remote set site-a --volume ''")]
    Set {
        /// The remote's name.
        name: String,
        /// What its VMs may use.
        #[command(flatten)]
        allowance: AllowanceArgs,
    },
    /// List the remotes with their load and spare capacity.
    List,
    /// Show what each side may use of the other.
    Show {
        /// The remote's name.
        name: String,
    },
    /// End a pairing, or revoke an unused pairing token. VMs stay where they are.
    Remove {
        /// The remote's name.
        name: String,
        /// Remove it although a volume is shared or moves are unfinished. Decide those with `migration resolve`.
        #[arg(long)]
        force: bool,
    },
}

/// What a remote's VMs may use.
#[derive(Debug, clap::Args)]
pub struct AllowanceArgs {
    /// Comma-separated volumes that its VMs may use. Without one, it cannot send VMs.
    #[arg(long, value_name = "VOLUMES", value_delimiter = ',')]
    volume: Option<Vec<String>>,
    /// Comma-separated networks or bridges that its VMs may use. Write NAME:VLAN to allow a NIC that
    /// sets its own VLAN.
    #[arg(long, value_name = "NETWORKS", value_delimiter = ',')]
    network: Option<Vec<String>>,
    /// Comma-separated host directories from which its VMs may boot kernels.
    #[arg(long = "dir", value_name = "DIRECTORIES", value_delimiter = ',')]
    directory: Option<Vec<String>>,
    /// The total memory of its VMs, such as 64GiB, or `unlimited` (the default).
    #[arg(long, value_name = "SIZE", value_parser = |text: &str| limit(text, parse_mib))]
    max_memory: Option<Limit>,
    /// The total vCPUs of its VMs, or `unlimited` (the default).
    #[arg(long, value_name = "COUNT", value_parser = |text: &str| limit(text, count))]
    max_vcpus: Option<Limit>,
    /// The total size of its VMs' disks, such as 2TiB, or `unlimited` (the default).
    #[arg(long, value_name = "SIZE", value_parser = |text: &str| limit(text, parse_bytes))]
    max_storage: Option<Limit>,
}

fn secret(text: &str) -> Result<Secret, std::convert::Infallible> {
    Ok(Secret::from_text(text))
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Limit(pub(super) Option<u64>);

pub(super) fn limit<E>(text: &str, parse: fn(&str) -> Result<u64, E>) -> Result<Limit, E> {
    match text.trim().to_ascii_lowercase().as_str() {
        "" | "unlimited" | "none" => Ok(Limit(None)),
        _ => parse(text).map(|max| Limit(Some(max))),
    }
}

pub(super) fn count(text: &str) -> Result<u64, ValueError> {
    let count = text.trim().parse();
    count.map_err(|_| ValueError::Expected("a whole number or `unlimited`"))
}

impl AllowanceArgs {
    fn over(self, before: Allowance) -> Allowance {
        let limit = |given: Option<Limit>, before| given.map_or(before, |limit| limit.0);
        Allowance {
            volumes: list_or(self.volume, before.volumes),
            networks: list_or(self.network, before.networks),
            directories: list_or(self.directory, before.directories),
            memory_mib: limit(self.max_memory, before.memory_mib),
            vcpus: limit(self.max_vcpus, before.vcpus),
            storage_bytes: limit(self.max_storage, before.storage_bytes),
        }
    }
}

pub async fn run(c: &Context, command: Command) -> Result<ExitCode, CliError> {
    let mut connection = c.connect().await?;
    match command {
        Command::Add {
            name,
            pairing_token,
            allowance,
            ttl,
        } => {
            let mut remotes = list(&mut connection, true).await?.into_iter();
            let before = remotes
                .find(|it| it.name == name)
                .and_then(|it| it.allowance);
            let allowance = allowance.over(before.unwrap_or_default());
            let request = RemoteAddRequest {
                change: c.replacement(),
                name: name.clone(),
                token: pairing_token
                    .map(|it| it.expose().to_owned())
                    .unwrap_or_default(),
                allowance: Some(allowance),
                ttl_s: ttl.unwrap_or(0),
            };
            let reply = connection.remotes.remote_add(request).await?.into_inner();
            let allowance = find(&mut connection, &name, true).await?.allowance;
            let here = format!("VMs from {name} {}", may_use(allowance.as_ref(), &name));
            let text = match reply.token.as_str() {
                "" => format!("✔ paired with {name}\n  {here}"),
                token => format!(
                    "Run this on {name} before {}. To let this cluster send VMs there, add --volume and --network:\n\n  clusterctl remote add {} {token}\n\n{here}",
                    output::utc(reply.expires_at_ms),
                    reply.cluster
                ),
            };
            c.print(&reply, text)
        }
        Command::Set { name, allowance } => {
            let before = find(&mut connection, &name, true).await?.allowance;
            let allowance = Some(allowance.over(before.unwrap_or_default()));
            let text = format!("✔ VMs from {name} {}", may_use(allowance.as_ref(), &name));
            let change = c.replacement();
            let request = RemoteSetRequest {
                change,
                name,
                allowance,
            };
            c.print(
                &connection.remotes.remote_set(request).await?.into_inner(),
                text,
            )
        }
        Command::List => {
            let remotes = list(&mut connection, false).await?;
            if c.output == Format::Json {
                return c.print(&remotes, "");
            }
            let header = [
                "NAME", "STATE", "NODES", "VMS", "MEMORY", "VCPUS", "SPARE", "SEND", "RECEIVE",
            ];
            output::table(&header, remotes.iter().map(row).collect())?;
            for remote in remotes.iter().filter(|remote| !remote.error.is_empty()) {
                eprintln!("warning: {}", remote.error);
            }
            Ok(ExitCode::SUCCESS)
        }
        Command::Show { name } => {
            let remote = find(&mut connection, &name, false).await?;
            c.print(&remote, describe(&remote))
        }
        Command::Remove { name, force } => {
            if !c.yes && !output::confirm(false, &removal_question(&mut connection, &name).await)? {
                return Ok(ExitCode::FAILURE);
            }
            let (change, text) = (c.change(), format!("✔ removed remote {name}"));
            let request = RemoteRemoveRequest {
                change,
                name,
                force,
            };
            c.print(
                &connection
                    .remotes
                    .remote_remove(request)
                    .await?
                    .into_inner(),
                text,
            )
        }
    }
}

async fn removal_question(connection: &mut Connection, name: &str) -> String {
    // The question is asked even if the replicas cannot be listed.
    let listed = connection
        .replicas
        .replica_list(ReplicaListRequest::default())
        .await;
    let replicas = listed.map_or(Vec::new(), |it| it.into_inner().replicas);
    let warning = match replicas.iter().filter(|it| it.remote == name).count() {
        0 => String::new(),
        1 => " One VM is then no longer replicated.".into(),
        count => format!(" {count} VMs are then no longer replicated."),
    };
    format!("End the pairing with {name}?{warning}")
}

async fn list(connection: &mut Connection, local_only: bool) -> Result<Vec<RemoteView>, CliError> {
    let reply = connection
        .remotes
        .remote_list(RemoteListRequest { local_only });
    Ok(reply.await?.into_inner().remotes)
}

async fn find(
    connection: &mut Connection,
    name: &str,
    local_only: bool,
) -> Result<RemoteView, CliError> {
    let mut remotes = list(connection, local_only).await?.into_iter();
    remotes
        .find(|remote| remote.name == name)
        .ok_or_else(|| not_found(&format!("remote {name}"), "remote"))
}

fn accepts(allowance: Option<&Allowance>) -> bool {
    allowance.is_some_and(|allowance| !allowance.volumes.is_empty())
}

/// Continues a sentence about VMs.
fn may_use(allowance: Option<&Allowance>, name: &str) -> String {
    let Some(it) = allowance.filter(|_| accepts(allowance)) else {
        return format!(
            "are not accepted; to accept them: clusterctl remote set {name} --volume VOLUME"
        );
    };
    let lists = [
        ("volumes", &it.volumes),
        ("networks", &it.networks),
        ("directories", &it.directories),
    ];
    let lists = lists.into_iter().filter(|(_, names)| !names.is_empty());
    let mut parts: Vec<String> = lists
        .map(|(what, names)| format!("{what} {}", names.join(", ")))
        .collect();
    parts.extend(
        it.memory_mib
            .map(|mib| format!("{} of memory", mebibytes(mib))),
    );
    parts.extend(it.vcpus.map(|vcpus| output::counted(vcpus, "vCPU")));
    parts.extend(
        it.storage_bytes
            .map(|bytes| format!("{} of storage", output::bytes(bytes))),
    );
    format!("may use: {}", parts.join(" · "))
}

fn mebibytes(mib: u64) -> String {
    output::bytes(mib.saturating_mul(1 << 20))
}

fn row(remote: &RemoteView) -> Vec<String> {
    let yes_or_no = |allowance| if accepts(allowance) { "yes" } else { "no" }.to_owned();
    let online = remote.load.map(|load| {
        [
            load.nodes.to_string(),
            load.vms.to_string(),
            format!(
                "{} of {}",
                mebibytes(load.used_memory_mib),
                mebibytes(load.memory_mib)
            ),
            format!("{} of {}", load.used_vcpus, load.vcpus),
            mebibytes(load.spare_memory_mib),
            yes_or_no(remote.granted.as_ref()),
        ]
    });
    let mut row = vec![remote.name.clone(), remote.state.clone()];
    row.extend(online.unwrap_or_default());
    row.push(yes_or_no(remote.allowance.as_ref()));
    row
}

fn describe(remote: &RemoteView) -> String {
    let name = &remote.name;
    let mut lines = vec![format!("{name}: {}", remote.state)];
    if !remote.cluster_id.is_empty() {
        lines.push(format!(
            "cluster {} at {}",
            remote.cluster_id,
            remote.addresses.join(", ")
        ));
    }
    lines.extend((!remote.error.is_empty()).then(|| remote.error.clone()));
    lines.push(format!(
        "VMs from {name} {}",
        may_use(remote.allowance.as_ref(), name)
    ));
    if remote.load.is_some() {
        lines.push(if accepts(remote.granted.as_ref()) {
            format!(
                "VMs sent to {name} {}",
                may_use(remote.granted.as_ref(), name)
            )
        } else {
            format!("{name} accepts no VMs from this cluster")
        });
    }
    if !remote.shared_volumes.is_empty() {
        lines.push(format!("it shares: {}", remote.shared_volumes.join(", ")));
    }
    if remote.unconfirmed {
        lines.push("this cluster was recovered; its VMs are held until this remote answers".into());
    }
    lines.join("\n  ")
}
