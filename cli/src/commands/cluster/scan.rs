//! `clusterctl cluster recover`: machines made again for the disks that lie on a volume and belong to nobody.

use std::collections::BTreeMap;
use std::process::ExitCode;

use proto::admin::vm_spec::Boot;
use proto::admin::{
    DiskSpec, FileState, LinuxBoot, SelfCheckBoot, VmCreateRequest, VmSpec, VolumeFile,
    VolumeFileLeaveRequest,
};
use serde_json::json;

use crate::Context;
use crate::client::{CliError, exit};
use crate::commands::vm::parse_mib;
use crate::commands::volume;
use crate::output::{self, Format};

/// `cluster recover`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The volume to look at.
    #[arg(long, value_name = "VOLUME")]
    scan: String,
    /// Virtual processors of each machine: the disks do not say.
    #[arg(long, default_value_t = 1)]
    cpu: u32,
    /// Memory of each machine.
    #[arg(long, default_value = "256MiB", value_parser = parse_mib)]
    memory: u64,
    /// The Linux kernel that they boot, at this path on every node.
    #[arg(long, required_unless_present = "self_check")]
    kernel: Option<String>,
    /// Its initramfs.
    #[arg(long, requires = "kernel")]
    initrd: Option<String>,
    /// Its command line.
    #[arg(long, requires = "kernel", default_value = "console=ttyS0")]
    cmdline: String,
    /// They are disks of Baton's self-checking guest, which writes over whatever else it finds.
    #[arg(long, conflicts_with = "kernel")]
    self_check: bool,
}

impl Args {
    fn boot(&self) -> Boot {
        match &self.kernel {
            Some(kernel) => Boot::Linux(LinuxBoot {
                kernel: kernel.clone(),
                initrd: self.initrd.clone(),
                cmdline: self.cmdline.clone(),
            }),
            None => Boot::SelfCheck(SelfCheckBoot {
                working_set_mib: 64,
                dirty_mib_s: 20,
            }),
        }
    }
}

/// Whose disk a file is by its name, and which one: the cluster calls them `NAME-NUMBER-DISK.raw`.
fn owner(path: &str) -> (String, u32) {
    let whole = path.strip_suffix(".raw").unwrap_or(path);
    let mut parts = whole.rsplitn(3, '-');
    let (disk, number, name) = (parts.next(), parts.next(), parts.next());
    let disk = disk.and_then(|disk| disk.parse().ok());
    let numbered = number.is_some_and(|number| number.parse::<u64>().is_ok());
    match (name, disk) {
        (Some(name), Some(disk)) if numbered => (name.to_owned(), disk),
        _ => (whole.to_owned(), 0),
    }
}

/// The machines that files make, each with its disks in order.
fn machines(files: Vec<VolumeFile>) -> BTreeMap<String, Vec<VolumeFile>> {
    let mut machines: BTreeMap<String, BTreeMap<u32, VolumeFile>> = BTreeMap::new();
    for file in files {
        if matches!(file.state(), FileState::Disk | FileState::Deleting) {
            continue;
        }
        let (name, disk) = owner(&file.path);
        machines.entry(name).or_default().insert(disk, file);
    }
    let sorted = machines.into_iter();
    sorted
        .map(|(name, disks)| (name, disks.into_values().collect()))
        .collect()
}

/// Does it.
///
/// # Errors
/// What the node refused.
pub async fn run(c: &Context, args: Args) -> Result<ExitCode, CliError> {
    let mut connection = c.connect().await?;
    let found = machines(volume::files(&mut connection, &args.scan).await?);
    let row = |(name, disks): (&String, &Vec<VolumeFile>)| {
        let paths: Vec<&str> = disks.iter().map(|disk| disk.path.as_str()).collect();
        let bytes = disks.iter().map(|disk| disk.size_bytes).sum();
        vec![name.clone(), paths.join(", "), output::bytes(bytes)]
    };
    if c.output == Format::Table {
        if found.is_empty() {
            output::text(format!("every file on {} belongs to a machine", args.scan))?;
            return Ok(ExitCode::SUCCESS);
        }
        output::table(
            &["MACHINE", "DISKS", "SIZE"],
            found.iter().map(row).collect(),
        )?;
    }
    if !output::confirm(c.yes, "Make these machines again? They are not started.")? {
        return Ok(ExitCode::FAILURE);
    }
    let (mut made, mut refused) = (Vec::new(), Vec::new());
    for (name, disks) in found {
        let adopted = async {
            for disk in &disks {
                let request = VolumeFileLeaveRequest {
                    change: c.change(),
                    volume: args.scan.clone(),
                    path: disk.path.clone(),
                    keep: true,
                };
                connection.api.volume_file_leave(request).await?;
            }
            let specs = disks.iter().map(|disk| DiskSpec {
                volume: args.scan.clone(),
                path: disk.path.clone(),
                size_bytes: disk.size_bytes,
                existing: true,
                ..DiskSpec::default()
            });
            let request = VmCreateRequest {
                change: c.change(),
                name: name.clone(),
                spec: Some(VmSpec {
                    vcpus: args.cpu,
                    memory_mib: args.memory,
                    boot: Some(args.boot()),
                    disks: specs.collect(),
                    ..VmSpec::default()
                }),
                start: false,
            };
            connection.api.vm_create(request).await
        };
        match adopted.await {
            Ok(_) => made.push(name),
            Err(status) => refused.push((name, CliError::from(status).to_string())),
        }
    }
    match c.output {
        Format::Json => output::json(&json!({ "made": made, "refused": refused }))?,
        Format::Table => {
            for name in &made {
                output::text(format!("✔ {name}; start it: clusterctl vm start {name}"))?;
            }
            for (name, why) in &refused {
                output::text(format!("✘ {name}: {why}"))?;
            }
        }
    }
    Ok(match refused.is_empty() {
        true => ExitCode::SUCCESS,
        false => ExitCode::from(exit::IN_PART),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_put_together_by_the_machine_that_they_are_called_after() {
        let file = |path: &str, state: FileState| VolumeFile {
            path: path.into(),
            state: state.into(),
            ..VolumeFile::default()
        };
        let found = machines(vec![
            file("db-1-17-1.raw", FileState::Unknown),
            file("db-1-17-0.raw", FileState::Unknown),
            file("web-9-0.raw", FileState::Kept),
            file("old.raw", FileState::Unknown),
            file("live-3-0.raw", FileState::Disk),
        ]);
        let names: Vec<&str> = found.keys().map(String::as_str).collect();
        assert_eq!(names, ["db-1", "old", "web"]);
        assert_eq!(found["db-1"][0].path, "db-1-17-0.raw");
    }
}
