//! Tests whether a volume can lose flushed data, or exposes it.

use proto::broker as wire;
use storage_disk::store::{Adopted, Store};
use storage_disk::volume::VolumeAddress;
use tonic::Status;

use crate::flush_test;
use crate::luns::Luns;
use crate::parse::{to_status, volume};

pub(super) async fn test(
    store: &Store,
    luns: &Luns,
    request: wire::TestRisksRequest,
) -> Result<wire::VolumeRisks, Status> {
    let volume = volume(request.volume)?;
    let ignores_flushes = match volume.url.clone() {
        VolumeAddress::Session(url) => {
            let server = luns.session_server(&url)?;
            return server
                .test_risks(request.tests_flushes)
                .await
                .map_err(failed);
        }
        _ if !request.tests_flushes => false,
        // Such a device has no scratch space: all of it belongs to a guest.
        VolumeAddress::Device(_) => false,
        VolumeAddress::Lun(url) if url.is_whole => false,
        VolumeAddress::Lun(url) => {
            let array = luns.labeled_array(url, (&volume.cluster_id, &request.volume_uuid));
            let array = array.await?;
            let test = host_util::spawn_blocking(move || flush_test::of_lun(array));
            test.await.map_err(failed)?.map_err(failed)?
        }
        VolumeAddress::Nfs(_) | VolumeAddress::Directory(_) => {
            let adopted = store.adopt(&volume, &request.volume_uuid).await;
            // In a separate task, the test removes its scratch file even if the caller disconnects.
            match (adopted.map_err(to_status)?.0, volume.url.clone()) {
                (Adopted::Nfs(sides), _) => {
                    let test = host_util::spawn(async move { flush_test::of_export(&sides).await });
                    test.await.map_err(failed)?.map_err(failed)?
                }
                (_, VolumeAddress::Directory(path)) => {
                    let test = host_util::spawn_blocking(move || flush_test::of_directory(&path));
                    test.await.map_err(failed)?.map_err(failed)?
                }
                _ => false,
            }
        }
    };
    Ok(wire::VolumeRisks {
        ignores_flushes,
        ..Default::default()
    })
}

fn failed(error: impl std::fmt::Display) -> Status {
    Status::unavailable(error.to_string())
}
