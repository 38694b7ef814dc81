//! `clusterctl vm`: manages virtual machines.
//!
//! | Module | Purpose |
//! |---|---|
//! | `query`, `checks` | Look up VMs, and check requests |
//! | `sizes`, `compute`, `device_options`, `devices`, `san`, `cloud_init`, `notes`, `scheduling` | Options and their text |
//! | `changes`, `disk_files`, `image_disks`, `disks`, `disk_uploads`, `hotplug` | Pending changes, and disk files |
//! | `show`, `listing`, `each` | Show and select VMs |
//! | `console`, `export`, `screen`, `ssh` | Connect to a guest |
//! | `outcome`, `stop`, `power`, `delete`, `forget` | Power actions and removal |
//! | [`create`], `set`, `migrate` | Create, change and move a VM |
//! | `snapshot`, `backup`, `clone`, `restore`, `import`, `apply` | Copy VMs, and create them from other sources |

pub(crate) mod apply;
pub(crate) mod backup;
mod changes;
pub(crate) mod checks;
pub(crate) mod clone;
mod cloud_init;
mod compute;
mod console;
pub mod create;
mod delete;
pub(super) mod device_options;
pub(crate) mod devices;
pub(crate) mod disk_files;
mod disk_uploads;
pub(crate) mod disks;
pub(crate) mod each;
mod export;
pub(crate) mod forget;
mod hotplug;
pub(crate) mod image_disks;
pub(crate) mod import;
pub(crate) mod listing;
mod migrate;
mod notes;
mod outcome;
pub(crate) mod power;
pub(crate) mod query;
pub(crate) mod restore;
mod san;
mod scheduling;
mod screen;
mod set;
mod show;
mod sizes;
pub(crate) mod snapshot;
pub(crate) mod ssh;
pub(crate) mod stop;

use std::process::ExitCode;

use clap::Subcommand;
use proto::admin::{VmStartRequest, Wish};

use self::outcome::await_start;
pub(super) use self::query::list;
use crate::Context;
use crate::client::CliError;
use crate::output::{self, Format};

pub use migrate::{MigrateArgs, MoveStorageArgs, migrate};
pub use query::{find, wait_for};
pub use sizes::{parse_bytes, parse_mib};

/// Subcommands of `vm`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Create a VM and its disks, and start the VM.
    #[command(after_help = "\
Examples:
  clusterctl vm create web --image debian.qcow2 --disk vol-a:20GiB --nic prod --ssh-key ~/.ssh/id_ed25519.pub
  clusterctl vm create app --os linux --cdrom installer.iso --disk vol-a:40GiB --cpu 2 --memory 4GiB
  clusterctl vm create win --os windows-11 --cdrom Win11.iso --disk vol-a:80GiB --nic prod")]
    Create(Box<create::CreateArgs>),
    /// Create or update VMs from a YAML or JSON file.
    ///
    /// docs/reference/vm-spec.md describes the file's fields.
    #[command(after_help = "\
Examples:
  clusterctl vm show web -o yaml > web.yaml
  clusterctl vm apply -f web.yaml --dry-run
  clusterctl vm apply -f web.yaml")]
    Apply(apply::ApplyArgs),
    /// List VMs.
    List,
    /// Show a VM's configuration and state.
    #[command(after_help = "Examples:
  clusterctl vm show web
  clusterctl vm show web -o yaml")]
    Show {
        /// The VM's name.
        name: String,
    },
    /// Change a VM's vCPUs, memory, devices, CDs, cloud-init data, tags or policies.
    ///
    /// Changes apply immediately where possible, otherwise at the next start.
    #[command(after_help = "\
Examples:
  clusterctl vm set web --cpu 4 --memory 8GiB --dry-run
  clusterctl vm set web --add-disk vol-a:100GiB --add-tag prod")]
    Set {
        /// The VM's name.
        name: String,
        /// The changes to apply.
        #[command(flatten)]
        args: Box<set::SetArgs>,
    },
    /// Rename a VM.
    Rename {
        /// The VM's current name.
        name: String,
        /// The VM's new name.
        to: String,
    },
    /// Start a VM.
    #[command(after_help = "\
Examples:
  clusterctl vm start web
  clusterctl vm start web --on n2")]
    Start {
        /// The VM's name.
        name: String,
        /// Start the VM on this node, if the node can run it. Default: the most suitable node.
        #[arg(long, value_name = "NODE", default_value = "")]
        on: String,
        /// Start the VM even if that uses the capacity reserved for failover. Needs the admin role.
        #[arg(long)]
        skip_admission: bool,
    },
    /// Ask the guest to shut down, and wait up to --timeout.
    Shutdown {
        /// The VM's name.
        name: String,
        /// Power the VM off after --timeout, even if this command has ended by then.
        #[arg(long = "force-after-timeout")]
        force: bool,
    },
    /// Shut down and restart a VM, applying pending changes.
    Reboot {
        /// The VM's name.
        name: String,
    },
    /// Reset a VM immediately, like a hardware reset button.
    Reset {
        /// The VM's name.
        name: String,
    },
    /// Pause a VM. A paused VM keeps its memory and can be migrated.
    Pause {
        /// The VM's name.
        name: String,
    },
    /// Resume a paused VM.
    Resume {
        /// The VM's name.
        name: String,
    },
    /// Shut down a VM, and power it off if the guest takes too long.
    ///
    /// The guest gets the VM's shutdown timeout (default 5m). A --timeout of 30s or more replaces that for this stop.
    #[command(after_help = "\
