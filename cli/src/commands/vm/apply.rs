//! `clusterctl vm apply`: creates or updates a VM from a YAML or JSON file.

use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use proto::admin::{VmApplyRequest, VmSpec, VmView};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::changes::{self, Change};
use super::sizes::{parse_bytes, parse_mib};
use super::{clone, power};
use crate::Context;
use crate::client::CliError;
use crate::{operations, output};

/// Many times the largest machine, with all that its cloud-init may be told.
const FILE_BYTES_MAX: u64 = 256 << 10;

/// `vm apply`.
#[derive(Debug, clap::Args)]
pub struct ApplyArgs {
    /// A YAML or JSON file in the format of `vm show NAME -o yaml`. Use `-` for standard input.
    #[arg(long, short = 'f')]
    file: PathBuf,
    /// Only show the changes and when each would apply.
    #[arg(long, visible_alias = "dry-run")]
    diff: bool,
    /// Do not start a newly created VM.
    #[arg(long)]
    no_start: bool,
}

/// A machine in a file.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Document {
    name: String,
    spec: VmSpec,
}

impl Document {
    /// What that machine is to be.
    pub fn of(vm: &VmView) -> Document {
        Document {
            name: vm.name.clone(),
            spec: changes::wanted(vm),
        }
    }

    fn read(path: &Path) -> Result<Document, String> {
        let mut text = String::new();
        let file = std::fs::File::open(if path == "-" {
            Path::new("/dev/stdin")
        } else {
            path
        });
        let read = file.and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_string(&mut text));
        match read.map_err(|error| error.to_string())? as u64 {
            ..=FILE_BYTES_MAX => Document::parse(&text),
            _ => Err(format!(
                "the file is larger than {}",
                output::bytes(FILE_BYTES_MAX)
            )),
        }
    }

    /// Sizes may be written as on the command line.
    pub(crate) fn parse(text: &str) -> Result<Document, String> {
        fn measure(
            value: Option<&mut Value>,
            parse: fn(&str) -> Result<u64, String>,
        ) -> Result<(), String> {
            if let Some(value) = value
                && let Some(text) = value.as_str()
            {
                *value = parse(text)?.into();
            }
            Ok(())
        }
        let mut all: Value = serde_norway::from_str(text).map_err(|error| error.to_string())?;
        measure(all.pointer_mut("/spec/memory_mib"), parse_mib)?;
        for disk in all
            .pointer_mut("/spec/disks")
            .and_then(Value::as_array_mut)
            .into_iter()
            .flatten()
        {
            measure(disk.get_mut("size_bytes"), parse_bytes)?;
        }
        serde_json::from_value(all).map_err(|error| error.to_string())
    }
}

/// Creates or updates the VM, and prints what changed.
pub(super) async fn run(c: &Context, args: ApplyArgs) -> Result<ExitCode, CliError> {
    let Document { name, mut spec } = Document::read(&args.file).map_err(|why| {
        CliError::Local(format!(
            "cannot read a VM definition from {}: {why}; for an example, run: clusterctl vm show NAME -o yaml",
            args.file.display()
        ))
    })?;
    super::require_name(&name, "set `name` in the file")?;
    let mut connection = c.connect().await?;
    // The output of `vm show` serves as a template for other VMs, which must not inherit the UUID.
    if spec.uuid.is_some() {
        let has_uuid = |vm: &VmView| vm.spec.as_ref().is_some_and(|it| it.uuid == spec.uuid);
        let vms = super::list(&mut connection, "").await?;
        if vms.iter().any(|vm| vm.name != name && has_uuid(vm)) {
            spec.uuid = None;
        }
    }
    let mut request = VmApplyRequest {
        change: c.change_of("diff"),
        name: name.clone(),
        spec: Some(spec),
        start: !args.no_start && !args.diff,
        dry_run: true,
        defined: None,
    };
    let mut reply = connection
        .operations
        .vm_apply(request.clone())
        .await?
        .into_inner();
    (request.change, request.dry_run) = (c.change(), false);
    let Some(before) = reply.before.clone() else {
        if args.diff {
            let new = Change {
                what: "machine".into(),
                from: None,
                to: Some(name.clone()),
                at_next_start: false,
            };
            return c.tell(
                &[new],
                format!("{name} does not exist, and would be created"),
            );
        }
        connection.operations.vm_apply(request).await?;
        return clone::show_created(c, &mut connection, &name, !args.no_start).await;
    };
    if !args.diff {
        let planned = changes::of(&before, reply.after.as_ref().unwrap_or(&before));
        for removed in planned.iter().filter(|change| change.detaches()) {
            let question = format!("Remove {} from {name}? Its file is kept.", removed.what);
            if !output::confirm(c.yes, &question)? {
                return Ok(ExitCode::FAILURE);
            }
        }
        request.defined = Some(before.defined);
        let applied = connection.operations.vm_apply(request).await?.into_inner();
        if applied.after.as_ref().is_some_and(|after| after.wish_waits) {
            power::carried_out(c, &mut connection, &name).await?;
        }
        if let Some(operation) = applied.operation.clone().filter(|_| !c.no_wait) {
            operations::wait(&mut connection, operation, Some(c.timeout)).await?;
        }
        reply = applied;
    }
    let after = reply.after.unwrap_or_else(|| before.clone());
    let latest = match args.diff {
        true => after.clone(),
        false => super::hotplug::wait(c, &mut connection, &before, &after).await?,
    };
    let mut all = changes::as_of(&before, &after, &latest);
    all.extend(reply.growth.into_iter().map(|growth| Change {
        what: format!("size of {}", growth.path),
        from: Some(output::bytes(growth.from_bytes)),
        to: Some(output::bytes(growth.to_bytes)),
        at_next_start: before.node.is_empty(),
    }));
    c.tell(&all, changes::in_words(&latest, &all, args.diff))
}

#[cfg(test)]
mod tests {
    use super::*;

    const WEB: &str = "
name: web
spec:
  vcpus: 2
  memory_mib: 2GiB
  boot: {disk: {firmware: uefi, cloud_init: {user_data: \"#cloud-config\\nx: 'no'\\n\"}}}
  disks: [{volume: a, size_bytes: 20GiB}, {volume: a, path: kept.raw}]
  nics: [{bridge: lan}]
";

    #[test]
    fn what_is_printed_is_read_as_the_same_machine_and_a_slip_of_the_pen_is_named() {
        let read = Document::parse(WEB).unwrap();
        assert_eq!(
            (read.spec.memory_mib, read.spec.disks[0].size_bytes),
            (2_048, 20 << 30)
        );
        assert_eq!(
            Document::parse(&output::yaml(&read).unwrap()).unwrap(),
            read
        );
        let slip = Document::parse(&WEB.replace("vcpus", "cpus")).unwrap_err();
        assert!(slip.contains("unknown field `cpus`"), "{slip}");
    }
}
