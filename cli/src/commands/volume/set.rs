//! `clusterctl volume set`: changes a volume's address, credentials, nodes or declared properties.

use std::path::PathBuf;
use std::process::ExitCode;

use proto::admin::VolumeSetRequest;
use proto::ca_file::read_as_pem;

use super::credentials::CredentialArgs;
use super::print_fence;
use crate::Context;
use crate::client::CliError;

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  clusterctl volume set vol-a --url nfs://10.9.0.11/srv/baton
  clusterctl volume set share --keytab baton.keytab
  clusterctl volume set san --nodes n1,n2,n3")]
pub(crate) struct Args {
    /// The volume's name.
    name: String,
    /// The new location, in the format of `volume add`. The volume's VMs must be stopped. An SMB or RBD
    /// volume needs its credentials again.
    #[arg(long, required_unless_present_any = ["user", "password_file", "keytab", "keyring", "tls_ca", "mount_in_clear", "nodes", "all_nodes", "served_by", "external", "protected_cache", "compresses"])]
    url: Option<String>,
    /// Accept a new location that lacks images, retained files or files in the trash.
    #[arg(long)]
    abandon_missing_files: bool,
    /// Require TLS, and verify the server against the CA certificates in this PEM file. Default: the
    /// current ones, unless the URL has `tls=off`.
    #[arg(long, value_name = "FILE")]
    tls_ca: Option<PathBuf>,
    /// Send one unencrypted MOUNT request, as for `volume add`.
    #[arg(long)]
    mount_in_clear: bool,
    /// Attach the volume to exactly these comma-separated nodes.
    #[arg(long, value_delimiter = ',', conflicts_with_all = ["url", "all_nodes"])]
    nodes: Vec<String>,
    /// Attach the volume to all nodes, including future ones.
    #[arg(long, conflicts_with = "url")]
    all_nodes: bool,
    /// Comma-separated nodes whose hosts serve the volume, such as an NFS server. Ceph reports those of an RBD pool.
    #[arg(long, value_name = "NODES", value_delimiter = ',', conflicts_with_all = ["url", "external"])]
    served_by: Vec<String>,
    /// Record that no node serves the volume.
    #[arg(long, conflicts_with = "url")]
    external: bool,
    /// Declare whether a battery or capacitors protect the storage's write cache, so that fast flushes raise no alert.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", conflicts_with = "url")]
    protected_cache: Option<bool>,
    /// Declare whether the storage compresses or deduplicates data, so that a copy is not refused for the size of its source.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", conflicts_with = "url")]
    compresses: Option<bool>,
    #[command(flatten)]
    credentials: CredentialArgs,
}

pub(crate) async fn run(c: &Context, args: Args) -> Result<ExitCode, CliError> {
    let tls_ca = args.tls_ca.as_deref().map(read_as_pem).transpose()?;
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
        nodes: args.nodes,
        all_nodes: args.all_nodes,
        served_by: args.served_by,
        external: args.external,
        protected_cache: args.protected_cache,
        abandon_missing_files: args.abandon_missing_files,
        compresses: args.compresses,
    };
    let view = c.connect().await?.api.volume_set(request).await?;
    print_fence(c, &view.into_inner())?;
    Ok(ExitCode::SUCCESS)
}
