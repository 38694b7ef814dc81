//! Lists a local directory while other requests delete files in it.

use std::ffi::OsString;
use std::fs::{Metadata, ReadDir};
use std::io;

/// The name and metadata of each entry, without the entries that were deleted since the directory was read.
pub(super) fn existing(entries: ReadDir) -> impl Iterator<Item = io::Result<(OsString, Metadata)>> {
    entries.filter_map(|entry| {
        match entry.and_then(|entry| Ok((entry.file_name(), entry.metadata()?))) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            found => Some(found),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_deleted_during_the_listing_is_skipped() {
        let directory = tempfile::tempdir().unwrap();
        for name in ["a", "b", "c"] {
            std::fs::write(directory.path().join(name), name).unwrap();
        }
        // The first call reads all three names into the C library's buffer.
        let mut listing = existing(directory.path().read_dir().unwrap());
        let (first, _) = listing.next().unwrap().unwrap();
        let deleted = if first == "a" { "b" } else { "a" };
        std::fs::remove_file(directory.path().join(deleted)).unwrap();

        let rest: Vec<_> = listing.collect::<io::Result<_>>().unwrap();
        assert_eq!(rest.len(), 1);
        assert_ne!(rest[0].0, deleted);
    }
}
