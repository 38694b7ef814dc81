//! `clusterctl vm apply`: creates or updates VMs from a YAML or JSON file.
//!
//! The server validates every VM in a dry run before the first VM changes.

mod document;

use std::path::PathBuf;
use std::process::ExitCode;

use proto::admin::{VmApplyReply, VmApplyRequest, VmSpec, VmState, VmView};
use proto::cloud_init::user_data;
use serde::Serialize;

pub use self::document::Document;
use super::changes::{self, Change};
use super::{clone, cloud_init, power};
use crate::Context;
use crate::client::{CliError, Connection};
use crate::output::Format;
use crate::{operations, output, text_file};

/// Enough for several hundred ordinary VMs, or seven with the largest user data.
const FILE_BYTES_MAX: u64 = 256 << 10;

/// `vm apply`.
#[derive(Debug, clap::Args)]
pub struct ApplyArgs {
    /// A YAML or JSON file in the format of `vm show NAME -o yaml`. Separate several VMs with `---`.
    /// Use `-` for standard input.
    #[arg(long, short = 'f')]
    file: PathBuf,
    /// Only validate the file, and show the changes and when each would apply.
    #[arg(long = "dry-run")]
    diff: bool,
    /// Do not start a newly created VM.
    #[arg(long)]
    no_start: bool,
    /// Detach the disks that a list of disks omits. Their files are kept.
    #[arg(long)]
    detach_disks: bool,
}

/// A request that has passed its dry run.
struct Plan {
    request: VmApplyRequest,
    dry_run: VmApplyReply,
}

/// The result for one VM, or its preview with `--dry-run`.
#[derive(Serialize)]
struct Outcome {
    name: String,
    created: bool,
    changes: Vec<Change>,
    #[serde(skip)]
    text: String,
}

/// Creates or updates the VMs, and prints what changed.
pub(super) async fn run(c: &Context, args: ApplyArgs) -> Result<ExitCode, CliError> {
    let mut documents = read(&args)?;
    let mut connection = c.connect().await?;
    drop_copied_uuids(&mut connection, &mut documents).await?;
    let is_single = documents.len() == 1;
    let mut plans = Vec::new();
    for document in documents {
        let name = document.name.clone();
        let planned = plan(c, &mut connection, &args, document, is_single).await;
        plans.push(planned.map_err(|error| {
            if is_single {
                error
            } else {
                error.about(&format!("nothing was changed, because {name} was refused"))
            }
        })?);
    }
    if !is_single {
        return apply_all(c, &mut connection, &args, plans).await;
    }
    let outcome = apply(c, &mut connection, &args, plans.remove(0)).await?;
    if outcome.created && !args.diff {
        return clone::show_created(c, &mut connection, &outcome.name, !args.no_start).await;
    }
    c.print(&outcome.changes, outcome.text)
}

fn read(args: &ApplyArgs) -> Result<Vec<Document>, CliError> {
    let text = text_file::read(&args.file, FILE_BYTES_MAX)?;
    let documents = Document::parse_all(&text).map_err(|error| {
        CliError::Local(format!(
            "cannot read a VM definition from {}: {error}; for an example, run: clusterctl vm show NAME -o yaml",
            args.file.display()
        ))
    })?;
    for document in &documents {
        super::checks::require_name(&document.name, "set `name` in the file")?;
    }
    Ok(documents)
}

/// The output of `vm show` serves as a template for other VMs, which must not inherit the UUID.
async fn drop_copied_uuids(
    connection: &mut Connection,
    documents: &mut [Document],
) -> Result<(), CliError> {
    if documents.iter().all(|it| it.spec.uuid.is_none()) {
        return Ok(());
    }
    let vms = super::list(connection, "").await?.into_iter();
    let mut owners: Vec<_> = vms
        .filter_map(|vm| Some((vm.spec?.uuid?, vm.name)))
        .collect();
    for Document { name, spec, .. } in documents {
        spec.uuid
            .take_if(|uuid| owners.iter().any(|it| it.0 == *uuid && it.1 != *name));
        owners.extend(spec.uuid.clone().map(|uuid| (uuid, name.clone())));
    }
    Ok(())
}

