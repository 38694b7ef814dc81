//! Reads a volume's files past the cluster: in its directory, or in the layout of a LUN.

use std::fmt;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context;
use lun_layout::{Device, DirectFile, FileSummary, Lun, Reader, Scan};

/// A file on a volume. `volume` is a directory, or the file behind a LUN.
pub struct StoredFile {
    pub volume: PathBuf,
    pub name: String,
}

/// A LUN whose scans do not flush the cluster's writes.
struct Unflushed(DirectFile);

impl Device for Unflushed {
    fn size_bytes(&self) -> io::Result<u64> {
        self.0.size_bytes()
    }

    fn sector_bytes(&self) -> u64 {
        self.0.sector_bytes()
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.0.read_at(buffer, offset)
    }

    fn write_at(&self, _: &[u8], _: u64) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn zero(&self, _: u64, _: u64) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn flush(&self) -> io::Result<()> {
        Ok(())
    }
}

/// Scans a LUN. The scan starts again if the cluster deletes a file under it.
pub fn scan(path: &Path) -> anyhow::Result<(Lun, Scan)> {
    let device = Arc::new(Unflushed(DirectFile::new(File::open(path)?)?));
    let lun = Lun::open(device.clone(), Lun::identify(&*device)?)?;
    loop {
        match lun.scan() {
            Err(lun_layout::LunError::NotFound) => {}
            scan => return Ok((lun, scan?)),
        }
    }
}

/// The names of the files at the top of a volume, hidden ones included.
pub fn top_files(volume: &Path) -> anyhow::Result<Vec<String>> {
    if volume.is_dir() {
        let mut names = super::world::file_names(volume);
        names.retain(|name| volume.join(name).is_file());
        return Ok(names);
    }
    let names = scan(volume)?
        .1
        .files
        .into_iter()
        .map(|it| it.attributes.name);
    Ok(names.filter(|name| !name.contains('/')).collect())
}

impl StoredFile {
    fn on_lun(&self) -> anyhow::Result<(Lun, Option<FileSummary>)> {
        let (lun, scan) = scan(&self.volume)?;
        let named = scan
            .files
            .into_iter()
            .filter(|it| it.attributes.name == self.name);
        Ok((lun, named.max_by_key(|it| it.id.uuid)))
    }

    /// Returns `None` if the file does not exist.
    pub fn size_bytes(&self) -> anyhow::Result<Option<u64>> {
        Ok(match self.volume.is_dir() {
            true => fs::metadata(self.volume.join(&self.name))
                .ok()
                .map(|it| it.len()),
            false => self.on_lun()?.1.map(|it| it.attributes.size_bytes),
        })
    }

    pub fn read_at(&self, buffer: &mut [u8], offset: u64) -> anyhow::Result<()> {
        if self.volume.is_dir() {
            return Ok(File::open(self.volume.join(&self.name))?.read_exact_at(buffer, offset)?);
        }
        let (lun, file) = self.on_lun()?;
        let file = file.with_context(|| format!("{self} does not exist"))?;
        Ok(Reader::open(&lun, file.id)?.read_at(buffer, offset)?)
    }

    pub fn read(&self) -> anyhow::Result<Vec<u8>> {
        let size_bytes = self
            .size_bytes()?
            .with_context(|| format!("{self} does not exist"))?;
        let mut contents = vec![0; size_bytes as usize];
        self.read_at(&mut contents, 0).map(|()| contents)
    }
}

impl fmt::Display for StoredFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.volume.join(&self.name).display().fmt(f)
    }
}
