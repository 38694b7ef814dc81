//! QEMU guests move between clusters.

use anyhow::{Context, ensure};
use proto::admin::Transport;
use tests::cluster::{Setup, TestCluster};
use tests::pair::Pair;
use tests::pc::worker_or_skip;

use super::{VM, boot, wait_working};

/// Returns the UUID and disk serial number that the guest sees.
async fn identity(cluster: &TestCluster) -> anyhow::Result<String> {
    let files = "/sys/class/dmi/id/product_uuid /sys/block/vda/serial";
    let shown = cluster.shell(VM, &format!("cat {files}; echo")).await?;
    let uuid = cluster.vm(VM).await?.spec.and_then(|spec| spec.uuid);
    ensure!(shown.contains(&uuid.context("a UUID")?), "{shown}");
    Ok(shown)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn uefi_guest_with_tpm_moves_between_clusters() -> anyhow::Result<()> {
    if !worker_or_skip("uefi_guest_with_tpm_moves_between_clusters") {
        return Ok(());
    }
    let pair = Pair::start(Setup::default(), "").await?;
    let outcome = async {
        pair.0[0].import_worker().await?;
        boot(&pair.0[0], "--memory 256 --firmware uefi --tpm").await?;
        let before = identity(&pair.0[0]).await?;
        let transports = [
            Transport::Tcp,
            Transport::Compression,
            Transport::Multichannel,
        ];
        for (transport, from) in transports.into_iter().zip([0, 1, 0]) {
            let end = pair
                .send(from, VM, &format!("--with-storage --transport {transport}"))
                .await?;
            ensure!(end.transport() == transport, "{end:?}");
            wait_working(&pair.0[1 - from], 1).await?;
        }
        ensure!(identity(&pair.0[1]).await? == before);
        // The image stays, and the disk and the NVRAM have moved.
        pair.has_files([1, 2]).await
    };
    let outcome = outcome.await;
    pair.finish(outcome)
}
