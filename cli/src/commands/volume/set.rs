//! `clusterctl volume set`: changes a volume's address or credentials.

use std::path::PathBuf;
use std::process::ExitCode;

use proto::admin::VolumeSetRequest;

use super::credentials::CredentialArgs;
use super::{print_fence, read_authority};
use crate::Context;
use crate::client::CliError;

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  clusterctl volume set vol-a --url nfs://10.9.0.11/srv/baton
  clusterctl volume set share --keytab baton.keytab")]
pub(crate) struct Args {
    /// The volume's name.
    name: String,
    /// The new location, in the format of `volume add`. The volume's VMs must be stopped. An SMB or RBD
    /// volume needs its credentials again.
    #[arg(long, required_unless_present_any = ["user", "password_file", "keytab", "keyring"])]
    url: Option<String>,
    /// Require TLS, and verify the server against the CA certificates in this PEM file. Default: the
    /// current ones, unless the URL has `tls=off`.
    #[arg(long, value_name = "FILE", requires = "url")]
    tls_ca: Option<PathBuf>,
    /// Send one unencrypted MOUNT request, as for `volume add`.
    #[arg(long, requires = "url")]
    mount_in_clear: bool,
    #[command(flatten)]
    credentials: CredentialArgs,
}

pub(crate) async fn run(c: &Context, args: Args) -> Result<ExitCode, CliError> {
    let tls_ca = args.tls_ca.as_deref().map(read_authority).transpose()?;
    let request = VolumeSetRequest {
        change: c.change(),
        name: args.name,
        // Only an SMB share takes a user without a file.
        credentials: args
            .credentials
            .read(args.url.as_deref().unwrap_or("smb:"))?,
        url: args.url.unwrap_or_default(),
        tls_ca: tls_ca.unwrap_or_default(),
        mount_in_clear: args.mount_in_clear,
    };
    let view = c.connect().await?.api.volume_set(request).await?;
    print_fence(c, &view.into_inner())?;
    Ok(ExitCode::SUCCESS)
}
