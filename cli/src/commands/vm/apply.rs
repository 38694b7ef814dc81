//! `clusterctl vm apply`: a machine is to be what a file says, whether it is there or not.

use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use proto::admin::{Bus, LeaseView, VmResizeRequest, VmSetRequest, VmSpec, VmView};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::changes::{self, Change};
use super::devices::random_mac;
use super::sizes::{parse_bytes, parse_mib};
use super::{clone, find, power};
use crate::Context;
use crate::client::{CliError, Connection};
use crate::output;

/// Many times the largest machine, with all that its cloud-init may be told.
const FILE_BYTES_MAX: u64 = 256 << 10;

/// `vm apply`.
#[derive(Debug, clap::Args)]
pub struct ApplyArgs {
    /// YAML or JSON, as `vm show NAME -o yaml` prints it; `-` is the standard input.
    #[arg(long, short = 'f')]
    file: PathBuf,
    /// Only say what would change, and when.
    #[arg(long, visible_alias = "dry-run")]
    diff: bool,
    /// Only record a machine that is new.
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
                "it has more than {}",
                output::bytes(FILE_BYTES_MAX)
            )),
        }
    }

    /// Sizes may be written as on the command line.
    fn parse(text: &str) -> Result<Document, String> {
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

/// Disks without a file and interfaces without an address are those that the machine `has`, in their order; beyond them they are new.
fn recognise(spec: &mut VmSpec, has: &VmSpec) -> Result<(), CliError> {
    let written = spec.clone();
    let mut nics = has
        .nics
        .iter()
        .filter(|nic| written.nics.iter().all(|it| it.mac != nic.mac));
    for nic in spec.nics.iter_mut().filter(|nic| nic.mac.is_empty()) {
        let known = nics.next();
        nic.mac_generated = known.is_none();
        nic.mac = known.map_or_else(random_mac, |known| known.mac.clone());
    }
    let mut free: Vec<_> = has
        .disks
        .iter()
        .filter(|disk| {
            written
                .disks
                .iter()
                .all(|it| (&it.volume, &it.path) != (&disk.volume, &disk.path))
        })
        .collect();
    for disk in spec.disks.iter_mut().filter(|disk| disk.path.is_empty()) {
        let alike = free
            .iter()
            .position(|known| (known.bus() == Bus::Nvram) == (disk.bus() == Bus::Nvram));
        let Some(known) = alike.map(|at| free.remove(at)) else {
            continue;
        };
        if known.volume != disk.volume {
            return Err(CliError::Local(format!(
                "its disk {} is on {}, and the file says {}; move it (clusterctl vm move-storage), or take it away first (vm set --remove-disk)",
                known.path, known.volume, disk.volume
            )));
        }
        disk.path.clone_from(&known.path);
    }
    Ok(())
}

/// The disks that are to be larger than they are.
fn growth<'v>(
    spec: &VmSpec,
    vm: &'v VmView,
) -> Result<Vec<(&'v LeaseView, u64, Change)>, CliError> {
    let mut grown = Vec::new();
    for has in &vm.disks {
        let written = spec
            .disks
            .iter()
            .find(|disk| (&disk.volume, &disk.path) == (&has.volume, &has.path));
        let Some(bytes) = written
            .map(|disk| disk.size_bytes)
            .filter(|bytes| ![0, has.size_bytes, has.grows_to].contains(bytes))
        else {
            continue;
        };
        let (from, to) = (output::bytes(has.size_bytes), output::bytes(bytes));
        if bytes < has.size_bytes {
            return Err(CliError::Local(format!(
                "its disk {} has {from}, and the file says {to}; disks only grow",
                has.path
            )));
        }
        let change = Change {
            what: format!("size of {}", has.path),
            from: Some(from),
            to: Some(to),
            at_next_start: vm.node.is_empty(),
        };
        grown.push((has, bytes, change));
    }
    Ok(grown)
}

/// Does it.
pub(super) async fn run(c: &Context, args: ApplyArgs) -> Result<ExitCode, CliError> {
    let Document { name, mut spec } = Document::read(&args.file).map_err(|why| {
        CliError::Local(format!(
            "{} describes no machine: {why}; see how one does: clusterctl vm show NAME -o yaml",
            args.file.display()
        ))
    })?;
    super::require_name(&name, "set `name` in the file")?;
    let mut connection = c.connect().await?;
    match find(&mut connection, &name).await {
        Ok(before) => change(c, &mut connection, &before, spec, args.diff).await,
        Err(CliError::Refused { code, .. }) if code == "E-NOTFOUND" => {
            recognise(&mut spec, &VmSpec::default())?;
            if args.diff {
                let new = Change {
                    what: "machine".into(),
                    from: None,
                    to: Some(name.clone()),
                    at_next_start: false,
                };
                return c.tell(
                    &[new],
                    format!("there is no machine {name}: it would be made"),
                );
            }
            clone::make(c, &mut connection, (&name, spec, !args.no_start), &[]).await
        }
        Err(error) => Err(error),
    }
}

async fn change(
    c: &Context,
    connection: &mut Connection,
    before: &VmView,
    mut spec: VmSpec,
    only_say: bool,
) -> Result<ExitCode, CliError> {
    super::is_understood(connection).await?;
    recognise(&mut spec, &changes::wanted(before))?;
    let (name, grown) = (&before.name, growth(&spec, before)?);
    let request = |dry_run| VmSetRequest {
        change: c.change_of(if dry_run { "diff" } else { "set" }),
        name: name.clone(),
        spec: Some(spec.clone()),
        defined: before.defined,
        dry_run,
        ..VmSetRequest::default()
    };
    let mut after = connection
        .api
        .vm_set(request(true))
        .await?
        .into_inner()
        .vm
        .unwrap_or_default();
    if !only_say && changes::wanted(&after) != changes::wanted(before) {
        for gone in changes::of(before, &after)
            .iter()
            .filter(|change| change.detaches())
        {
            if !output::confirm(
                c.yes,
                &format!("Take {} away from {name}? Its file is kept.", gone.what),
            )? {
                return Ok(ExitCode::FAILURE);
            }
        }
        after = connection
            .api
            .vm_set(request(false))
            .await?
            .into_inner()
            .vm
            .unwrap_or_default();
        if after.wish_waits {
            power::carried_out(c, connection, name).await?;
        }
    }
    let mut all = changes::of(before, &after);
    for (grows, size_bytes, change) in grown {
        if let Some(disk) = after
            .disks
            .iter()
            .position(|disk| (&disk.volume, &disk.path) == (&grows.volume, &grows.path))
            .filter(|_| !only_say)
        {
            let request = VmResizeRequest {
                change: c.change_of(&format!("grow-{disk}")),
                name: name.clone(),
                disk: disk as u32,
                size_bytes,
            };
            connection.api.vm_resize(request).await?;
        }
        all.push(change);
    }
    c.tell(&all, changes::in_words(&after, &all))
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

    #[test]
    fn a_file_that_names_no_files_and_addresses_means_those_that_the_machine_has() {
        let written = Document::parse(WEB).unwrap().spec;
        let mut has = written.clone();
        (has.disks[0].path, has.nics[0].mac) = ("web-7-0.raw".into(), "52:54:00:00:00:01".into());
        let mut again = written.clone();
        recognise(&mut again, &has).unwrap();
        assert_eq!(again, has);
        has.disks[0].volume = "b".into();
        assert!(
            recognise(&mut written.clone(), &has).is_err(),
            "a disk that has moved is not replaced by a blank one"
        );
    }
}
