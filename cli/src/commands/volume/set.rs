//! `clusterctl volume set`: changes a volume's address.

use std::path::PathBuf;
use std::process::ExitCode;

use proto::admin::VolumeSetRequest;

use super::{print_fence, read_authority};
use crate::Context;
use crate::client::CliError;

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  clusterctl volume set vol-a --url nfs://10.9.0.11/srv/baton")]
pub(crate) struct Args {
    /// The volume's name. Its VMs must be stopped.
    name: String,
    /// The new location, in the format of `volume add`.
    #[arg(long)]
    url: String,
    /// Require TLS, and verify the server against the CA certificates in this PEM file. Default: the
    /// current ones, unless the URL has `tls=off`.
    #[arg(long, value_name = "FILE")]
    tls_ca: Option<PathBuf>,
    /// Send one unencrypted MOUNT request, as for `volume add`.
    #[arg(long)]
    mount_in_clear: bool,
}

pub(super) async fn run(c: &Context, args: Args) -> Result<ExitCode, CliError> {
    let tls_ca = args.tls_ca.as_deref().map(read_authority).transpose()?;
    let request = VolumeSetRequest {
        change: c.change(),
        name: args.name,
        url: args.url,
        tls_ca: tls_ca.unwrap_or_default(),
        mount_in_clear: args.mount_in_clear,
    };
    let view = c.connect().await?.api.volume_set(request).await?;
    print_fence(c, &view.into_inner())?;
    Ok(ExitCode::SUCCESS)
}
