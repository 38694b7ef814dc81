//! `clusterctl cluster recover`: recreates the VMs whose disks are on a volume. It uses the definitions that are stored beside
//! the disks, and for other files it goes by their names.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;

use proto::admin::vm_spec::Boot;
use proto::admin::{
    Bus, DiskBoot, DiskSpec, FileState, Firmware, LinuxBoot, RemoteTakeOverRequest, SelfCheckBoot,
    VmCreateRequest, VmDefinition, VmSpec, VmView, VolumeFile, VolumeFileLeaveRequest,
    VolumeFilesRequest,
};
use serde_json::json;

use crate::Context;
use crate::client::{CliError, Connection, exit};
use crate::commands::vm::disk_files::{self, FormerVm};
use crate::commands::vm::{self, parse_mib};
use crate::commands::volume;
use crate::output::{self, Format};

/// `cluster recover`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The volume to scan.
    #[arg(long, value_name = "VOLUME")]
    scan: String,
    /// First take over the VMs that this permanently lost cluster has on the volume: all, or those in
    /// --only. Give its name as a remote, or its ID.
    #[arg(long, value_name = "REMOTE")]
    from: Option<String>,
    /// Number of vCPUs of each VM. This and the other hardware options apply only to VMs without a
    /// stored definition.
    #[arg(long, default_value_t = 1)]
    cpu: u32,
    /// Memory of each VM. Default: 1GiB, or 256MiB with --kernel or --self-check.
    #[arg(long, value_parser = parse_mib)]
    memory: Option<u64>,
    /// Recover only this VM, by the name that the scan shows. Can be repeated.
    #[arg(long, value_name = "NAME")]
    only: Vec<String>,
    /// Boot from disk with this firmware: bios, uefi or uefi-secure. Default: uefi for a VM with an
    /// NVRAM file, otherwise bios.
    #[arg(long, conflicts_with_all = ["kernel", "self_check"], value_parser = |word: &str| Firmware::of_word(word).ok_or("expected bios, uefi or uefi-secure"))]
    firmware: Option<Firmware>,
    /// Give each VM a TPM, with the state from its NVRAM file.
    #[arg(long, conflicts_with_all = ["kernel", "self_check"], value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    tpm: Option<bool>,
    /// Boot this Linux kernel (ELF vmlinux or bzImage) directly. The path must exist on every node.
    #[arg(long)]
    kernel: Option<String>,
    /// The initramfs for --kernel.
    #[arg(long, requires = "kernel")]
    initrd: Option<String>,
    /// The kernel command line.
    #[arg(long, requires = "kernel", default_value = "console=ttyS0")]
    cmdline: String,
    /// Run Baton's self-checking test guest on the disks. This OVERWRITES any other data on them.
    #[arg(long, conflicts_with = "kernel")]
    self_check: bool,
}

impl Args {
    fn boot(&self, vm: &FormerVm) -> Boot {
        match &self.kernel {
            Some(kernel) => Boot::Linux(LinuxBoot {
                kernel: kernel.clone(),
                initrd: self.initrd.clone(),
                cmdline: self.cmdline.clone(),
            }),
            None if self.self_check => Boot::SelfCheck(SelfCheckBoot {
                working_set_mib: 64,
                dirty_mib_s: 20,
                overwrite_disks: true,
            }),
            None => {
                let likely = if vm.nvram.is_some() {
                    Firmware::Uefi
                } else {
                    Firmware::Bios
                };
                Boot::Disk(DiskBoot {
                    firmware: self.firmware.unwrap_or(likely).into(),
                    tpm: self.tpm.unwrap_or(false),
                    ..DiskBoot::default()
                })
            }
        }
    }

    fn spec(&self, vm: &FormerVm) -> VmSpec {
        let boot = self.boot(vm);
        let (memory_mib, has_nvram) = match &boot {
            Boot::Disk(pc) => (1_024, pc.tpm || pc.firmware() != Firmware::Bios),
            Boot::Linux(_) | Boot::SelfCheck(_) => (256, false),
        };
        let disk = |file: &VolumeFile, is_nvram: bool| DiskSpec {
            volume: self.scan.clone(),
            path: file.path.clone(),
            size_bytes: file.size_bytes,
            existing: true,
            bus: if is_nvram { Bus::Nvram } else { Bus::Virtio }.into(),
            ..DiskSpec::default()
        };
        let disks = vm.disks.iter().map(|file| disk(file, false));
        VmSpec {
            vcpus: self.cpu,
            memory_mib: self.memory.unwrap_or(memory_mib),
            boot: Some(boot),
            disks: disks
                .chain(vm.nvram.iter().map(|file| disk(file, has_nvram)))
                .collect(),
            ..VmSpec::default()
        }
    }
}

