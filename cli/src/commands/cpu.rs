//! `clusterctl cpu`: shows the CPU that VMs get, and previews changes of hosts.

use std::path::PathBuf;
use std::process::ExitCode;

use proto::admin::{CpuGroupView, CpuHostView, CpuReportRequest};

use crate::client::CliError;
use crate::{Context, output, text_file};

/// The server's limit for a host description, in UTF-16.
const FILE_BYTES_MAX: u64 = 128 << 10;

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  clusterctl cpu
  ssh new-host sudo vmm --qemu-facts qemu-system-x86_64 kvm | clusterctl cpu --with -
  clusterctl cpu --without n1,n2")]
pub(crate) struct Args {
    /// Preview a new host, described by `vmm --qemu-facts qemu-system-x86_64 kvm`. Use - for
    /// standard input. Repeatable.
    #[arg(long, value_name = "FILE")]
    with: Vec<PathBuf>,
    /// Preview the removal of these nodes.
    #[arg(long, value_name = "NODE", value_delimiter = ',')]
    without: Vec<String>,
    /// Also list the models that all hosts can provide.
    #[arg(long)]
    models: bool,
}

pub(crate) async fn run(c: &Context, args: Args) -> Result<ExitCode, CliError> {
    let hosts = args
        .with
        .iter()
        .map(|file| text_file::read(file, FILE_BYTES_MAX));
    let request = CpuReportRequest {
        with_hosts: hosts.collect::<Result<_, _>>()?,
        without_nodes: args.without.clone(),
    };
    let mut connection = c.connect().await?;
    let reply = connection.api.cpu_report(request).await;
    let reply = reply
        .map_err(|status| name_files(status.into(), &args.with))?
        .into_inner();
    let mut sections: Vec<String> = reply
        .groups
        .iter()
        .map(|group| describe(group, &args))
        .collect();
    match sections.len() {
        0 => sections.push("No node can run QEMU guests.".to_owned()),
        1 => {}
        _ => sections.push("Running VMs cannot migrate between these groups.".to_owned()),
    }
    if !reply.nodes_without_kvm.is_empty() {
        sections.push(format!(
            "Without KVM, and accepting no VMs: {}",
            reply.nodes_without_kvm.join(", ")
        ));
    }
    c.print(&reply, sections.join("\n\n"))
}

/// Adds the file's name to an error about a new host, which the server knows only by number.
fn name_files(mut error: CliError, files: &[PathBuf]) -> CliError {
    if let CliError::Refused { message, .. } = &mut error {
        for (file, number) in files.iter().zip(1_usize..) {
            let host = format!("new host {number} ");
            *message = message.replace(&host, &format!("{host}({}) ", file.display()));
        }
    }
    error
}

fn describe(group: &CpuGroupView, args: &Args) -> String {
    let mut lines = Vec::new();
    let mut line = |label: &str, text: String| {
        if !text.is_empty() {
            lines.push(format!("{label:<10}{}", output::hanging(&text, 10)));
        }
    };
    line(
        "Hosts",
        format!(
            "{}, {}",
            group.vendor,
            if group.kvm { "KVM" } else { "emulated" }
        ),
    );
    line("Baseline", group.baseline.replace(',', " "));
    line(
        "VMs get",
        match (group.model.as_str(), group.phys_bits) {
            ("", _) => "no CPU, because no host meets the baseline".to_owned(),
            (model, 0) => format!("{model}, x86-64-v{}", group.level),
            (model, bits) => format!("{model}, x86-64-v{}, {bits} address bits", group.level),
        },
    );
    line("  plus", group.added.join(" "));
    line("  minus", group.removed.join(" "));
    line("VMs gain", group.gained.join(" "));
    line("VMs lose", group.lost.join(" "));
    if !(args.with.is_empty() && args.without.is_empty())
        && group.gained.is_empty()
        && group.lost.is_empty()
    {
        line("Preview", "no VM gains or loses a feature".to_owned());
    }
    if args.models && group.models.is_empty() {
        line(
            "Models",
            "none fits every host unless you remove features from it".to_owned(),
        );
    } else if args.models {
        line("Models", group.models.join(" "));
    }
    for host in group.hosts.iter().filter(|host| !host.lacks.is_empty()) {
        line(
            "Warning",
            format!(
                "{} is below the baseline: it lacks {}",
                host.name,
                host.lacks.join(" ")
            ),
        );
    }
    let header = [
        "HOST",
        "CLOSEST MODEL",
        "LEVEL",
        "NESTED",
        "VMS THAT CANNOT MIGRATE THERE",
    ];
    lines.push(format!(
        "\n{}",
        output::table_string(&header, group.hosts.iter().map(row).collect()).trim_end()
    ));
    if !group.pin.is_empty() && group.pin != group.baseline {
        lines.push(format!(
            "\nTo pin this CPU:\n  clusterctl cluster set cpu_baseline_{}={}",
            group.vendor, group.pin
        ));
    }
    lines.join("\n")
}

fn row(host: &CpuHostView) -> Vec<String> {
    let blocked = match host.blocked_vms.as_slice() {
        [] => "none".to_owned(),
        [first, second, _, _, ..] => format!(
            "{first}, {second} and {} more",
            host.blocked_vm_count.saturating_sub(2)
        ),
        all => all.join(", "),
    };
    let nested = if host.nested { "yes" } else { "no" };
    vec![
        host.name.clone(),
        host.model.clone(),
        format!("x86-64-v{}", host.level),
        nested.to_owned(),
        blocked,
    ]
}
