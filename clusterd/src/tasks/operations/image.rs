//! Writes the file of an image that is made from a VM's disk or from a URL.

use std::path::PathBuf;
use std::sync::Arc;

use cluster_model::ImageKind;
use cluster_model::operations::{ImageSource, Report};
use vm_backup::Extent;
use web::download::{self, DownloadError, Downloaded};

use super::stream::{Extents, Source, send};
use super::{Attempt, Fault, fill, source};
use crate::member::NodeHandle;

fn downloads_directory(node: &NodeHandle) -> PathBuf {
    node.config().data_dir.join("downloads")
}

/// Removes the partial downloads of an earlier daemon.
pub(super) async fn remove_downloads(node: &NodeHandle) {
    let _ = tokio::fs::remove_dir_all(downloads_directory(node)).await;
}

impl From<DownloadError> for Fault {
    fn from(error: DownloadError) -> Fault {
        Fault::permanent(error.code(), error.to_string())
    }
}

/// Completes the operation's target file.
pub(super) async fn write(
    attempt: &Attempt,
    kind: ImageKind,
    from: &ImageSource,
) -> Result<(), Fault> {
    let file = attempt.current()?.files.first().cloned();
    let data = match (from, file) {
        (_, Some(file)) if file.complete => return Ok(()),
        (ImageSource::Disk { .. } | ImageSource::Moved, file) => {
            source::open(attempt, 0, None, file.map_or(0, |it| it.checkpoint))
        }
        // The daemon has restarted. The next attempt gets a new file, because the server may send other contents.
        (ImageSource::Url { .. }, Some(_)) => {
            return Err(Fault::Transient("the download was interrupted".into()));
        }
        (ImageSource::Url { url, checksum }, None) => {
            let request = download::Request {
                url,
                checksum: checksum.as_deref(),
                kind: kind.into(),
                directory: &downloads_directory(&attempt.node),
            };
            let progress = |done_bytes, total_bytes| {
                attempt.set_total(total_bytes);
                attempt.set_progress(done_bytes);
            };
            let downloaded = download::fetch(request, progress).await?;
            let size_bytes = downloaded.size_bytes();
            progress(0, size_bytes);
            attempt.report(Report::Allocate { size_bytes }).await?;
            attempt.wait_until(|it| !it.files.is_empty()).await?;
            Source::spawn(move |extents| read(Arc::new(downloaded), extents))
        }
    };
    fill(attempt, 0, data).await
}

/// Sends the data of a downloaded file. An empty extent shows the progress through a hole.
async fn read(downloaded: Arc<Downloaded>, extents: Extents) -> Result<(), Fault> {
    let mut next = Some(0);
    while let Some(offset) = next {
        let downloaded = downloaded.clone();
        let part = host_util::spawn_blocking(move || downloaded.read(offset)).await;
        let part = part.map_err(|_| Fault::permanent("E-IMAGE", "the file is damaged"))??;
        for (offset, data) in part.runs {
            let extent = Extent {
                offset,
                length: data.len() as u64,
                data: data.into(),
            };
            send(&extents, extent).await?;
        }
        next = part.next;
        if let Some(offset) = next {
            send(&extents, source::progress(offset)).await?;
        }
    }
    Ok(())
}