/// The result of a scan.
struct Scan {
    /// The files and names of the images to register. Of those that had the same name, the newest comes first and gets it.
    images: BTreeSet<(Reverse<u32>, String, String)>,
    /// The VMs to recreate, by name.
    found: BTreeMap<String, VmDefinition>,
    /// The names of those that have no stored definition.
    guessed: BTreeSet<String>,
    /// The files of the images that had been deleted.
    trashed: BTreeSet<String>,
    /// The files that belong to existing VMs, each with the reason.
    skipped: Vec<(String, String)>,
}

async fn scan(connection: &mut Connection, args: &Args) -> Result<Scan, CliError> {
    let vms = vm::list(connection, "").await?;
    let existing: BTreeSet<String> = vms.into_iter().map(|vm| vm.name).collect();
    let mut unattached = BTreeMap::new();
    let mut files = volume::files(connection, &args.scan).await?;
    let mut other_owners = BTreeSet::new();
    let (mut images, mut incomplete) = (BTreeSet::new(), BTreeSet::new());
    let mut trashed = BTreeSet::new();
    let stored = proto::pages::all(async |page| {
        let name = args.scan.clone();
        let request = VolumeFilesRequest {
            name,
            page,
            definitions: true,
            ..Default::default()
        };
        let reply = connection.api.volume_files(request).await?.into_inner();
        other_owners.extend(reply.other_owners);
        for image in reply.images {
            if image.state() == FileState::Trashed {
                trashed.insert(image.path.clone());
            }
            images.insert((Reverse(image.token), image.path, image.vm));
        }
        incomplete.extend(reply.incomplete);
        unattached.extend(reply.unattached.into_iter().map(|it| (it.path, it.vm)));
        Ok::<_, CliError>((reply.definitions, reply.next_page))
    })
    .await?;
    for cluster in other_owners {
        eprintln!(
            "cluster {cluster} owns other VMs on {}; if it is permanently gone, add --from {cluster}",
            args.scan
        );
    }
    let defined = stored
        .iter()
        .flat_map(|vm| &vm.spec)
        .flat_map(|spec| &spec.disks);
    files.retain(|file| {
        !defined
            .clone()
            .any(|disk| disk.volume == args.scan && disk.path == file.path)
    });
    files.retain(|file| {
        !stored
            .iter()
            .any(|vm| vm.detached_files.contains(&file.path))
    });
    let mut skipped = Vec::new();
    for file in files.extract_if(.., |file| unattached.contains_key(&file.path)) {
        let vm = &unattached[&file.path];
        let why = format!(
            "it is a disk of the existing VM {vm}, whose record lacks it; see: clusterctl vm show {vm}"
        );
        skipped.push((file.path, why));
    }
    let is_detached =
        |file: &mut VolumeFile| file.state() == FileState::Kept && existing.contains(&file.vm);
    for VolumeFile { path, vm, .. } in files.extract_if(.., is_detached) {
        let why = format!(
            "it is a former file of the existing VM {vm}, and may be outdated; to use it, attach it as {}:existing:{path}",
            args.scan
        );
        skipped.push((path, why));
    }
    files.retain(|file| images.iter().all(|(_, path, _)| *path != file.path));
    for VolumeFile { path, .. } in files.extract_if(.., |it| incomplete.contains(&it.path)) {
        let why = format!(
            "an unfinished copy was writing it; to use it anyway: clusterctl volume retain {} {path}",
            args.scan
        );
        skipped.push((path, why));
    }
    let is_image = |it: &mut VolumeFile| {
        matches!(it.state(), FileState::Unknown | FileState::Kept) && disk_files::is_image(&it.path)
    };
    for file in files.extract_if(.., is_image) {
        let why = "it is named like an image, but has no record; import its source, or a copy of it: clusterctl image import FILE";
        skipped.push((file.path, why.to_owned()));
    }
    let mut groups = disk_files::group(files);
    for (vm, former) in existing.iter().filter_map(|vm| groups.remove_entry(vm)) {
        for file in former.disks.into_iter().chain(former.nvram) {
            let why = format!(
                "it is named after the existing VM {vm}; to use it, run `clusterctl volume retain {0} {1}`, and attach it as {0}:existing:{1}",
                args.scan, file.path
            );
            skipped.push((file.path, why));
        }
    }
    let guesses = groups.into_iter().map(|(name, vm)| VmDefinition {
        name,
        spec: Some(args.spec(&vm)),
        ..VmDefinition::default()
    });
    let (mut found, mut guessed) = (BTreeMap::new(), BTreeSet::new());
    let stored_count = stored.len();
    for mut vm in stored.into_iter().chain(guesses) {
        let mut name = vm.name.clone();
        for suffix in 2.. {
            if !found.contains_key(&name) {
                break;
            }
            name = format!("{}-{suffix}", vm.name);
        }
        if existing.contains(&name) && vm.problem.is_empty() {
            vm.problem = format!(
                "another VM has this name; rename it with `clusterctl vm rename {name} NAME`, and scan again"
            );
        }
        if found.len() >= stored_count {
            guessed.insert(name.clone());
        }
        found.insert(name, vm);
    }
    Ok(Scan {
        images,
        found,
        guessed,
        trashed,
        skipped,
    })
}

