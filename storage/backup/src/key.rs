//! The secret that encrypts backups.
//!
//! A key is 256 random bits, never a password. Guessing is therefore impossible without a slow hash, and the key's ID may
//! be public. Its hexadecimal form is the passphrase of each LUKS header.

use std::str::FromStr;
use std::{fmt, io};

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hmac;
use ring::rand::{SecureRandom, SystemRandom};

const ID_BYTES: usize = 8;

/// A key that encrypts backups.
#[derive(Clone)]
pub struct BackupKey([u8; 32]);

/// A key that is malformed, or does not open a backup.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum KeyError {
    #[error("a backup key consists of 64 hexadecimal digits")]
    Malformed,
    #[error(
        "{backup} is encrypted; provide the backup key with the ID {needed} (in clusterctl: --key-file)"
    )]
    Missing { backup: String, needed: String },
    #[error("wrong backup key: {backup} needs the key with the ID {needed}, not {given}")]
    Wrong {
        backup: String,
        needed: String,
        given: String,
    },
    #[error(
        "the VM's definition in {backup} cannot be decrypted, because the manifest was changed"
    )]
    Damaged { backup: String },
}

impl KeyError {
    /// The API's code for this error.
    pub fn code(&self) -> &'static str {
        match self {
            KeyError::Damaged { .. } => "E-DAMAGED",
            _ => "E-KEY",
        }
    }
}

pub(crate) fn fill_random(bytes: &mut [u8]) -> io::Result<()> {
    let filled = SystemRandom::new().fill(bytes);
    filled.map_err(|_| io::Error::other("the system provides no random numbers"))
}

pub(crate) fn random<const N: usize>() -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    fill_random(&mut bytes).map(|()| bytes)
}

impl BackupKey {
    /// Creates a random key.
    pub fn generate() -> io::Result<BackupKey> {
        random().map(BackupKey)
    }

    /// The public name of the key: 16 hexadecimal digits.
    pub fn id(&self) -> String {
        hex::encode(&self.derive("baton backup key id").as_ref()[..ID_BYTES])
    }

    /// The secret, as a key file holds it.
    pub fn passphrase(&self) -> String {
        hex::encode(self.0)
    }

    fn derive(&self, purpose: &str) -> hmac::Tag {
        let key = hmac::Key::new(hmac::HMAC_SHA256, &self.0);
        hmac::sign(&key, purpose.as_bytes())
    }

    fn manifest_key(&self) -> Option<LessSafeKey> {
        let key = UnboundKey::new(&AES_256_GCM, self.derive("baton backup manifest").as_ref());
        key.ok().map(LessSafeKey::new)
    }

    /// Encrypts a part of a manifest. Returns the nonce, the ciphertext and the tag, in hex.
    pub(crate) fn seal(&self, mut data: Vec<u8>) -> io::Result<String> {
        let nonce: [u8; NONCE_LEN] = random()?;
        let sealed = self.manifest_key().and_then(|key| {
            let nonce = Nonce::assume_unique_for_key(nonce);
            let sealed = key.seal_in_place_append_tag(nonce, Aad::empty(), &mut data);
            sealed.ok()
        });
        sealed.ok_or_else(|| io::Error::other("cannot encrypt the manifest"))?;
        Ok(hex::encode([&nonce[..], &data[..]].concat()))
    }

    /// Reverses [`BackupKey::seal`].
    pub(crate) fn open(&self, sealed: &str) -> Option<Vec<u8>> {
        let mut sealed = hex::decode(sealed).ok()?;
        let (nonce, data) = sealed.split_first_chunk_mut::<NONCE_LEN>()?;
        let (key, nonce) = (self.manifest_key()?, Nonce::assume_unique_for_key(*nonce));
        Some(key.open_in_place(nonce, Aad::empty(), data).ok()?.to_vec())
    }
}

impl FromStr for BackupKey {
    type Err = KeyError;

    /// Ignores case, white space and a byte order mark.
    fn from_str(text: &str) -> Result<BackupKey, KeyError> {
        let digits: String = text
            .trim_start_matches('\u{feff}')
            .split_whitespace()
            .collect();
        let mut key = [0; 32];
        hex::decode_to_slice(digits, &mut key).map_err(|_| KeyError::Malformed)?;
        Ok(BackupKey(key))
    }
}

impl fmt::Debug for BackupKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "BackupKey({})", self.id())
    }
}
