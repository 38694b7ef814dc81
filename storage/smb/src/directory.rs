//! Lists, creates, renames and deletes.

use std::sync::Arc;
use std::time::Duration;

use session_store::{Result, StoreError};
use smb2::msg::query_directory::QueryDirectoryResponse;
use smb2::pack::ReadCursor;
use smb2::types::flags::FileAttributes;
use smb2::types::status::NtStatus;
use tokio::time::Instant;

use crate::compound::Step;
use crate::handle::{Handle, visit};
use crate::layout::{self, SharePath};
use crate::link::decode;
use crate::request::{self, Mode};
use crate::status::{found, malformed};
use crate::tree::Tree;

/// Bounds the memory of one listing.
const ENTRIES_MAX: usize = 1_000_000;
/// How long a replacement waits for the readers of its target. Each has it open for about one request.
const REPLACE_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest pause between its attempts. Pauses are random, so that they do not keep step with a reader.
const REPLACE_PAUSE_MS_MAX: u64 = 20;

pub(crate) struct Entry {
    pub(crate) name: String,
    /// 0 for a directory.
    pub(crate) size_bytes: u64,
    /// Whether it is a directory, and not a link to one.
    pub(crate) is_directory: bool,
}

/// Lists the entries that match `pattern`. A directory that does not exist is empty.
pub(crate) async fn list(tree: &Arc<Tree>, path: &SharePath, pattern: &str) -> Result<Vec<Entry>> {
    let mut entries = Vec::new();
    let Some(directory) = found(Handle::open(tree, path, Mode::List).await)? else {
        return Ok(entries);
    };
    while entries.len() <= ENTRIES_MAX {
        let reply = directory.send(request::list(directory.id, pattern)).await?;
        if let NtStatus::NO_MORE_FILES | NtStatus::NO_SUCH_FILE = reply.header.status {
            entries.retain(|it| !matches!(it.name.as_str(), "." | ".."));
            return Ok(entries);
        }
        directory.check(&reply)?;
        let page = decode::<QueryDirectoryResponse>(&reply)?.output_buffer;
        parse_entries(&page, &mut entries).map_err(malformed)?;
    }
    Err(StoreError::Invalid(format!(
        "`{}` has more than {ENTRIES_MAX} files",
        path.as_str()
    )))
}

/// Runs `operation`, which creates `path`. If its directory is missing, creates that and runs it again.
pub(crate) async fn with_parents<T, F: Future<Output = Result<T>>>(
    tree: &Arc<Tree>,
    path: &SharePath,
    operation: impl Fn() -> F,
) -> Result<T> {
    match operation().await {
        Err(StoreError::NotFound) => make(tree, &path.parent()).await?,
        other => return other,
    }
    operation().await
}

/// Durably creates a directory and its parents.
async fn make(tree: &Arc<Tree>, path: &SharePath) -> Result<()> {
    let mut directory = SharePath::default();
    for name in path.as_str().split('/') {
        directory = directory.child(name);
        match visit(tree, &directory, Mode::MakeDirectory, None).await {
            Ok((attributes, _)) if attributes.is_new => flush(tree, &directory.parent()).await?,
            // Samba reports a collision to the loser of a race.
            Ok(_) | Err(StoreError::Exists) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Makes a directory's entries durable, if the server allows that. Others do so when the file is flushed.
pub(crate) async fn flush(tree: &Arc<Tree>, path: &SharePath) -> Result<()> {
    let open = request::create(path, Mode::FlushDirectory, &[]);
    let steps = vec![Step::new(request::flush)];
    match Handle::open_with(tree, path, open, steps, None).await {
        Err(error @ StoreError::Lost(_)) => Err(error),
        _ => Ok(()),
    }
}

/// Renames an open file, and creates the directory for it.
pub(crate) async fn rename(file: &Handle, to: &SharePath, replaces: bool) -> Result<()> {
    with_parents(&file.tree, to, || async {
        let deadline = Instant::now() + REPLACE_TIMEOUT;
        loop {
            let reply = file.send(request::rename(file.id, to, replaces)).await?;
            // Servers refuse to replace an open file. Deleting it first would leave the name missing.
            let is_busy = matches!(
                reply.header.status,
                NtStatus::ACCESS_DENIED | NtStatus::SHARING_VIOLATION | NtStatus::DELETE_PENDING
            );
            if !(replaces && is_busy) {
                return file.tree.check(&reply, to);
            }
            if Instant::now() >= deadline {
                return Err(StoreError::Unavailable(format!(
                    "cannot replace `{}`: another program has it open, or the account has no permission",
                    to.as_str()
                )));
            }
            let pause_ms = rand::random_range(1..=REPLACE_PAUSE_MS_MAX);
            tokio::time::sleep(Duration::from_millis(pause_ms)).await;
        }
    })
    .await
}

/// Frees an open file's name now, and has the server delete the file when its last reader closes it.
pub(crate) async fn unlink(file: &Handle) -> Result<()> {
    match rename(file, &layout::draft(&file.tree.root), false).await {
        // A full share may have no room for the new name, and deleting is how it gets room.
        Ok(()) | Err(StoreError::Full(_)) => {}
        Err(error) => return Err(error),
    }
    let request = request::set_delete_on_close(file.id, true);
    file.call(request).await.map(drop)
}

/// Deletes a file unless a session has it open. Returns whether it is gone.
pub(crate) async fn sweep(tree: &Arc<Tree>, path: &SharePath) -> Result<bool> {
    match visit(tree, path, Mode::Sweep, None).await {
        Ok(_) | Err(StoreError::NotFound) => Ok(true),
        Err(StoreError::Locked(_)) => Ok(false),
        Err(error) => Err(error),
    }
}

/// Parses FileDirectoryInformation (MS-FSCC 2.4.10).
fn parse_entries(mut page: &[u8], entries: &mut Vec<Entry>) -> smb2::Result<()> {
    loop {
        let mut cursor = ReadCursor::new(page);
        let next = cursor.read_u32_le()? as usize;
        // The index and four times.
        cursor.skip(36)?;
        let size_bytes = cursor.read_u64_le()?;
        let _used_bytes = cursor.read_u64_le()?;
        let attributes = FileAttributes(cursor.read_u32_le()?);
        let name_bytes = cursor.read_u32_le()? as usize;
        let is_directory = attributes.is_directory() && !attributes.is_reparse_point();
        entries.push(Entry {
            name: smb2::decode_name(&cursor.read_utf16_le(name_bytes)?).into_owned(),
            size_bytes: if is_directory { 0 } else { size_bytes },
            is_directory,
        });
        if next == 0 {
            return Ok(());
        }
        page = page.get(next..).unwrap_or_default();
    }
}
