//! The options that set a VM's notes.

use std::path::PathBuf;

use cluster_model::replicated::limits::NOTES_BYTES_MAX;
use proto::admin::VmSpec;

use crate::client::CliError;
use crate::text_file;

/// Leaves room for UTF-16.
const FILE_BYTES_MAX: u64 = 4 * NOTES_BYTES_MAX as u64;

#[derive(Debug, clap::Args)]
pub(super) struct NotesArgs {
    /// Set the VM's notes: free text of up to 8 KiB. An empty value removes them.
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    notes: Option<String>,
    /// Read the notes from this file, or from standard input with `-`.
    #[arg(long, value_name = "FILE", conflicts_with = "notes")]
    notes_file: Option<PathBuf>,
}

impl NotesArgs {
    pub(super) fn apply(&self, spec: &mut VmSpec) -> Result<(), CliError> {
        let notes = match &self.notes_file {
            Some(path) => Some(text_file::read(path, FILE_BYTES_MAX)?),
            None => self.notes.clone(),
        };
        if let Some(notes) = notes.filter(|notes| notes != spec.notes()) {
            spec.notes = Some(notes);
        }
        Ok(())
    }
}
