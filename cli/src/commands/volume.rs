//! `clusterctl volume`: manages storage volumes and their files.

pub(super) mod credentials;
pub(crate) mod set;
pub(crate) mod show;
pub(crate) mod trash;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Subcommand;
use cluster_model::VolumeKind;
use proto::admin::{
    FileState, TrashedFile, VolumeAddRequest, VolumeAddSharedRequest, VolumeCheckRequest,
    VolumeFile, VolumeFileLeaveRequest, VolumeFilesRequest, VolumeListRequest, VolumeRemoveRequest,
    VolumeShareRequest, VolumeView,
};
use proto::ca_file::read_as_pem;

use self::credentials::CredentialArgs;
use crate::Context;
use crate::client::{CliError, Connection};
use crate::output::{self, Format};

/// Subcommands of `volume`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Add a storage volume: probe it, mark it as this cluster's, and test whether its server
    /// enforces fencing and honors flushes.
    #[command(after_help = "\
Examples:
  clusterctl volume add vol-a nfs://10.9.0.10/srv/baton
  clusterctl volume add share smb://nas.example.com/vms --user baton
  clusterctl volume add ceph rbd:vms --keyring ceph.client.baton.keyring
  clusterctl volume add san lun:/dev/disk/by-id/wwn-0x6001405f3a
  clusterctl volume add local-n1 dir:/srv/vm --nodes n1")]
    Add {
        /// The volume's name.
        name: String,
        /// The volume's location: `nfs://host[:port]/export[?mountport=N][&tls=require|off]`,
        /// `host:/export`, `smb://server/share[/dir][?encrypt=off][&kdc=HOST]`, `\\server\share`,
        /// `rbd:pool[/namespace][?mon=HOST,HOST]`, `lun:/dev/disk/by-id/ID`, `dir:/path` or
        /// `dev:/dev/disk/by-id/ID`.
        ///
        /// A `lun:` volume is a blank iSCSI, Fibre Channel or SAS LUN that all nodes see under
        /// that path. Baton formats it, and stores many thin disks on it.
        ///
        /// A `dev:` volume is a whole device, either a local disk or a SAN LUN that the nodes can
        /// access. The device serves as the disk of one VM: `vm create --disk NAME`. Append
        /// `?fence=scsi-pr` to fence it with SCSI reservations, which allows automatic failover.
        url: String,
        /// Require TLS (RFC 9289), and verify the server against the CA certificates in this PEM
        /// file (at most 16 KiB).
        #[arg(long, value_name = "FILE")]
        tls_ca: Option<PathBuf>,
        /// Send one unencrypted MOUNT request, and store the root file handle in the volume's URL.
        /// Use this for servers, such as Linux, that support TLS for NFS but not for MOUNT.
        #[arg(long, requires = "tls_ca")]
        mount_in_clear: bool,
        /// Comma-separated nodes that can access the volume. Default: all nodes.
        #[arg(long, value_delimiter = ',')]
        nodes: Vec<String>,
        /// Add a volume that this paired cluster owns and has shared with `volume share`.
        #[arg(long, value_name = "REMOTE")]
        shared_by: Option<String>,
        /// Comma-separated nodes whose hosts serve the volume; not for RBD.
        #[arg(long, value_name = "NODES", value_delimiter = ',')]
        served_by: Vec<String>,
        /// Declare that a battery or capacitors protect the storage's write cache.
        ///
        /// Without this, a volume whose flushes are too fast to have stored anything is refused.
        #[arg(long, env = "CLUSTERCTL_PROTECTED_CACHE", value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
        protected_cache: Option<bool>,
        #[command(flatten)]
        credentials: Box<CredentialArgs>,
    },
    /// Let a paired cluster add an NFS, SMB or RBD volume, so that VMs move there without copying their disks.
    ///
    /// The other cluster can then read and write every file on the volume.
    #[command(after_help = "\
Examples:
  clusterctl volume share vol-a --with site-b")]
    Share {
        /// The volume's name.
        name: String,
        /// The paired cluster.
        #[arg(long, value_name = "REMOTE")]
        with: String,
    },
    /// Stop sharing a volume, after the other cluster has removed it.
    Unshare {
        /// The volume's name.
        name: String,
        /// The paired cluster, or its ID if the pairing has ended.
        #[arg(long, value_name = "REMOTE")]
        with: String,
        /// Do not ask the other cluster. Its files then count as unused, so use this only if it is
        /// permanently gone.
        #[arg(long)]
        force: bool,
    },
    /// Repeat a volume's tests, and report its fence class.
    Check {
        /// The volume's name.
        name: String,
        /// Run 200 takeovers under load to detect rare failures. Takes about a minute.
        #[arg(long)]
        thorough: bool,
    },
    /// List volumes.
    List,
    /// Print the uid that must own the root directory of an NFS export.
    Uid,
    /// List the disk files on a volume and the VMs that own them.
    Files {
        /// The volume's name.
        name: String,
        /// List only files that belong to no VM.
        #[arg(long)]
        unused: bool,
    },
    /// Retain an unused file, or an existing RBD image or file on a share, for use with
    /// `vm create --disk VOLUME:existing:FILE`.
    #[command(name = "retain")]
    Adopt {
        /// The volume's name.
        volume: String,
        /// The file's name, from `volume files`.
        file: String,
    },
    /// Delete a file that belongs to no VM. A disk goes to the trash.
    DeleteFile {
        /// The volume's name.
        volume: String,
        /// The file's name, from `volume files`.
        file: String,
        /// Delete it permanently. Without this, a deletion that the trash cannot keep is refused.
        #[arg(long)]
        purge: bool,
    },
    /// Remove a volume that no VM uses. The files on the volume are kept, including those in its trash.
    Remove {
        /// The volume's name.
        name: String,
    },
}

