//! Reads and writes the [records](cluster_model::storage::records) of a volume's files. The record of `NAME` is the
//! private file `.baton-files/NAME.json`.

use std::io;

use cluster_model::replicated::state::{FileRecord, FileRecords};

use super::definitions::{read_json, unless_denied};
use super::volume_files::VolumeFiles;

const DIRECTORY: &str = ".baton-files";

fn path_of(file: &str) -> String {
    format!("{DIRECTORY}/{file}.json")
}

/// Returns `None` if the record is missing or damaged.
pub(crate) async fn read(files: &VolumeFiles, file: &str) -> io::Result<Option<FileRecord>> {
    unless_denied(read_json(files, &path_of(file)).await)
}

/// Returns all records of a volume, and reads only those that are not in `cached`.
pub(crate) async fn read_all(
    files: &VolumeFiles,
    mut cached: FileRecords,
) -> io::Result<FileRecords> {
    let mut records = FileRecords::new();
    for (name, _) in files.list(DIRECTORY).await? {
        let Some(file) = name.strip_suffix(".json") else {
            continue;
        };
        let record = match cached.remove(file) {
            None => read(files, file).await?,
            cached => cached,
        };
        records.extend(record.map(|record| (file.to_owned(), record)));
    }
    Ok(records)
}

/// Replaces a record, or removes it.
pub(crate) async fn set(
    files: &VolumeFiles,
    file: &str,
    record: Option<&FileRecord>,
) -> io::Result<()> {
    let path = path_of(file);
    match record {
        Some(record) => {
            files
                .replace(&path, serde_json::to_vec_pretty(record)?.into())
                .await
        }
        None => {
            files.remove(&format!("{path}.new")).await?;
            files.remove(&path).await
        }
    }
}
