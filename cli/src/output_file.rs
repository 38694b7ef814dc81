//! Keeps a command's output file from replacing a file of another kind, such as a key or a disk.

use std::fs::File;
use std::os::unix::fs::{FileExt, FileTypeExt};
use std::path::Path;

use crate::client::CliError;

/// Refuses a path at which writing would destroy anything but a file that begins with `magic`, which `kind` names.
pub(crate) fn check_replaceable(path: &Path, kind: &str, magic: &[u8]) -> Result<(), CliError> {
    let Ok(about) = path.metadata() else {
        return Ok(());
    };
    let holds_other_data = if about.is_file() && about.len() > 0 {
        let mut start = vec![0; magic.len()];
        let read = File::open(path).and_then(|file| file.read_exact_at(&mut start, 0));
        read.is_err() || start != magic
    } else {
        about.file_type().is_block_device()
    };
    if holds_other_data {
        return Err(CliError::Local(format!(
            "cannot write {}: the file exists, and is not {kind}; choose another name",
            path.display()
        )));
    }
    Ok(())
}
