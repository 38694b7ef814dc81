//! Commands name the file that a linked disk has lost, and an upload repairs its image.

use std::fs;

use anyhow::ensure;
use proto::admin::{ImageBegins, ImagePart};

use super::{MIB, Site, contents};

/// Uploads the image `base` as the REST API does.
async fn upload(site: &Site, byte: u8, create_only: bool) -> anyhow::Result<()> {
    let begins = ImageBegins {
        change: clusterctl::client::change(None, "").into(),
        name: "base".into(),
        volume: "vol-a".into(),
        size_bytes: 2 * MIB as u64,
        ..ImageBegins::default()
    };
    let mut parts = vec![ImagePart::default(); 4];
    (parts[0].begins, parts[0].create_only) = (Some(begins), create_only);
    parts[1].data = contents(byte, byte)[..MIB].to_vec();
    (parts[2].offset, parts[2].data) = (MIB as u64, vec![byte; MIB]);
    parts[3].end = true;
    let mut connection = site.cluster.api().await?;
    let answers = connection.api.image_put(tokio_stream::iter(parts)).await?;
    let mut answers = answers.into_inner();
    while answers.message().await?.is_some() {}
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_image_and_map_are_named() -> anyhow::Result<()> {
    let Some(site) = Site::start().await? else {
        return Ok(());
    };
    let root = site.cluster.local.nfs_root();
    site.add_volume("other").await?;
    let image = site.import("base", 1, "vol-a").await?;
    site.link("web", "base").await?;
    site.write("web", 2).await?;
    fs::remove_file(root.join(image))?;
    let download = format!("vm backup web --to-dir {}", site.path("backups").display());
    for line in [
        "vm move-storage web --to-volume other",
        "vm backup web --to-volume other",
        download.as_str(),
        "vm clone web copy --no-start",
        "image create template --from-vm web --volume other",
        "image verify base",
        "vm prepare web",
    ] {
        site.refuses(line, "image import FILE --name base").await?;
    }

    for (byte, create_only, words) in [(1, true, "E-EXISTS"), (7, false, "data differs")] {
        let result = upload(&site, byte, create_only).await;
        let refusal = format!("{:?}", result.map_err(|it| it.downcast::<tonic::Status>()));
        ensure!(refusal.contains(words), "{refusal}");
    }
    upload(&site, 1, false).await?;
    site.does("vm prepare web").await?;
    site.check("web", 1, 2).await?;

    site.link("db", "base").await?;
    for entry in fs::read_dir(root)? {
        let path = entry?.path();
        if path.extension().is_some_and(|it| it == "fill") {
            fs::remove_file(path)?;
        }
    }
    site.refuses("vm prepare db", "put that block map back")
        .await?;
    site.refuses("vm backup db --to-volume other", ".fill")
        .await
}
