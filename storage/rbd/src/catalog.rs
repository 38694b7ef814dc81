//! Reads RBD's directory and image headers without opening an image, which takes a dozen requests and caches its results.
//!
//! The layout is that of image format 2, which every OSD and kernel client relies on.

use std::sync::Arc;

use session_store::{FileInfo, PRIVATE_PREFIX, Result, StoreError};

use crate::connection::Connection;
use crate::ffi::{Answer, Client, Entries, Errno, optional};

/// Maps `name_NAME` to an image's ID, and `id_ID` to its name.
pub(crate) const DIRECTORY: &str = "rbd_directory";
/// The image metadata `baton.token`. Its value is `TOKEN IMAGE-ID`, so that a copy or clone does not inherit the token.
pub(crate) const TOKEN_KEY: &str = "metadata_baton.token";
/// See [`crate::lock`]. It is not image metadata, so no copy has it.
pub(crate) const HOLDER_KEY: &str = "baton_holder";
/// Followed by the IDs of the session and the draft.
pub(crate) const DRAFT_PREFIX: &str = ".baton-draft-";
/// Followed by the image's ID.
pub(crate) const REMOVED_PREFIX: &str = ".baton-removed-";

/// An image that does not watch its header must be reopened when one of these changes.
const LAYOUT_KEYS: [&str; 5] = ["size", "features", "flags", "parent", "snap_seq"];
/// As for a file. Ceph's own limit depends on the OSDs' configuration.
const NAME_BYTES_MAX: usize = 255;

/// An image's header at one moment.
pub(crate) struct Header {
    pub(crate) size_bytes: u64,
    pub(crate) features: u64,
    pub(crate) token: u32,
    /// The stored values, for an update that expects them. Each is empty if it is missing.
    pub(crate) token_value: Vec<u8>,
    pub(crate) holder_value: Vec<u8>,
    pub(crate) layout: Entries,
}

impl Header {
    pub(crate) async fn read(client: &Arc<Client>, id: &str) -> Answer<Header> {
        let keys = [&LAYOUT_KEYS[..], &[TOKEN_KEY, HOLDER_KEY]].concat();
        let mut values = client.values(&header_object(id), &keys).await?;
        let number = |key| Some(u64::from_le_bytes(*values.get(key)?.first_chunk()?));
        let (size_bytes, features) = number("size")
            .zip(number("features"))
            .ok_or(Errno::NOT_FOUND)?;
        let token_value = values.remove(TOKEN_KEY).unwrap_or_default();
        Ok(Header {
            size_bytes,
            features,
            token: parse_token(&token_value, id).unwrap_or(0),
            token_value,
            holder_value: values.remove(HOLDER_KEY).unwrap_or_default(),
            layout: values,
        })
    }

    pub(crate) fn info(&self, id: &str) -> FileInfo {
        FileInfo {
            identity: identity(id),
            size_bytes: self.size_bytes,
            token: self.token,
        }
    }
}

pub(crate) fn header_object(id: &str) -> String {
    format!("rbd_header.{id}")
}

/// The object through which Ceph's own tools find an image's ID.
pub(crate) fn id_object(name: &str) -> String {
    format!("rbd_id.{name}")
}

pub(crate) fn token_value(token: u32, id: &str) -> Vec<u8> {
    format!("{token} {id}").into_bytes()
}

fn parse_token(value: &[u8], id: &str) -> Option<u32> {
    let (token, image) = str::from_utf8(value).ok()?.split_once(' ')?;
    token.parse().ok().filter(|_| image == id)
}

/// Hashes an ID with FNV-1a, because it can have more than 64 bits and every version must agree.
pub(crate) fn identity(id: &str) -> u64 {
    id.bytes().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3)
    })
}

pub(crate) fn check_disk_name(name: &str) -> Result<()> {
    if (1..=NAME_BYTES_MAX).contains(&name.len())
        && !name.contains(['/', '@', '\0'])
        && !name.starts_with(PRIVATE_PREFIX)
    {
        return Ok(());
    }
    Err(StoreError::Invalid(format!(
        "{name:?} cannot name an RBD image: use 1 to {NAME_BYTES_MAX} bytes without `/` or `@`, not beginning with `{PRIVATE_PREFIX}`"
    )))
}

pub(crate) async fn id_of(client: &Arc<Client>, name: &str) -> Answer<Option<String>> {
    look_up(client, &format!("name_{name}")).await
}

/// Returns an image's name, unless its deletion has begun. Both Baton and `rbd rm` change the directory first.
pub(crate) async fn name_of(client: &Arc<Client>, id: &str) -> Answer<Option<String>> {
    let name = look_up(client, &format!("id_{id}")).await?;
    Ok(name.filter(|it| !it.starts_with(REMOVED_PREFIX)))
}

pub(crate) async fn require_image(client: &Arc<Client>, id: &str) -> Answer<()> {
    name_of(client, id).await?.map(drop).ok_or(Errno::NOT_FOUND)
}

async fn look_up(client: &Arc<Client>, key: &str) -> Answer<Option<String>> {
    let value = optional(client.value(DIRECTORY, key).await)?.flatten();
    Ok(value.and_then(|it| decode_string(&it)))
}

/// Returns the ID of a disk that must exist.
pub(crate) async fn find(connection: &Connection, name: &str) -> Result<String> {
    check_disk_name(name)?;
    let id = connection.query(id_of(&connection.client, name)).await?;
    id.ok_or(StoreError::NotFound)
}

/// Returns the name and ID of every image, including hidden ones.
pub(crate) async fn images(connection: &Connection) -> Result<Vec<(String, String)>> {
    let entries = connection.entries(DIRECTORY, "name_").await?.into_iter();
    Ok(entries
        .filter_map(|(name, id)| Some((name, decode_string(&id)?)))
        .collect())
}

/// Ceph encodes a string as its length in 32 bits, followed by its bytes.
pub(crate) fn encode_string(text: &str) -> Vec<u8> {
    [&(text.len() as u32).to_le_bytes(), text.as_bytes()].concat()
}

pub(crate) fn decode_string(bytes: &[u8]) -> Option<String> {
    let (length, rest) = bytes.split_first_chunk()?;
    String::from_utf8(rest.get(..u32::from_le_bytes(*length) as usize)?.to_vec()).ok()
}
