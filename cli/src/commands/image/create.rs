//! `clusterctl image create`, `download` and `move`: image files that the cluster writes by itself.

use std::path::Path;
use std::process::ExitCode;

use proto::admin::{
    ImageCreateRequest, ImageDownloadRequest, ImageKind, ImageMoveRequest, OperationView,
};

use super::import::{Source, list, parse_kind, volume_or_default};
use crate::client::{CliError, Connection};
use crate::{Context, operations};

/// `image create`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  clusterctl image create web-base --from-vm builder
  clusterctl image create data --from-vm db --snapshot before-upgrade --disk 1 --volume vol-b")]
pub(crate) struct FromVmArgs {
    /// The image's name.
    name: String,
    /// The VM to copy.
    #[arg(long, value_name = "VM")]
    from_vm: String,
    /// The snapshot to copy. Default: the VM's present state.
    #[arg(long, value_name = "NAME")]
    snapshot: Option<String>,
    /// The disk's number.
    #[arg(long, value_name = "N", default_value_t = 0)]
    disk: u32,
    /// The volume for the image. Default: the disk's.
    #[arg(long, value_name = "VOLUME")]
    volume: Option<String>,
}

/// `image download`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  clusterctl image download https://example.com/os.qcow2 --name os --volume vol-a")]
pub(crate) struct DownloadArgs {
    /// The file's HTTP or HTTPS URL.
    url: String,
    /// The destination volume. Required unless the cluster has only one.
    #[arg(long, value_name = "VOLUME")]
    volume: Option<String>,
    /// The image's name. Default: derived from the file name.
    #[arg(long)]
    name: Option<String>,
    /// The image type: disk, iso or firmware. Default: iso for FILE.iso, firmware for FILE.fd, otherwise disk.
    #[arg(long, value_parser = parse_kind)]
    kind: Option<ImageKind>,
    /// Refuse the file unless it has this checksum: sha256:HEX, sha512:HEX or only the digits.
    #[arg(long)]
    checksum: Option<String>,
}

/// `image move`.
#[derive(Debug, clap::Args)]
pub(crate) struct MoveArgs {
    /// The image's name.
    name: String,
    /// The destination volume.
    #[arg(long, value_name = "VOLUME")]
    volume: String,
}

pub(crate) async fn move_to(c: &Context, args: MoveArgs) -> Result<ExitCode, CliError> {
    let mut connection = c.connect().await?;
    let request = ImageMoveRequest {
        change: c.change(),
        name: args.name.clone(),
        volume: args.volume,
    };
    let started = connection.templates.image_move(request).await?;
    await_image(c, &mut connection, started.into_inner(), &args.name).await
}

pub(crate) async fn from_vm(c: &Context, args: FromVmArgs) -> Result<ExitCode, CliError> {
    let mut connection = c.connect().await?;
    let request = ImageCreateRequest {
        change: c.change(),
        name: args.name.clone(),
        vm: args.from_vm,
        snapshot: args.snapshot.unwrap_or_default(),
        disk: args.disk,
        volume: args.volume.unwrap_or_default(),
    };
    let started = connection.templates.image_create(request).await?;
    await_image(c, &mut connection, started.into_inner(), &args.name).await
}

pub(crate) async fn download(c: &Context, args: DownloadArgs) -> Result<ExitCode, CliError> {
    let source = Source::of(Path::new(args.url.trim()))?;
    if let Source::File(_) = source {
        return Err(CliError::local(
            "expected an HTTP or HTTPS URL; to upload a local file: clusterctl image import",
        ));
    }
    let name = args.name.unwrap_or_else(|| source.name());
    let mut connection = c.connect().await?;
    let request = ImageDownloadRequest {
        change: c.change(),
        name: name.clone(),
        url: args.url,
        checksum: args.checksum.unwrap_or_default(),
        kind: args.kind.unwrap_or_else(|| source.kind()).into(),
        volume: volume_or_default(&mut connection, args.volume.as_deref()).await?,
    };
    let started = connection.templates.image_download(request).await?;
    await_image(c, &mut connection, started.into_inner(), &name).await
}

/// Waits for an operation that creates an image, and prints the image.
async fn await_image(
    c: &Context,
    connection: &mut Connection,
    started: OperationView,
    name: &str,
) -> Result<ExitCode, CliError> {
    operations::print_warnings(&started);
    if c.no_wait {
        return c.print(&started, operations::started(&started));
    }
    operations::wait(connection, started, operations::timeout(c)).await?;
    match list(connection).await?.iter().find(|it| it.name == name) {
        Some(image) => super::print_new(c, image),
        None => Err(CliError::Local(format!(
            "image {name} was deleted meanwhile"
        ))),
    }
}