/// Explains how to insert the CDs that a VM is recreated without, if there are any.
fn cd_advice(name: &str, vm: &VmDefinition) -> Option<String> {
    let Some(Boot::Disk(pc)) = &vm.spec.as_ref()?.boot else {
        return None;
    };
    let mut missing = vm.cdroms.clone();
    missing.retain(|image| !pc.cdroms.contains(image));
    let (missing, all) = (missing.join(" and "), vm.cdroms.join(" --cdrom "));
    (!missing.is_empty()).then(|| format!(
        "{name} lacks the CD {missing}; scan the image's volume or import the image, then run: clusterctl vm set {name} --cdrom {all}"
    ))
}

/// Says what a recreated VM is, and how to run it.
fn next_step(name: &str, vm: &VmView) -> String {
    match &vm.replica_of {
        Some(cluster) => format!(
            "{name}, the replica of a VM in {cluster}; if that cluster is gone: clusterctl replica failover {name}"
        ),
        None if !vm.held.is_empty() => format!("{name}, which is held: {}", vm.held),
        None => format!("{name}; start it: clusterctl vm start {name}"),
    }
}

/// Creates stopped VMs for the volume's unowned files.
pub async fn run(c: &Context, args: Args) -> Result<ExitCode, CliError> {
    let mut connection = c.connect().await?;
    if let Some(remote) = &args.from {
        let vms = match args.only.as_slice() {
            [] => "all VMs".to_owned(),
            names => names.join(", "),
        };
        let question = format!(
            "Take over {vms} of {remote} on {}? Make sure that its hosts are off.",
            args.scan
        );
        if !output::confirm(c.yes, &question)? {
            return Ok(ExitCode::FAILURE);
        }
        let request = RemoteTakeOverRequest {
            change: c.change_of("take-over"),
            volume: args.scan.clone(),
            remote: remote.clone(),
            only: args.only.clone(),
        };
        connection.remotes.remote_take_over(request).await?;
    }
    let Scan {
        images,
        mut found,
        guessed,
        trashed,
        skipped,
    } = scan(&mut connection, &args).await?;
    for (path, why) in &skipped {
        eprintln!("skipped {path}: {why}");
    }
    if let Some(name) = args.only.iter().find(|name| !found.contains_key(*name)) {
        return Err(CliError::Refused {
            code: "E-NOTFOUND".into(),
            message: format!("the scan found no VM {name}; run it without --only to see the names"),
        });
    }
    found.retain(|name, _| args.only.is_empty() || args.only.contains(name));
    let row = |(name, vm): (&String, &VmDefinition)| {
        let VmSpec { disks, boot, .. } = vm.spec.clone().unwrap_or_default();
        let boot = match boot {
            Some(Boot::Disk(pc)) => pc.firmware().to_string(),
            Some(Boot::Linux(_)) => "kernel".into(),
            Some(Boot::SelfCheck(_)) => "test guest".into(),
            None => String::new(),
        };
        let label = |disk: &DiskSpec| match disk.bus() {
            Bus::Nvram => format!("{} (as NVRAM)", disk.path),
            _ if disk.volume != args.scan => format!("{}:{}", disk.volume, disk.path),
            _ => disk.path.clone(),
        };
        let paths: Vec<String> = disks.iter().map(label).collect();
        let bytes = disks.iter().map(|disk| disk.size_bytes).sum();
        vec![name.clone(), paths.join(", "), output::bytes(bytes), boot]
    };
    if c.output == Format::Table {
        for (_, path, name) in &images {
            output::text(format!("found the image {name} in {path}"))?;
        }
        if found.is_empty() && images.is_empty() {
            output::text(format!("found no VM to recreate on {}", args.scan))?;
            return Ok(ExitCode::SUCCESS);
        }
        if !found.is_empty() {
            output::table(
                &["VM", "DISKS", "SIZE", "BOOT"],
                found.iter().map(row).collect(),
            )?;
        }
    }
    for path in trashed {
        eprintln!(
            "note: the image in {path} had been deleted, moved or replaced; if you do not need it, delete it afterwards: clusterctl image delete"
        );
    }
    for (name, vm) in &found {
        if vm.deleted {
            eprintln!(
                "note: {name} was in the trash; to omit it, select the other VMs with --only"
            );
        } else if guessed.contains(name) {
            eprintln!(
                "note: {name} has no stored definition, so its hardware is a guess and it has no NIC; use --cpu, --memory and --firmware, or correct it afterwards: clusterctl vm set {name}"
            );
        }
    }
    let question = match (images.is_empty(), found.is_empty()) {
        (true, _) => "Recreate these VMs? They will not be started.",
        (false, true) => "Register these images?",
        (false, false) => "Register these images and recreate these VMs? No VM will be started.",
    };
    if !output::confirm(c.yes, question)? {
        return Ok(ExitCode::FAILURE);
    }
    let (mut made, mut refused) = (Vec::new(), Vec::new());
    let (mut registered, mut next_steps) = (Vec::new(), Vec::new());
    for (number, (_, path, name)) in images.into_iter().enumerate() {
        let request = VolumeFileLeaveRequest {
            change: c.change_of(&format!("image.{number}")),
            volume: args.scan.clone(),
            path,
            keep: true,
            purge: false,
        };
        match connection.api.volume_file_leave(request).await {
            Ok(_) => registered.push(name),
            Err(error) => {
                refused.push((format!("image {name}"), CliError::from(error).to_string()))
            }
        }
    }
    // The definitions omitted the CDs whose images were unknown.
    if !registered.is_empty() {
        let mut again = scan(&mut connection, &args).await?.found;
        again.retain(|name, _| found.contains_key(name));
        found.extend(again);
    }
    for (name, vm) in found {
        if !vm.problem.is_empty() {
            refused.push((name, vm.problem));
            continue;
        }
        let advice = cd_advice(&name, &vm);
        let spec = vm.spec.unwrap_or_default();
        let mut kept = Vec::new();
        let adopted = async {
            for disk in spec.disks.iter().filter(|disk| disk.existing) {
                let request = VolumeFileLeaveRequest {
                    change: c.change_of(&format!("{name}/{}", kept.len())),
                    volume: disk.volume.clone(),
                    path: disk.path.clone(),
                    keep: true,
                    purge: false,
                };
                connection.api.volume_file_leave(request).await?;
                kept.push(format!("{}:{}", disk.volume, disk.path));
            }
            let request = VmCreateRequest {
                change: c.change_of(&name),
                name: name.clone(),
                spec: Some(spec),
                start: false,
            };
            connection.api.vm_create(request).await
        };
        match adopted.await.map_err(CliError::from) {
            Ok(reply) => {
                let view = reply.into_inner().vm.unwrap_or_default();
                next_steps.push(next_step(&name, &view));
                if let Some(advice) = advice {
                    eprintln!("note: {advice}");
                }
                made.push(name);
            }
            Err(error) if kept.is_empty() => refused.push((name, error.to_string())),
            Err(error) => {
                let kept = kept.join(", ");
                let why = format!(
                    "{error}; these are now kept files, which the next scan finds again: {kept}"
                );
                refused.push((name, why));
            }
        }
    }
    match c.output {
        Format::Json => output::json(
            &json!({ "made": made, "refused": refused, "skipped": skipped, "images": registered }),
        )?,
        Format::Table => {
            for name in &registered {
                output::text(format!("✔ image {name}"))?;
            }
            for next_step in &next_steps {
                output::text(format!("✔ {next_step}"))?;
            }
            for (name, why) in &refused {
                output::text(format!("✘ {name}: {why}"))?;
            }
        }
    }
    Ok(if refused.is_empty() {
        ExitCode::SUCCESS
    } else {
        ExitCode::from(exit::IN_PART)
    })
}
