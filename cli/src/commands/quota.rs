//! `clusterctl quota`: limits the resources of the VMs with a tag.

use std::process::ExitCode;

use clap::Subcommand;
use proto::admin::{Quota, QuotaListRequest, QuotaSetRequest, QuotaView};

use crate::client::{self, CliError};
use crate::commands::remote::{Limit, count, limit};
use crate::commands::vm::{parse_bytes, parse_mib};
use crate::{Context, output};

/// Subcommands of `quota`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Set limits for all VMs with a tag. Limits that you omit stay as they are.
    #[command(after_help = "\
Examples:
  clusterctl quota set shop --max-vcpus 32 --max-memory 128GiB --max-storage 2TiB
  clusterctl quota set shop --max-storage unlimited --max-priority 700")]
    Set {
        /// The tag.
        tag: String,
        #[command(flatten)]
        limits: Limits,
    },
    /// List quotas and their usage.
    List,
    /// Remove a tag's quota.
    Remove {
        /// The tag.
        tag: String,
    },
}

/// The limits that `quota set` changes.
#[derive(Debug, clap::Args)]
#[group(required = true, multiple = true)]
pub(crate) struct Limits {
    /// The total vCPUs of the VMs, or `unlimited`.
    #[arg(long, value_name = "COUNT", value_parser = |text: &str| limit(text, count))]
    max_vcpus: Option<Limit>,
    /// The total memory of the VMs, such as 64GiB, or `unlimited`.
    #[arg(long, value_name = "SIZE", value_parser = |text: &str| limit(text, parse_mib))]
    max_memory: Option<Limit>,
    /// The total size of their disks, snapshots, retained files and trash, such as 2TiB, or `unlimited`.
    #[arg(long, value_name = "SIZE", value_parser = |text: &str| limit(text, parse_bytes))]
    max_storage: Option<Limit>,
    /// The highest priority of a VM, from 0 to 1000, or `none`. With `none`, the tag's tokens may use up to 500.
    #[arg(long, value_name = "PRIORITY", value_parser = |text: &str| limit(text, count))]
    max_priority: Option<Limit>,
}

impl Limits {
    fn over(&self, before: Quota) -> Quota {
        let pick = |given: Option<Limit>, before| given.map_or(before, |limit| limit.0);
        let priority_max = pick(self.max_priority, before.priority_max.map(u64::from));
        Quota {
            vcpus: pick(self.max_vcpus, before.vcpus),
            memory_mib: pick(self.max_memory, before.memory_mib),
            storage_bytes: pick(self.max_storage, before.storage_bytes),
            // The cluster refuses a value that is out of range.
            priority_max: priority_max.map(|max| max.try_into().unwrap_or(u32::MAX)),
        }
    }
}

const MIB: u64 = 1 << 20;
const HEADER: [&str; 5] = ["TAG", "VCPUS", "MEMORY", "STORAGE", "MAX PRIORITY"];

pub(crate) async fn run(c: &Context, command: Command) -> Result<ExitCode, CliError> {
    let mut api = c.connect().await?.quotas;
    let request = |tag: &str, quota| QuotaSetRequest {
        change: c.replacement(),
        tag: tag.to_owned(),
        quota,
    };
    match command {
        Command::List => {
            let quotas = api.quota_list(QuotaListRequest {}).await?;
            let quotas = quotas.into_inner().quotas;
            let rows = quotas.iter().map(row).collect();
            c.print(&quotas, output::table_string(&HEADER, rows))
        }
        Command::Set { tag, limits } => {
            let known = api.quota_list(QuotaListRequest {}).await?.into_inner();
            let before = known.quotas.into_iter().find(|view| view.tag == tag);
            let quota = limits.over(before.and_then(|view| view.quota).unwrap_or_default());
            let done = api.quota_set(request(&tag, Some(quota))).await?;
            if let Some(Limit(Some(bytes @ 1..MIB))) = limits.max_storage {
                client::warn(format!(
                    "the storage quota is only {bytes} bytes; a plain number means bytes, so use a size such as 200GiB"
                ));
            }
            let words =
                format!("✔ set the quota of tag {tag}; to see its usage: clusterctl quota list");
            c.print(&done.into_inner(), words)
        }
        Command::Remove { tag } => {
            let done = api.quota_set(request(&tag, None)).await?.into_inner();
            c.print(&done, format!("✔ removed the quota of tag {tag}"))
        }
    }
}

fn row(view: &QuotaView) -> Vec<String> {
    let quota = view.quota.unwrap_or_default();
    let usage = |used: u64, max: Option<u64>, format: fn(u64) -> String| match max {
        Some(max) if used > max => format!("{} of {} (over)", format(used), format(max)),
        Some(max) => format!("{} of {}", format(used), format(max)),
        None => format(used),
    };
    let mebibytes = |mib: u64| output::bytes(mib.saturating_mul(MIB));
    let priority = quota.priority_max.map(|max| max.to_string());
    vec![
        view.tag.clone(),
        usage(view.used_vcpus, quota.vcpus, |vcpus| vcpus.to_string()),
        usage(view.used_memory_mib, quota.memory_mib, mebibytes),
        usage(view.used_storage_bytes, quota.storage_bytes, output::bytes),
        priority.unwrap_or_default(),
    ]
}
