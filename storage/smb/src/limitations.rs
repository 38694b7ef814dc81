//! Finds the limitations of a share, for `volume add` and `volume check`.

use std::sync::Arc;

use session_store::{NewFile, Result};
use smb2::msg::query_info::QueryInfoResponse;
use smb2::pack::ReadCursor;

use crate::draft::SmbDraft;
use crate::link::decode;
use crate::request;
use crate::tree::Tree;

/// The size of the file on which the operations are tried.
const PROBE_BYTES: u64 = 4 << 20;

const IS_NTFS: &str = "is on NTFS, which limits the fragments of a sparse file, so a disk can stop accepting writes after about 90 GiB \
    of scattered data; use ReFS, or raise the limit by formatting with `-AllocationUnitSize 64KB -UseLargeFRS`";

/// Tries the share on a draft, and returns a line for each limitation.
pub(crate) async fn warnings(tree: &Arc<Tree>) -> Result<Vec<String>> {
    let draft = SmbDraft::create(tree, NewFile::Private).await?;
    let warnings = examine(&draft).await;
    // The fence test that follows may need the space.
    let closed = draft.handle.close().await;
    warnings.and_then(|it| closed.map(|()| it))
}

async fn examine(draft: &SmbDraft) -> Result<Vec<String>> {
    let file = &draft.handle;
    file.set_size(PROBE_BYTES).await?;
    let finds_holes = file.next_data(0).await?.is_none();
    let zeroed = file.send(request::zero(file.id, 0, PROBE_BYTES)).await?;
    let file_system = file.send(request::query_file_system(file.id)).await?;
    let is_on_ntfs = file_system.header.status.is_success()
        && decode::<QueryInfoResponse>(&file_system)
            .is_ok_and(|it| is_ntfs(&it.output_buffer).unwrap_or(false));
    let limitations = [
        (draft.is_sparse && is_on_ntfs, IS_NTFS),
        (
            !draft.is_sparse,
            "has no sparse files, so a disk may occupy its full size",
        ),
        (
            !zeroed.header.status.is_success(),
            "cannot zero a range, so Baton writes zeroes and discards free no space",
        ),
        (
            !finds_holes,
            "does not report holes, so copies and backups read whole disks",
        ),
    ];
    let found = limitations.iter().filter(|(applies, _)| *applies);
    let warnings = found.map(|(_, text)| format!("WARNING: the share {text}"));
    Ok(warnings.collect())
}

/// Reads FileFsAttributeInformation (MS-FSCC 2.5.1). Samba calls every file system NTFS, but reports fewer features.
fn is_ntfs(information: &[u8]) -> smb2::Result<bool> {
    /// Reparse points, hard links and extended attributes.
    const FEATURES: u32 = 0x80 | 0x40_0000 | 0x80_0000;
    let mut cursor = ReadCursor::new(information);
    let features = cursor.read_u32_le()?;
    let _longest_file_name = cursor.read_u32_le()?;
    let name_bytes = cursor.read_u32_le()? as usize;
    Ok(cursor.read_utf16_le(name_bytes)? == "NTFS" && features & FEATURES == FEATURES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ntfs_is_told_from_servers_that_borrow_its_name() {
        for (features, name, expected) in [
            (0xC7_06FF, "NTFS", true),
            (0xC7_00EF, "NTFS", true),
            (0x05_006F, "NTFS", false),
            (0xC7_06FF, "ReFS", false),
        ] {
            let mut information = [features, 255, 8].map(u32::to_le_bytes).concat();
            information.extend(name.encode_utf16().flat_map(u16::to_le_bytes));
            assert_eq!(is_ntfs(&information).unwrap(), expected, "{features:x}");
            assert!(is_ntfs(&information[..14]).is_err());
        }
    }
}
