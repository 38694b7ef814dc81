//! `dev up --lun`: adds a sparse file as a shared LUN.

use proto::admin::VolumeAddRequest;

use crate::Context;
use crate::client::CliError;
use crate::local::LocalCluster;

const VOLUME: &str = "san";

pub(super) fn parse_size(text: &str) -> Result<u64, String> {
    match crate::commands::vm::parse_mib(text)? {
        mib @ 256..=0x80_0000 => Ok(mib),
        _ => Err("the size must be between 256 MiB and 8 TiB".into()),
    }
}

/// Creates the file and adds it to the cluster.
pub(super) async fn add(
    c: &Context,
    cluster: &mut LocalCluster,
    size_mib: u64,
) -> Result<(), CliError> {
    let path = cluster.add_entry("san.lun")?;
    std::fs::File::create(&path)?.set_len(size_mib << 20)?;
    let request = VolumeAddRequest {
        change: c.change(),
        protected_cache: true,
        name: VOLUME.into(),
        url: format!("lun:{}", path.display()),
        ..Default::default()
    };
    let volume = cluster
        .connect(0)
        .await?
        .api
        .volume_add(request)
        .await?
        .into_inner();
    eprintln!(
        "  volume {VOLUME} at {}, fence class {}: a file is unfenced, so a failover waits for `node confirm-off`",
        volume.url, volume.fence_class
    );
    Ok(())
}
