//! `clusterctl image`: manages disk, ISO and firmware images.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Subcommand;
use proto::admin::{
    ImageDeleteRequest, ImageImportRequest, ImageKind, ImageListRequest, ImageVerifyRequest,
    ImageView,
};

use crate::client::{CliError, Connection};
use crate::operations;
use crate::output::{self, Format};
use crate::upload::{self, DiskSource, Local, To};
use crate::{Context, commands::volume};

/// Subcommands of `image`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Upload a disk, ISO or firmware image to a volume.
    ///
    /// Disk images can be raw or qcow2. VMDK, VHDX, VHD and VDI require qemu-img on this host.
    #[command(after_help = "\
Examples:
  clusterctl image import debian.qcow2 --volume vol-a
  clusterctl image import Win11.iso --volume vol-a --name win11")]
    Import {
        /// The local image file.
        file: PathBuf,
        /// The destination volume. Required unless the cluster has only one.
        #[arg(long, value_name = "VOLUME")]
        volume: Option<String>,
        /// The image's name. Default: derived from the file name.
        #[arg(long)]
        name: Option<String>,
        /// The image type: disk, iso or firmware. Default: iso for FILE.iso, firmware for FILE.fd,
        /// otherwise disk.
        #[arg(long, value_parser = |word: &str| ImageKind::of_word(word).ok_or("expected disk, iso or firmware"))]
        kind: Option<ImageKind>,
    },
    /// List images.
    #[command(alias = "ls")]
    List,
    /// Read a whole image and check that it is unchanged since the import.
    Verify {
        /// The image's name.
        name: String,
    },
    /// Delete an image. VMs created from the image have their own disks and are not affected.
    #[command(alias = "rm")]
    Delete {
        /// The image's name.
        name: String,
    },
}

async fn list(connection: &mut Connection) -> Result<Vec<ImageView>, CliError> {
    let reply = connection.api.image_list(ImageListRequest {}).await?;
    Ok(reply.into_inner().images)
}

fn kind_of(file: &Path) -> ImageKind {
    match file.extension().map(|end| end.to_ascii_lowercase()) {
        Some(end) if end == "iso" => ImageKind::Iso,
        Some(end) if end == "fd" => ImageKind::Firmware,
        _ => ImageKind::Disk,
    }
}

async fn import(
    c: &Context,
    file: &Path,
    (name, kind): (String, ImageKind),
    volume: Option<&str>,
) -> Result<ImageView, CliError> {
    let path = file.to_owned();
    let local = tokio::task::spawn_blocking(move || Local::open(&path)).await;
    let local = local.map_err(std::io::Error::other)??;
    local
        .is(kind)
        .map_err(|why| CliError::Local(format!("{} {why}", file.display())))?;
    let mut connection = c.connect().await?;
    let volume = match volume {
        Some(volume) => volume.to_owned(),
        None => volume::only_one(&mut connection).await?,
    };
    if operations::are_available(&mut connection).await? {
        let about = file.metadata()?;
        let identity = (file.canonicalize()?, about.len(), about.modified()?);
        let request = ImageImportRequest {
            change: c.change_of(&name),
            client_key: operations::client_key(&(identity, &name, kind, &volume)),
            name: name.clone(),
            kind: kind.into(),
            volume,
            size_bytes: local.disk_bytes(),
        };
        let started = connection.operations.image_import(request).await?;
        let disks = [DiskSource::File(local.into())];
        operations::upload(c, &mut connection, started.into_inner(), &disks).await?;
        let image = list(&mut connection)
            .await?
            .into_iter()
            .find(|it| it.name == name);
        return image.ok_or_else(|| CliError::Local(format!("image {name} was deleted meanwhile")));
    }
    upload::file(
        c,
        &mut connection,
        &To {
            name,
            volume,
            as_disk: false,
            kind,
        },
        local,
    )
    .await
}

