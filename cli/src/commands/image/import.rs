//! Opens a local file or a URL, and imports it as an image.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use cluster_model::access::private_image_name;
use disk_image::Layout;
use proto::admin::{ImageImportRequest, ImageKind, ImageListRequest, ImageView};

use crate::client::{self, CliError, Connection};
use crate::commands::volume;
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
#[derive(Clone, Hash)]
enum Identity {
    /// Each file that the image consists of, with its size and the time of its last change.
    Files(Vec<(PathBuf, u64, (i64, i64))>),
    Contents(Checksum),
}

impl Identity {
    fn of_file(path: &Path, format: Option<ImageFormat>) -> std::io::Result<Identity> {
        let describe = |file: &Path| -> std::io::Result<_> {
            let about = file.metadata()?;
            // Unlike the time of modification, this one cannot be copied from another file.
            let changed = (about.ctime(), about.ctime_nsec());
            Ok((file.canonicalize()?, about.len(), changed))
        };
        let mut files = vec![describe(path)?];
        // Opening the image reports why it has no layout.
        if let Ok(layout) = Layout::of(path, format) {
            for file in layout.files() {
                files.push(describe(file)?);
            }
        }
        Ok(Identity::Files(files))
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

    async fn fetch(&self, expected: &Expected) -> Result<Fetched, CliError> {
        let checksum = expected.checksum.as_ref();
        let verify = async |path: &Path, shown: &Path| {
            let (path, expected) = (path.to_owned(), checksum.cloned());
            let found = blocking(move || Checksum::of_file(&path, expected.as_ref())).await?;
            found.map_err(|error| CliError::Local(format!("{} {error}", shown.display())))
        };
        match self {
            Source::File(path) => {
                let identity = Identity::of_file(path, expected.format).map_err(|error| {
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

impl Fetched {
    async fn open(self, expected: &Expected) -> Result<LocalImage, CliError> {
        let (path, shown, format) = (self.path, self.shown.clone(), expected.format);
        let local = blocking(move || LocalImage::open_named(&path, &shown, format)).await??;
        drop(self.download);
        let checked = local.is(expected.kind);
        checked.map_err(|why| CliError::Local(format!("{} {why}", self.shown.display())))?;
        if expected.kind == ImageKind::Disk {
            local.check_length()?;
        }
        Ok(local)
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
    let fetched = source.fetch(expected).await?;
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
    let (kind, identity) = (expected.kind, fetched.identity.clone());
    let local = fetched.open(expected).await?;
    if kind == ImageKind::Disk {
        local.warnings(true).into_iter().for_each(client::warn);
    }
    let mut connection = c.connect().await?;
    let volume = volume_or_default(&mut connection, volume).await?;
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

/// The meaning of an argument that names an image, a file or a URL.
enum Named {
    Image(ImageView),
    Source(Source),
}

async fn look_up(connection: &mut Connection, text: &str) -> Result<Named, CliError> {
    let known = list(connection).await?;
    if let Some(image) = known.into_iter().find(|image| image.name == text) {
        return Ok(Named::Image(image));
    }
    let source = Source::of(Path::new(text))?;
    if let Source::File(path) = &source {
        path.metadata().map_err(|error| {
            CliError::Local(format!(
                "`{text}` is neither an image (clusterctl image list) nor a file: {error}"
            ))
        })?;
    }
    Ok(Named::Source(source))
}

/// The contents of a new VM's first disk.
pub(crate) enum BootDisk {
    Image(ImageView),
    /// A file or a download, and the volume for its copy.
    File(Box<LocalImage>, String),
}

impl BootDisk {
    /// Finds the cluster's image of that name, or opens the file or URL without importing it.
    pub(crate) async fn of(
        connection: &mut Connection,
        text: &str,
        expected: &Expected,
        volume: Option<&str>,
    ) -> Result<BootDisk, CliError> {
        match look_up(connection, text).await? {
            Named::Image(_) if expected.format.is_some() || expected.checksum.is_some() => {
                Err(CliError::Local(format!(
                    "--format and --checksum apply to a file or URL, but `{text}` is an image of the cluster; omit them"
                )))
            }
            Named::Image(image) => Ok(BootDisk::Image(image)),
            Named::Source(source) => {
                let volume = volume_or_default(connection, volume).await?;
                let local = source.fetch(expected).await?.open(expected).await?;
                Ok(BootDisk::File(Box::new(local), volume))
            }
        }
    }
}

/// Finds the cluster's CD or firmware image of that name. A file or URL is stored on `volume` as a private image.
pub(crate) async fn resolve(
    c: &Context,
    connection: &mut Connection,
    (text, kind): (&str, ImageKind),
    volume: Option<&str>,
) -> Result<ImageView, CliError> {
    let source = match look_up(connection, text).await? {
        Named::Image(image) => return Ok(image),
        Named::Source(source) => source,
    };
    let expected = Expected {
        kind,
        format: None,
        checksum: None,
    };
    if let Source::Url(_) = source {
        volume_or_default(connection, volume).await?;
    }
    let fetched = source.fetch(&expected).await?;
    store_privately(c, connection, (fetched, &source.name()), &expected, volume).await
}

/// Stores a temporary copy of the ISO file `original` as a private image.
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
    let mut fetched = Source::File(path.to_owned()).fetch(&expected).await?;
    fetched.shown = original.into();
    let stem = upload::name_of(Path::new(original));
    store_privately(c, connection, (fetched, &stem), &expected, Some(volume)).await
}

/// Stores a file as an image that teams cannot use, unless a file of that name and contents was stored before.
async fn store_privately(
    c: &Context,
    connection: &mut Connection,
    (mut fetched, stem): (Fetched, &str),
    expected: &Expected,
    volume: Option<&str>,
) -> Result<ImageView, CliError> {
    let shown = fetched.shown.display().to_string();
    // Opening reports a directory or a device, which may have no end.
    if matches!(fetched.identity, Identity::Files(_)) && fetched.path.is_file() {
        let path = fetched.path.clone();
        let checksum = blocking(move || Checksum::of_file(&path, None)).await?;
        let checksum = checksum.map_err(|error| CliError::Local(format!("{shown} {error}")))?;
        fetched.identity = Identity::Contents(checksum);
    }
    let name = private_image_name(stem, fetched.identity.mark(expected));
    let is_usable = |it: &ImageView| it.name == name && is_complete(it) && it.fault.is_empty();
    if let Some(image) = list(connection).await?.into_iter().find(is_usable) {
        return Ok(image);
    }
    let image = store(c, fetched, name, expected, volume).await?;
    eprintln!("stored {shown} as the private image {}", image.name);
    Ok(image)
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