Examples:
  clusterctl vm stop web
  clusterctl vm stop web --timeout 2m
  clusterctl vm stop web --force")]
    Stop {
        /// The VM's name.
        name: String,
        /// Power off immediately, even if a shutdown is in progress.
        #[arg(long)]
        force: bool,
    },
    /// Delete a stopped VM, its disks and its snapshots.
    ///
    /// They go to the trash, from which `volume trash restore` brings them back until they expire.
    #[command(after_help = "Examples:
  clusterctl vm delete web
  clusterctl volume trash restore --vm web
  clusterctl vm delete web --keep-disks")]
    Delete {
        /// The VM's name.
        name: String,
        /// Retain the disk files on their volumes, for use by another VM.
        #[arg(long)]
        keep_disks: bool,
        /// Delete the disks and snapshots permanently. Without this, a deletion that the trash cannot keep is refused.
        #[arg(long, conflicts_with = "keep_disks")]
        purge: bool,
    },
    /// Grow a VM's disk, even while the VM runs.
    ///
    /// Afterwards, grow the partition and file system in the guest.
    #[command(after_help = "Examples:
  clusterctl vm resize web 80GiB
  clusterctl vm resize web 2TiB --disk 1")]
    Resize {
        /// The VM's name.
        name: String,
        /// The disk's new size.
        #[arg(value_parser = sizes::parse_disk_bytes)]
        size: u64,
        /// The disk's number in `vm show`, starting at 0.
        #[arg(long, value_name = "NUMBER", default_value_t = 0)]
        disk: u32,
    },
    /// Connect to a VM's serial console. Press `Ctrl-]` to disconnect.
    Console {
        /// The VM's name.
        name: String,
    },
    /// Serve a VM's screen, keyboard and mouse to a VNC viewer on this host.
    Vnc {
        /// The VM's name.
        name: String,
        /// The port to listen on, at 127.0.0.1. Default: the first free port from 5900.
        #[arg(long)]
        port: Option<u16>,
    },
    /// Save a screenshot of a VM.
    Screenshot {
        /// The VM's name.
        name: String,
        /// The PNG file to write. Default: NAME.png.
        file: Option<std::path::PathBuf>,
    },
    /// Manage a VM's snapshots.
    #[command(subcommand)]
    Snapshot(snapshot::Command),
    /// Back a VM up to a volume or a local directory; incremental after the first time.
    Backup(backup::BackupArgs),
    /// Export a stopped VM's disks over NBD, to copy, inspect or repair them.
    #[command(after_help = "Examples:
  clusterctl vm export web
  clusterctl vm export web --run 'qemu-img convert -O qcow2 $DISK0 web.qcow2'")]
    Export(export::ExportArgs),
    /// Create a copy of a running or stopped VM.
    Clone(clone::CloneArgs),
    /// Import a VM from libvirt, Proxmox VE, VMware, Hyper-V, VirtualBox or oVirt.
    #[command(after_help = import::EXAMPLES, after_long_help = import::examples())]
    Import(import::ImportArgs),
    /// Create a VM from a backup, or restore a VM in place.
    Restore(restore::RestoreArgs),
    /// Live-migrate a VM to another node.
    Migrate(MigrateArgs),
    /// Move the disks and snapshots of a running or stopped VM to another volume.
    #[command(after_help = "Examples:
  clusterctl vm move-storage web --to-volume vol-b")]
    MoveStorage(MoveStorageArgs),
}

pub async fn run(c: &Context, command: Command) -> Result<ExitCode, CliError> {
    match command {
        Command::Create(args) => create::run(c, &args).await,
        Command::Resize { name, size, disk } => disks::resize(c, &name, size, disk).await,
        Command::Clone(args) => clone::run(c, args).await,
        Command::Set { name, args } => set::run(c, name, &args).await,
        Command::Apply(args) => apply::run(c, args).await,
        Command::Rename { name, to } => set::rename(c, name, to).await,
        Command::Shutdown { name, force } => power::run(c, &name, Wish::Shutdown, force).await,
        Command::Reboot { name } => power::run(c, &name, Wish::Reboot, false).await,
        Command::Reset { name } => power::run(c, &name, Wish::Reset, false).await,
        Command::Pause { name } => power::run(c, &name, Wish::Pause, false).await,
        Command::Resume { name } => power::run(c, &name, Wish::Resume, false).await,
        Command::Vnc { name, port } => screen::vnc(c, &name, port).await,
        Command::Screenshot { name, file } => screen::screenshot(c, &name, file).await,
        Command::List => listing::run(c, listing::ListArgs::default()).await,
        Command::Show { name } => {
            let vm = find(&mut c.connect().await?, &name).await?;
            match c.output {
                Format::Json if output::is_yaml() => output::json(&apply::Document::of(&vm))?,
                Format::Json => output::json(&vm)?,
                Format::Table => output::text(show::describe(&vm))?,
            }
            Ok(ExitCode::SUCCESS)
        }
        Command::Start {
            name,
            on,
            skip_admission,
        } => {
            let mut connection = c.connect().await?;
            connection
                .api
                .vm_start(VmStartRequest {
                    change: c.change(),
                    name: name.clone(),
                    node: on.clone(),
                    skip_admission,
                })
                .await?;
            await_start(c, &mut connection, &name, &on).await
        }
        Command::Stop { name, force } => stop::run(c, &name, force).await,
        Command::Delete {
            name,
            keep_disks,
            purge,
        } => delete::run(c, &name, keep_disks, purge).await,
        Command::Console { name } => console::run(c, name).await,
        Command::Snapshot(command) => snapshot::run(c, command).await,
        Command::Backup(args) => backup::run(c, args).await,
        Command::Import(args) => import::run(c, args).await,
        Command::Restore(args) => restore::run(c, args).await,
        Command::Export(args) => export::run(c, args).await,
        Command::Migrate(args) => migrate(c, args).await,
        Command::MoveStorage(args) => migrate::move_storage(c, args).await,
    }
}
