//! `clusterctl image`: manages disk, ISO and firmware images.

pub(crate) mod create;
mod import;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Subcommand;
use proto::admin::{ImageDeleteRequest, ImageKind, ImageVerifyRequest, ImageView};

pub(crate) use self::import::{BootDisk, Expected, import_extracted_iso, parse_format, resolve};
use self::import::{Source, list, parse_kind};
use super::volume::trash;
use crate::Context;
use crate::client::CliError;
use crate::output::{self, Format};
use crate::upload::{self, Checksum, ImageFormat};

/// Subcommands of `image`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Upload a disk, ISO or firmware image to a volume, from a local file or a URL.
    ///
    /// Every team can use the image, and so read its contents.
    ///
    /// Disk images can be raw, qcow2, VMDK, VHDX, VHD, VDI, QED or Parallels files, and can be compressed with gzip, xz, zstd,
    /// bzip2 or zip. Most formats other than raw and qcow2 require qemu-img on this host. Downloading, decompressing and
    /// converting need space in TMPDIR.
    #[command(after_help = "\
Examples:
  clusterctl image import debian.qcow2 --volume vol-a
  clusterctl image import Win11.iso --volume vol-a --name win11
  clusterctl image import https://example.com/os.raw.xz --checksum sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef")]
    Import {
        /// The local image file, or its HTTP or HTTPS URL.
        #[arg(value_name = "FILE|URL")]
        file: PathBuf,
        /// The destination volume. Required unless the cluster has only one.
        #[arg(long, value_name = "VOLUME")]
        volume: Option<String>,
        /// The image's name. Default: derived from the file name.
        #[arg(long)]
        name: Option<String>,
        /// The image type: disk, iso or firmware. Default: iso for FILE.iso, firmware for FILE.fd,
        /// otherwise disk.
        #[arg(long, value_parser = parse_kind)]
        kind: Option<ImageKind>,
        /// The image's format: raw, qcow2, vmdk, vhdx, vhd, vdi, qed or parallels. Default: raw for FILE.raw, otherwise
        /// identified from the contents.
        #[arg(long, value_parser = parse_format)]
        format: Option<ImageFormat>,
        /// Refuse the file unless it has this checksum before decompression: sha256:HEX, sha512:HEX or only the digits.
        #[arg(long)]
        checksum: Option<Checksum>,
    },
    /// List images.
    List,
    /// Read a whole image and check that it is unchanged since the import.
    Verify {
        /// The image's name.
        name: String,
    },
    /// Delete an image. VMs created from it are not affected. An image that linked disks share cannot be deleted.
    Delete {
        /// The image's name.
        name: String,
        /// Delete it permanently. Without this, a deletion that the trash cannot keep is refused. Administrators only.
        #[arg(long)]
        purge: bool,
    },
}

pub async fn run(c: &Context, command: Command) -> Result<ExitCode, CliError> {
    match command {
        Command::Import {
            file,
            volume,
            name,
            kind,
            format,
            checksum,
        } => {
            let source = Source::of(&file)?;
            let name = name.unwrap_or_else(|| source.name());
            let kind = kind.unwrap_or_else(|| source.kind());
            let expected = Expected {
                kind,
                format,
                checksum,
            };
            let image = import::import(c, &source, name, &expected, volume.as_deref()).await?;
            return print_new(c, &image);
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
        Command::Delete { name, purge } => {
            let verb = if purge {
                "Permanently delete"
            } else {
                "Delete"
            };
            if !output::confirm(c.yes, &format!("{verb} image {name}?"))? {
                return Ok(ExitCode::FAILURE);
            }
            let request = ImageDeleteRequest {
                change: c.change(),
                name: name.clone(),
                purge,
            };
            let mut connection = c.connect().await?;
            let done = connection.api.image_delete(request).await?.into_inner();
            let words = match trash::time_left(&mut connection, |file| {
                file.deletion == done.log_index
            })
            .await
            {
                Some(time) => format!(
                    "✔ image {name} stays in the trash for {time}; see: clusterctl volume trash list"
                ),
                None => format!("✔ image {name} is being deleted"),
            };
            c.show(&done, words)?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Prints a new image, and how to use it.
fn print_new(c: &Context, image: &ImageView) -> Result<ExitCode, CliError> {
    let ImageView { name, volume, .. } = image;
    let flag = match image.kind() {
        ImageKind::Disk => format!("--image {name} --disk {volume}:{}", size(image.size_bytes)),
        ImageKind::Iso => format!("--cdrom {name}"),
        ImageKind::Firmware => format!("--firmware-image {name}"),
    };
    let words = format!("✔ image {name} on {volume}; to use it: clusterctl vm create NAME {flag}");
    c.print(image, words)
}

/// Formats a size for `--disk`, rounded up to a whole unit.
fn size(bytes: u64) -> String {
    match bytes {
        0..=0x3fff_ffff => format!("{}MiB", bytes.div_ceil(1 << 20)),
        _ => format!("{}GiB", bytes.div_ceil(1 << 30)),
    }
}

fn row(image: &ImageView) -> Vec<String> {
    let (since, content) = if image.sha256.is_empty() {
        ("importing".into(), String::new())
    } else if !image.fault.is_empty() {
        (image.fault.clone(), image.sha256.chars().take(12).collect())
    } else {
        (
            output::utc(image.at_ms),
            image.sha256.chars().take(12).collect(),
        )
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
