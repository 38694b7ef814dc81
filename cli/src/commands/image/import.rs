//! Imports a local file or a URL as an image.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use proto::admin::{ImageImportRequest, ImageKind, ImageListRequest, ImageView};

use crate::client::{self, CliError, Connection};
use crate::commands::volume;
use crate::compat::import::upload_image;
use crate::upload::{self, Checksum, DiskSource, Download, ImageFormat, ImageUrl, LocalImage};
use crate::{Context, operations};

pub(super) enum Source {
    File(PathBuf),
    Url(ImageUrl),
}

/// The properties that the user declared for an image.
pub(crate) struct Expected {
    pub kind: ImageKind,
    pub format: Option<ImageFormat>,
    pub checksum: Option<Checksum>,
}

/// A source that is on this host and matches its checksum.
struct Fetched {
    path: PathBuf,
    /// The file or URL, for messages.
    shown: PathBuf,
    identity: Identity,
    download: Option<Download>,
}

/// Identifies the source of an earlier import.
#[derive(Clone)]
enum Identity {
    File(PathBuf, u64, SystemTime),
    Contents(Checksum),
}

/// Hashes no discriminant, so that a file keeps the image name that earlier releases gave it.
impl Hash for Identity {
    fn hash<H: Hasher>(&self, state: &mut H) {
        match self {
            Identity::File(path, bytes, modified) => (path, bytes, modified).hash(state),
            Identity::Contents(checksum) => checksum.hash(state),
        }
    }
}

impl Identity {
    fn of_file(path: &Path) -> std::io::Result<Identity> {
        let about = path.metadata()?;
        Ok(Identity::File(
            path.canonicalize()?,
            about.len(),
            about.modified()?,
        ))
    }

    fn mark(&self, expected: &Expected) -> u64 {
        let mut hasher = DefaultHasher::new();
        (self, expected.kind).hash(&mut hasher);
        if let Some(format) = expected.format {
            format.hash(&mut hasher);
        }
        hasher.finish()
    }
}

/// Parses `--format`.
pub(crate) fn parse_format(name: &str) -> Result<ImageFormat, &'static str> {
    ImageFormat::from_name(name)
        .ok_or("expected raw, qcow2, vmdk, vhdx, vhd, vdi, qed or parallels")
}

/// Parses `--kind`.
pub(super) fn parse_kind(word: &str) -> Result<ImageKind, &'static str> {
    ImageKind::of_word(word).ok_or("expected disk, iso or firmware")
}

impl Source {
    pub(super) fn of(argument: &Path) -> Result<Source, CliError> {
        let url = ImageUrl::parse(&argument.to_string_lossy())?;
        Ok(url.map_or_else(|| Source::File(argument.to_owned()), Source::Url))
    }

    pub(super) fn file_name(&self) -> PathBuf {
        match self {
            Source::File(path) => path.clone(),
            Source::Url(url) => url.file_name(),
        }
    }

    /// The image name that the file name suggests.
    pub(super) fn name(&self) -> String {
        upload::name_of(&self.file_name())
    }

    /// The kind of image that the file name suggests.
    pub(super) fn kind(&self) -> ImageKind {
        let name = upload::decompress::without_suffix(&self.file_name());
        match name.extension().map(|end| end.to_ascii_lowercase()) {
            Some(end) if end == "iso" => ImageKind::Iso,
            Some(end) if end == "fd" => ImageKind::Firmware,
            _ => ImageKind::Disk,
        }
    }