/// All files on a volume.
pub(super) async fn files(
    connection: &mut Connection,
    volume: &str,
) -> Result<Vec<VolumeFile>, CliError> {
    proto::pages::all(async |page| {
        let name = volume.to_owned();
        let request = VolumeFilesRequest {
            name,
            page,
            definitions: false,
            ..Default::default()
        };
        let reply = connection.api.volume_files(request).await?.into_inner();
        Ok((reply.files, reply.next_page))
    })
    .await
}

/// Returns the only volume that holds files. Fails if there are several or none.
pub(super) async fn default_volume(connection: &mut Connection) -> Result<String, CliError> {
    let reply = connection.api.volume_list(VolumeListRequest {}).await?;
    let mut names: Vec<String> = reply
        .into_inner()
        .volumes
        .into_iter()
        .filter(|volume| !VolumeKind::of(&volume.url).is_device())
        .map(|volume| volume.name)
        .collect();
    match (names.pop(), names.is_empty()) {
        (Some(name), true) => Ok(name),
        (None, _) => Err(CliError::Local(
            "there is no volume; add one: clusterctl volume add".into(),
        )),
        _ => Err(CliError::Local(
            "the cluster has several volumes; choose one with --volume NAME, or in `vm create` with --disk VOLUME:SIZE; see: clusterctl volume list".into(),
        )),
    }
}

/// Prints a volume's fence class and its effect on failover.
fn print_fence(c: &Context, view: &VolumeView) -> Result<(), CliError> {
    if c.output == Format::Json {
        return output::json(view);
    }
    // The report has the encryption of a share or pool.
    let tls = if VolumeKind::of(&view.url).has_account() {
        String::new()
    } else {
        format!(" · tls {}", show::yes_or_no(view.tls))
    };
    output::text(format!(
        "✔ volume {} · fence class {} · settle {} ms{tls}",
        view.name, view.fence_class, view.settle_ms
    ))?;
    for line in view.report.lines() {
        output::text(format!("  {line}"))?;
    }
    for (label, value) in show::storage_facts(view) {
        output::text(format!("  {label}: {}", user_text::escape::line(&value)))?;
    }
    if view.fence_class == "none" {
        output::text(
            "  This volume cannot fence a lost node. Its VMs fail over only once that node is known to be off.",
        )?;
    }
    Ok(())
}

