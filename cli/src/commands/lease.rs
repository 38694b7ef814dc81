//! `clusterctl lease`: lists storage leases and their fencing tokens.
//!
//! A storage lease is a node's right to write to one disk. Its fencing token increases with every change of owner, so
//! that the storage can reject former owners. This command only reads.

use std::process::ExitCode;

use clap::Subcommand;
use proto::admin::{LeaseListRequest, LeaseView};

use crate::Context;
use crate::client::CliError;
use crate::output::{self, Format};

/// Subcommands of `lease`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// List storage leases.
    List {
        /// List only this VM's leases.
        #[arg(default_value = "")]
        vm: String,
    },
}

pub async fn run(c: &Context, command: Command) -> Result<ExitCode, CliError> {
    let Command::List { vm } = command;
    let vm = vm.strip_prefix("vm/").unwrap_or(&vm).to_owned();
    let mut connection = c.connect().await?;
    let leases = proto::pages::all(async |page| {
        let vm = vm.clone();
        let request = LeaseListRequest { vm, page };
        let reply = connection.api.lease_list(request).await?.into_inner();
        Ok::<_, CliError>((reply.leases, reply.next_page))
    })
    .await?;
    match c.output {
        Format::Json => output::json(&leases)?,
        Format::Table => output::table(
            &[
                "LEASE",
                "HOLDER",
                "TOKEN",
                "STATE",
                "EXPIRES IN",
                "DISK",
                "SIZE",
            ],
            leases.iter().map(row).collect(),
        )?,
    }
    Ok(ExitCode::SUCCESS)
}

fn row(lease: &LeaseView) -> Vec<String> {
    vec![
        format!("vm/{}", lease.vm),
        lease.holder.clone(),
        format!("t{}", lease.token),
        lease.state().to_string(),
        if lease.expires_in_ms < 0 {
            String::new()
        } else {
            format!("{:.1} s", lease.expires_in_ms as f64 / 1e3)
        },
        format!("{}:{}", lease.volume, lease.path),
        output::bytes(lease.size_bytes),
    ]
}