    async fn fetch(&self, checksum: Option<&Checksum>) -> Result<Fetched, CliError> {
        let verify = async |path: &Path, shown: &Path| {
            let (path, expected) = (path.to_owned(), checksum.cloned());
            let found = blocking(move || Checksum::of_file(&path, expected.as_ref())).await?;
            found.map_err(|error| CliError::Local(format!("{} {error}", shown.display())))
        };
        match self {
            Source::File(path) => {
                let identity = Identity::of_file(path).map_err(|error| {
                    CliError::Local(format!(
                        "cannot read the disk image {}: {error}",
                        path.display()
                    ))
                })?;
                if checksum.is_some() && path.is_file() {
                    verify(path, path).await?;
                }
                Ok(Fetched {
                    path: path.clone(),
                    shown: path.clone(),
                    identity,
                    download: None,
                })
            }
            Source::Url(url) => {
                let (download, shown) = (url.download().await?, PathBuf::from(url.shown()));
                Ok(Fetched {
                    identity: Identity::Contents(verify(&download.path, &shown).await?),
                    path: download.path.clone(),
                    shown,
                    download: Some(download),
                })
            }
        }
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, CliError> {
    host_util::spawn_blocking(work)
        .await
        .map_err(CliError::local)
}

pub(super) async fn list(connection: &mut Connection) -> Result<Vec<ImageView>, CliError> {
    let reply = connection.api.image_list(ImageListRequest {}).await?;
    Ok(reply.into_inner().images)
}

/// Imports a source under a name.
pub(super) async fn import(
    c: &Context,
    source: &Source,
    name: String,
    expected: &Expected,
    volume: Option<&str>,
) -> Result<ImageView, CliError> {
    if let Source::Url(_) = source {
        // A download can take long, so an unreachable cluster or an ambiguous volume is reported first.
        volume_or_default(&mut c.connect().await?, volume).await?;
    }
    let fetched = source.fetch(expected.checksum.as_ref()).await?;
    store(c, fetched, name, expected, volume).await
}

pub(super) async fn volume_or_default(
    connection: &mut Connection,
    volume: Option<&str>,
) -> Result<String, CliError> {
    match volume {
        Some(volume) => Ok(volume.to_owned()),
        None => volume::default_volume(connection).await,
    }
}

async fn store(
    c: &Context,
    fetched: Fetched,
    name: String,
    expected: &Expected,
    volume: Option<&str>,
) -> Result<ImageView, CliError> {
    let Fetched {
        path,
        shown,
        identity,
        download,
    } = fetched;
    let (kind, format, label) = (expected.kind, expected.format, shown.clone());
    let local = blocking(move || LocalImage::open_named(&path, &label, format)).await??;
    drop(download);
    local
        .is(kind)
        .map_err(|why| CliError::Local(format!("{} {why}", shown.display())))?;
    if kind == ImageKind::Disk {
        local.warnings(true).into_iter().for_each(client::warn);
    }
    let mut connection = c.connect().await?;
    let volume = volume_or_default(&mut connection, volume).await?;
    if !operations::are_available(&mut connection).await? {
        return upload_image(c, &mut connection, name, volume, kind, local).await;
    }
    let disks = [DiskSource::File(local.into())];
    let data_bytes = DiskSource::data_bytes(&disks, &mut connection, &volume).await?;
    let request = ImageImportRequest {
        change: c.change_of(&name),
        client_key: operations::client_key(&(identity.mark(expected), &name, &volume)),
        name: name.clone(),
        kind: kind.into(),
        volume,
        size_bytes: disks[0].size_bytes(),
        data_bytes: data_bytes.iter().sum(),
    };
    let started = connection.operations.image_import(request).await?;

    operations::upload(c, &mut connection, started.into_inner(), &disks).await?;
    let image = list(&mut connection)
        .await?
        .into_iter()
        .find(|it| it.name == name);
    image.ok_or_else(|| CliError::Local(format!("image {name} was deleted meanwhile")))
}

/// Finds the cluster's image of that name. A file or URL is imported to `volume`, unless it was imported before.
pub(crate) async fn resolve(
    c: &Context,
    connection: &mut Connection,
    (text, kind): (&str, ImageKind),
    volume: Option<&str>,
) -> Result<ImageView, CliError> {
    let expected = Expected {
        kind,
        format: None,
        checksum: None,
    };
    find_or_import(c, connection, text, &expected, volume).await
}

/// Like [`resolve`], with a format or a checksum for the file.
pub(crate) async fn find_or_import(
    c: &Context,
    connection: &mut Connection,
    text: &str,
    expected: &Expected,
    volume: Option<&str>,
) -> Result<ImageView, CliError> {
    let known = list(connection).await?;
    let named = |name: &str| known.iter().find(|image| image.name == name).cloned();
    if let Some(image) = named(text) {
        if expected.format.is_some() || expected.checksum.is_some() {
            return Err(CliError::Local(format!(
                "--format and --checksum apply to a file or URL, but `{text}` is an image of the cluster; omit them"
            )));
        }
        return Ok(image);
    }
    let source = Source::of(Path::new(text))?;
    // Another version of a file with the same name is another image.
    let name_for = |identity: &Identity| {
        let stem = source.name();
        format!("{stem:.40}-{:08x}", identity.mark(expected) as u32)
    };
    match &source {
        Source::File(path) => {
            path.metadata().map_err(|error| {
                CliError::Local(format!(
                    "`{text}` is neither an image (clusterctl image list) nor a file: {error}"
                ))
            })?;
        }
        Source::Url(_) => {
            let identity = expected.checksum.clone().map(Identity::Contents);
            if let Some(image) = identity
                .and_then(|it| named(&name_for(&it)))
                .filter(is_complete)
            {
                return Ok(image);
            }
            volume_or_default(connection, volume).await?;
        }
    }
    let fetched = source.fetch(expected.checksum.as_ref()).await?;
    let (name, shown) = (name_for(&fetched.identity), fetched.shown.clone());
    if let Some(image) = named(&name).filter(is_complete) {
        return Ok(image);
    }
    let image = store(c, fetched, name, expected, volume).await?;
    eprintln!("imported {} as image {}", shown.display(), image.name);
    Ok(image)
}

/// Imports a temporary copy of the ISO file `original`, unless a file of that name and contents was imported before.
pub(crate) async fn import_extracted_iso(
    c: &Context,
    connection: &mut Connection,
    path: &Path,
    original: &str,
    volume: &str,
) -> Result<ImageView, CliError> {
    let expected = Expected {
        kind: ImageKind::Iso,
        format: Some(ImageFormat::Raw),
        checksum: None,
    };
    let file = path.to_owned();
    let checksum = blocking(move || Checksum::of_file(&file, None)).await?;
    let checksum = checksum.map_err(|error| CliError::Local(format!("{original} {error}")))?;
    let identity = Identity::Contents(checksum);
    let stem = upload::name_of(Path::new(original));
    let name = format!("cd-{stem:.36}-{:016x}", identity.mark(&expected));
    let known = list(connection).await?;
    if let Some(image) = known
        .into_iter()
        .find(|it| it.name == name && is_complete(it) && it.fault.is_empty())
    {
        return Ok(image);
    }
    let fetched = Fetched {
        path: path.to_owned(),
        shown: original.into(),
        identity,
        download: None,
    };
    store(c, fetched, name, &expected, Some(volume)).await
}

/// An interrupted import has no checksum yet, and is resumed instead of used.
fn is_complete(image: &ImageView) -> bool {
    !image.sha256.is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_ignore_compression_and_query() {
        for (argument, name, kind) in [
            ("dir/Installer.ISO.bz2", "installer", ImageKind::Iso),
            (
                "https://127.0.0.1/a/My%20OS.raw.xz?sig=a.iso",
                "my-os",
                ImageKind::Disk,
            ),
            (
                "http://127.0.0.1/OVMF.fd.zip#top",
                "ovmf",
                ImageKind::Firmware,
            ),
        ] {
            let source = Source::of(Path::new(argument)).unwrap();
            assert_eq!((&*source.name(), source.kind()), (name, kind));
        }
    }
}
