//! `clusterctl capacity`: shows how many more VMs of a size fit.

use std::process::ExitCode;

use proto::admin::{CapacityReply, CapacityRequest};

use super::vm::parse_mib;
use crate::Context;
use crate::client::CliError;
use crate::output;

/// `capacity`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  clusterctl capacity --cpu 4 --memory 8GiB")]
pub struct Args {
    /// Number of vCPUs of each VM.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    cpu: u32,
    /// Memory size of each VM, such as 512MiB or 4GiB.
    #[arg(long, default_value = "1GiB", value_parser = parse_mib)]
    memory: u64,
}

pub async fn run(c: &Context, args: Args) -> Result<ExitCode, CliError> {
    let request = CapacityRequest {
        vcpus: args.cpu,
        memory_mib: args.memory,
    };
    let reply = c.connect().await?.api.capacity(request).await?.into_inner();
    c.print(&reply, text(&request, &reply))
}

pub(super) fn text(size: &CapacityRequest, reply: &CapacityReply) -> String {
    let rows = reply
        .nodes
        .iter()
        .map(|(node, count)| vec![node.clone(), count.to_string()]);
    format!(
        "Size      {}, {} MiB ({} MiB with overhead)\n\
         Room for  {} with capacity reserved for failover, {} without\n{}",
        output::counted(size.vcpus, "vCPU"),
        size.memory_mib,
        reply.footprint_mib,
        output::counted(reply.with_reserve, "more VM"),
        reply.without_reserve,
        output::table_string(&["NODE", "VMS WITHOUT RESERVE"], rows.collect()),
    )
}