async fn plan(
    c: &Context,
    connection: &mut Connection,
    args: &ApplyArgs,
    Document {
        name,
        spec,
        mentioned,
    }: Document,
    is_single: bool,
) -> Result<Plan, CliError> {
    let clearing = |mut change: Option<proto::admin::Change>| {
        change.as_mut()?.clear.clone_from(&mentioned);
        change
    };
    let mut request = VmApplyRequest {
        change: clearing(c.change_of("diff")),
        name,
        spec: Some(spec),
        start: !args.no_start && !args.diff,
        dry_run: true,
        defined: None,
        create_only: false,
        detach_disks: args.detach_disks,
    };
    let dry_run = connection.operations.vm_apply(request.clone()).await?;
    let dry_run = dry_run.into_inner();
    check_user_data(&request, dry_run.before.as_ref())?;
    if let Some(warning) = cloud_init_warning(&dry_run) {
        eprintln!("warning: {warning}");
    }
    request.dry_run = false;
    request.defined = dry_run.before.as_ref().map(|before| before.defined);
    // The server takes a repeated request ID for a retry.
    request.change = if is_single {
        clearing(c.change())
    } else {
        clearing(c.change_of(&request.name))
    };
    Ok(Plan { request, dry_run })
}

/// Warns of changed data that cloud-init will ignore. Running it again unasked would replace the SSH host keys.
fn cloud_init_warning(reply: &VmApplyReply) -> Option<String> {
    let vm = reply.after.as_ref()?;
    let [before, after] = [reply.before.as_ref()?, vm].map(changes::desired_spec);
    let (before, after) = (cloud_init::of(&before)?, cloud_init::of(&after)?);
    (before != after && before.generation() == after.generation()).then(|| {
        format!(
            "a guest that has booted ignores changed cloud-init data; to apply it at the next start, \
             which repeats the first-boot scripts and replaces the SSH host keys: clusterctl vm set {} --rerun-cloud-init",
            vm.name
        )
    })
}

/// Checks new user data, which an older server does not. Data that the VM already has must not block other changes.
fn check_user_data(request: &VmApplyRequest, before: Option<&VmView>) -> Result<(), CliError> {
    fn of(spec: &VmSpec) -> Option<&str> {
        Some(&cloud_init::of(spec)?.user_data)
    }
    let before = before.map(changes::desired_spec);
    match request.spec.as_ref().and_then(of) {
        Some(text) if !text.is_empty() && Some(text) != before.as_ref().and_then(of) => {
            user_data::check(text).map(drop).map_err(|error| {
                CliError::Local(format!("spec.boot.disk.cloud_init.user_data: {error}"))
            })
        }
        _ => Ok(()),
    }
}

/// Applies the plans in the file's order, and stops at the first failure.
async fn apply_all(
    c: &Context,
    connection: &mut Connection,
    args: &ApplyArgs,
    plans: Vec<Plan>,
) -> Result<ExitCode, CliError> {
    let (count, mut outcomes) = (plans.len(), Vec::new());
    let mut result = Ok(ExitCode::SUCCESS);
    for plan in plans {
        let (name, starts) = (plan.request.name.clone(), plan.request.start);
        let applied = async {
            let outcome = apply(c, connection, args, plan).await?;
            if outcome.created && starts && !c.no_wait {
                super::wait_for(connection, &name, VmState::Running, c.timeout).await?;
            }
            Ok::<_, CliError>(outcome)
        };
        match applied.await {
            Ok(outcome) => outcomes.push(outcome),
            Err(error) => {
                let done = outcomes.len();
                result = Err(error.about(&format!(
                    "applied {done} of {count} VMs, then {name} failed"
                )));
                break;
            }
        }
    }
    if c.output == Format::Json {
        output::json(&outcomes)?;
        return result;
    }
    for outcome in outcomes {
        if outcome.created || outcome.changes.is_empty() {
            output::text(outcome.text)?
        } else {
            output::text(format!("{}:\n{}", outcome.name, outcome.text))?
        }
    }
    result
}