/// The image that people mean: the cluster's of that name, or that file here, which is brought to `volume` unless it was before.
///
/// # Errors
/// When it is neither, or the file is no such image.
pub async fn meant(
    c: &Context,
    connection: &mut Connection,
    (text, kind): (&str, ImageKind),
    volume: Option<&str>,
) -> Result<ImageView, CliError> {
    let known = list(connection).await?;
    let named = |name: &str| known.iter().find(|image| image.name == name).cloned();
    if let Some(image) = named(text) {
        return Ok(image);
    }
    let file = Path::new(text);
    let about = file.metadata().map_err(|error| {
        CliError::Local(format!(
            "`{text}` is neither an image (clusterctl image list) nor a file: {error}"
        ))
    })?;
    // Another file of the same name, or the same one fetched anew, is another image.
    let mut mark = DefaultHasher::new();
    (file.canonicalize()?, about.len(), about.modified()?, kind).hash(&mut mark);
    let name = format!("{:.40}-{:08x}", upload::name_of(file), mark.finish() as u32);
    if let Some(image) = named(&name) {
        return Ok(image);
    }
    let image = import(c, file, (name, kind), volume).await?;
    eprintln!("imported {text} as image {}", image.name);
    Ok(image)
}

/// Runs the command.
///
/// # Errors
/// If the request fails.
pub async fn run(c: &Context, command: Command) -> Result<ExitCode, CliError> {
    match command {
        Command::Import {
            file,
            volume,
            name,
            kind,
        } => {
            let name = name.unwrap_or_else(|| upload::name_of(&file));
            let kind = kind.unwrap_or_else(|| kind_of(&file));
            let image = import(c, &file, (name, kind), volume.as_deref()).await?;
            let ImageView { name, volume, .. } = &image;
            let flag = match kind {
                ImageKind::Disk => {
                    format!("--image {name} --disk {volume}:{}", size(image.size_bytes))
                }
                ImageKind::Iso => format!("--cdrom {name}"),
                ImageKind::Firmware => format!("--firmware-image {name}"),
            };
            c.tell(
                &image,
                format!("✔ image {name} on {volume}; to use it: clusterctl vm create NAME {flag}"),
            )?;
        }
        Command::List => {
            let images = list(&mut c.connect().await?).await?;
            match c.output {
                Format::Json => output::json(&images)?,
                Format::Table => output::table_with(
                    &["NAME", "KIND", "VOLUME", "SIZE", "IMPORTED", "CHECKSUM"],
                    &["CHECKSUM"],
                    images.iter().map(row).collect(),
                )?,
            }
        }
        Command::Verify { name } => {
            let mut connection = c.connect().await?;
            let known = list(&mut connection).await?;
            let bytes = known.iter().find(|image| image.name == name);
            let bytes = bytes.map_or(0, |image| image.size_bytes);
            let request = ImageVerifyRequest { name: name.clone() };
            let answers = connection.api.image_verify(request).await?;
            let image = upload::follow(answers.into_inner(), &name, bytes).await?;
            match c.output {
                Format::Json => output::json(&image)?,
                Format::Table => {
                    output::text(format!("✔ image {name} is unchanged since its import"))?
                }
            }
        }
        Command::Delete { name } => {
            if !output::confirm(c.yes, &format!("Permanently delete image {name}?"))? {
                return Ok(ExitCode::FAILURE);
            }
            let request = ImageDeleteRequest {
                change: c.change(),
                name: name.clone(),
            };
            let done = c.connect().await?.api.image_delete(request).await?;
            match c.output {
                Format::Json => output::json(&done.into_inner())?,
                Format::Table => output::text(format!("✔ image {name} is being deleted"))?,
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// As `--disk` takes it: whole units, and no less than there is.
fn size(bytes: u64) -> String {
    match bytes {
        0..=0x3fff_ffff => format!("{}MiB", bytes.div_ceil(1 << 20)),
        _ => format!("{}GiB", bytes.div_ceil(1 << 30)),
    }
}

fn row(image: &ImageView) -> Vec<String> {
    let (since, content) = match image.sha256.is_empty() {
        true => ("importing".into(), String::new()),
        false => (
            output::utc(image.at_ms),
            image.sha256.chars().take(12).collect(),
        ),
    };
    vec![
        image.name.clone(),
        image.kind().to_string(),
        image.volume.clone(),
        output::bytes(image.size_bytes),
        since,
        content,
    ]
}