pub(crate) async fn run(c: &Context, command: Command) -> Result<ExitCode, CliError> {
    let mut connection = c.connect().await?;
    match command {
        Command::Add {
            name,
            url,
            tls_ca,
            mount_in_clear,
            nodes,
            shared_by,
            served_by,
            protected_cache,
            credentials,
        } => {
            let tls_ca = tls_ca.as_deref().map(read_as_pem).transpose()?;
            let request = VolumeAddRequest {
                change: c.change(),
                name,
                credentials: credentials.read(&url)?,
                served_by,
                url,
                nodes,
                protected_cache: protected_cache == Some(true),
                dry_run: false,
                tls_ca: tls_ca.unwrap_or_default(),
                mount_in_clear,
            };
            let view = match shared_by {
                None => connection.api.volume_add(request).await?,
                Some(remote) => {
                    let volume = Some(request);
                    let request = VolumeAddSharedRequest { volume, remote };
                    connection.remotes.volume_add_shared(request).await?
                }
            };
            print_fence(c, &view.into_inner())?;
        }
        Command::Share { name, with } => {
            let volumes = connection.api.volume_list(VolumeListRequest {}).await?;
            let mut volumes = volumes.into_inner().volumes.into_iter();
            let url = volumes.find(|it| it.name == name).unwrap_or_default().url;
            let account = match VolumeKind::of(&url) {
                VolumeKind::Smb => "\n  Add --keytab or --user for the same account as here.",
                VolumeKind::Rbd => " --keyring FILE",
                VolumeKind::Nfs
                | VolumeKind::Lun
                | VolumeKind::ReservedDevice
                | VolumeKind::Device
                | VolumeKind::Directory
                | VolumeKind::Unknown => "",
            };
            let text = format!(
                "✔ {name} is shared with {with}; there, run this with its name for this cluster as REMOTE:\n  clusterctl volume add {name} '{url}' --shared-by REMOTE{account}"
            );
            let request = VolumeShareRequest {
                change: c.change(),
                volume: name,
                remote: with,
                ..VolumeShareRequest::default()
            };
            c.show(
                &connection.remotes.volume_share(request).await?.into_inner(),
                text,
            )?;
        }
        Command::Unshare { name, with, force } => {
            let text = format!("✔ {name} is no longer shared with {with}");
            let request = VolumeShareRequest {
                change: c.change(),
                volume: name,
                remote: with,
                unshare: true,
                force,
            };
            c.show(
                &connection.remotes.volume_share(request).await?.into_inner(),
                text,
            )?;
        }
        Command::Check { name, thorough } => {
            let request = VolumeCheckRequest {
                change: c.change(),
                name,
                thorough,
                dry_run: false,
            };
            print_fence(c, &connection.api.volume_check(request).await?.into_inner())?;
        }
        Command::List => {
            let volumes = connection
                .api
                .volume_list(VolumeListRequest {})
                .await?
                .into_inner()
                .volumes;
            match c.output {
                Format::Json => output::json(&volumes)?,
                Format::Table => output::table_with(
                    &show::COLUMNS,
                    &["SETTLE", "TLS", "NODES", "LEASES", "TRASH"],
                    volumes.iter().map(show::row).collect(),
                )?,
            }
            for volume in volumes.iter().filter(|it| !it.report.is_empty()) {
                if c.output == Format::Table {
                    eprintln!("note: {}: {}", volume.name, volume.report);
                }
            }
        }
        Command::Uid => {
            let reply = connection.api.volume_list(VolumeListRequest {}).await?;
            let uid = reply.into_inner().owner_uid;
            match c.output {
                Format::Json => output::json(&serde_json::json!({ "uid": uid }))?,
                Format::Table => output::text(uid.to_string())?,
            }
        }
        Command::Files { name, unused } => {
            let mut files = files(&mut connection, &name).await?;
            files.retain(|file| {
                !unused
                    || !matches!(
                        file.state(),
                        FileState::Disk | FileState::Image | FileState::Temporary
                    )
            });
            match c.output {
                Format::Json => output::json(&files)?,
                Format::Table => output::table(
                    &["FILE", "STATE", "VM", "SIZE", "TOKEN"],
                    files.iter().map(file_row).collect(),
                )?,
            }
        }
        Command::Adopt { volume, file } => {
            keep_or_delete(c, &mut connection, &volume, &file, (true, false)).await?;
            if c.output == Format::Table {
                output::text(trash::retained_text(&mut connection, &volume, &file).await)?;
            }
        }
        Command::DeleteFile {
            volume,
            file,
            purge,
        } => {
            let verb = if purge {
                "Permanently delete"
            } else {
                "Delete"
            };
            if !output::confirm(c.yes, &format!("{verb} {file} on {volume}?"))? {
                return Ok(ExitCode::FAILURE);
            }
            keep_or_delete(c, &mut connection, &volume, &file, (false, purge)).await?;
            if c.output == Format::Table {
                let is_it = |it: &TrashedFile| it.volume == volume && it.path == file;
                output::text(match trash::time_left(&mut connection, is_it).await {
                    Some(time) => format!("✔ {file} is in the trash of {volume} for {time}"),
                    None => format!("✔ {file} is being deleted from {volume}"),
                })?;
            }
        }
        Command::Remove { name } => {
            let in_trash = trash::time_left(&mut connection, |file| file.volume == name).await;
            let also = in_trash.map_or("", |_| ", including those that were in its trash");
            let done = connection
                .api
                .volume_remove(VolumeRemoveRequest {
                    change: c.change(),
                    name: name.clone(),
                })
                .await?
                .into_inner();
            match c.output {
                Format::Json => output::json(&done)?,
                Format::Table => {
                    output::text(format!("✔ removed volume {name}; its files are kept{also}"))?
                }
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}

async fn keep_or_delete(
    c: &Context,
    connection: &mut Connection,
    volume: &str,
    file: &str,
    (keep, purge): (bool, bool),
) -> Result<(), CliError> {
    let request = VolumeFileLeaveRequest {
        change: c.change(),
        volume: volume.to_owned(),
        path: file.to_owned(),
        keep,
        purge,
    };
    let done = connection.api.volume_file_leave(request).await?;
    match c.output {
        Format::Json => output::json(&done.into_inner()),
        Format::Table => Ok(()),
    }
}

fn file_row(file: &VolumeFile) -> Vec<String> {
    vec![
        file.path.clone(),
        match file.state() {
            FileState::Disk => "disk".into(),
            FileState::Deleting => "being deleted".into(),
            FileState::Temporary => "being written".into(),
            other => other.to_string(),
        },
        file.vm.clone(),
        output::bytes(file.size_bytes),
        match file.token {
            0 => String::new(),
            token => format!("t{token}"),
        },
    ]
}