/// Carries out a plan, or with `--dry-run` only describes it.
async fn apply(
    c: &Context,
    connection: &mut Connection,
    args: &ApplyArgs,
    Plan { request, dry_run }: Plan,
) -> Result<Outcome, CliError> {
    let (name, before) = (request.name.clone(), dry_run.before.clone());
    let reply = if args.diff {
        dry_run
    } else {
        connection.operations.vm_apply(request).await?.into_inner()
    };
    let Some(before) = before else {
        if let Some(vm) = reply.after.filter(|_| !args.diff) {
            super::disks::await_files(c, connection, vm).await?;
        }
        return Ok(creation(name, args.diff));
    };
    let after = reply.after.unwrap_or_else(|| before.clone());
    let mut latest = after.clone();
    if !args.diff {
        power::await_live_changes(c, connection, &before, &after).await?;
        if let Some(operation) = reply.operation.filter(|_| !c.no_wait) {
            operations::wait(connection, operation, Some(c.timeout)).await?;
        }
        latest = super::hotplug::wait(c, connection, &before, &after).await?;
        if super::disks::are_extended(&before, &after) {
            latest = super::disks::await_files(c, connection, latest).await?;
        }
        if !reply.growth.is_empty() {
            latest = super::disks::await_growth(c, connection, latest, |vm| {
                vm.disks.iter().all(|disk| disk.grows_to == 0)
            })
            .await?;
        }
    }
    let is_growing = latest.disks.iter().any(|disk| disk.grows_to != 0);
    let mut changes = changes::as_of(&before, &after, &latest);
    changes.extend(reply.growth.into_iter().map(|growth| Change {
        what: format!("size of {}", growth.path),
        from: Some(output::bytes(growth.from_bytes)),
        to: Some(output::bytes(growth.to_bytes)),
        at_next_start: before.node.is_empty() && is_growing && latest.preparing.is_empty(),
    }));
    Ok(Outcome {
        name,
        created: false,
        text: changes::describe(&latest, &changes, args.diff),
        changes,
    })
}

fn creation(name: String, is_plan: bool) -> Outcome {
    Outcome {
        text: if is_plan {
            format!("{name} does not exist, and would be created")
        } else {
            format!("✔ created {name}")
        },
        created: true,
        changes: vec![Change {
            what: "machine".into(),
            from: None,
            to: Some(name.clone()),
            at_next_start: false,
        }],
        name,
    }
}

#[cfg(test)]
mod tests {
    use proto::admin::vm_spec::Boot;
    use proto::admin::{CloudInit, DiskBoot};

    use super::*;

    fn vm(user_data: &str, generation: Option<u32>) -> VmView {
        let boot = DiskBoot {
            cloud_init: Some(CloudInit {
                user_data: user_data.into(),
                generation,
                ..CloudInit::default()
            }),
            ..DiskBoot::default()
        };
        VmView {
            spec: Some(VmSpec {
                boot: Some(Boot::Disk(boot)),
                ..VmSpec::default()
            }),
            ..VmView::default()
        }
    }

    #[test]
    fn only_ignored_cloud_init_changes_get_a_warning() {
        for (before, after, warns) in [
            (Some(vm("a", None)), vm("b", None), true),
            (Some(vm("a", None)), vm("b", Some(1)), false),
            (Some(vm("a", None)), vm("a", None), false),
            (None, vm("a", None), false),
        ] {
            let reply = VmApplyReply {
                before,
                after: Some(after),
                ..VmApplyReply::default()
            };
            assert_eq!(cloud_init_warning(&reply).is_some(), warns);
        }
    }
}
