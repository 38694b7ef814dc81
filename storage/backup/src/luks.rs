//! The subset of LUKS 1 that backups use: AES-256-XTS, SHA-256 and one key slot (the LUKS1 On-Disk Format Specification).
//!
//! Each file has a random master key, which its header holds under the backup key.

use std::io;
use std::num::NonZeroU32;

use aes::Aes256;
use aes::cipher::{Array, BlockCipherDecrypt, BlockCipherEncrypt, KeyInit};
use bytes::BufMut;
use ring::digest::{Context, SHA256, SHA256_OUTPUT_LEN};
use ring::pbkdf2::{self, PBKDF2_HMAC_SHA256};

use crate::key::{BackupKey, fill_random, random};

/// The header with the material of the first key slot. The other slots are disabled, and have no space in the file.
pub(crate) const HEADER_BYTES: usize = (FIRST_SLOT_SECTOR + SLOT_SECTORS) * SECTOR_BYTES;

const SECTOR_BYTES: usize = 512;
const KEY_BYTES: usize = 64;
const SALT_BYTES: usize = 32;
const DIGEST_BYTES: usize = 20;
const STRIPES: usize = 4_000;
const SLOTS: usize = 8;
const FIRST_SLOT_SECTOR: usize = 8;
/// The stripes of one slot, rounded up to 4 KiB.
const SLOT_SECTORS: usize = 504;
const SLOT_ENABLED: u32 = 0x00ac_71f3;
const SLOT_DISABLED: u32 = 0x0000_dead;

/// The format's minimum. More would not strengthen a random key.
const ITERATIONS: NonZeroU32 = NonZeroU32::new(1_000).unwrap();

const DIGEST_AT: usize = 112;
const DIGEST_SALT_AT: usize = DIGEST_AT + DIGEST_BYTES;
const SLOT_SALT_AT: usize = 216;
const MATERIAL_AT: usize = FIRST_SLOT_SECTOR * SECTOR_BYTES;

type MasterKey = [u8; KEY_BYTES];

/// AES-XTS (IEEE 1619) on whole sectors, with the sector's number as the tweak.
pub(crate) struct Cipher {
    data: Aes256,
    tweak: Aes256,
}

impl Cipher {
    fn new(key: &MasterKey) -> Cipher {
        let half = |at: usize| {
            let half: [u8; 32] = std::array::from_fn(|index| key[at + index]);
            Aes256::new(&Array::from(half))
        };
        Cipher {
            data: half(0),
            tweak: half(32),
        }
    }

    /// Encrypts the sectors that begin at a byte offset.
    pub(crate) fn encrypt(&self, offset: u64, data: &mut [u8]) {
        self.mask(offset, data);
        self.data
            .encrypt_blocks(aes::Block::slice_as_chunks_mut(data).0);
        self.mask(offset, data);
    }

    /// Decrypts the sectors that begin at a byte offset.
    pub(crate) fn decrypt(&self, offset: u64, data: &mut [u8]) {
        self.mask(offset, data);
        self.data
            .decrypt_blocks(aes::Block::slice_as_chunks_mut(data).0);
        self.mask(offset, data);
    }

    /// XORs each block with its tweak. Separate passes let the processor encrypt many blocks in parallel.
    fn mask(&self, offset: u64, data: &mut [u8]) {
        let first = offset / SECTOR_BYTES as u64;
        for (sector, number) in data.chunks_mut(SECTOR_BYTES).zip(first..) {
            let mut tweak = aes::Block::from(u128::from(number).to_le_bytes());
            self.tweak.encrypt_block(&mut tweak);
            let mut tweak = u128::from_le_bytes(tweak.0);
            for block in sector.as_chunks_mut::<16>().0 {
                *block = (u128::from_le_bytes(*block) ^ tweak).to_le_bytes();
                // Multiplies by x in GF(2^128).
                tweak = (tweak << 1) ^ ((tweak >> 127) * 0x87);
            }
        }
    }
}

fn derive<const N: usize>(secret: &[u8], salt: &[u8]) -> [u8; N] {
    let mut derived = [0; N];
    pbkdf2::derive(PBKDF2_HMAC_SHA256, ITERATIONS, salt, secret, &mut derived);
    derived
}

fn slot_cipher(key: &BackupKey, salt: &[u8]) -> Cipher {
    Cipher::new(&derive(key.passphrase().as_bytes(), salt))
}

fn xor(one: &MasterKey, other: &MasterKey) -> MasterKey {
    std::array::from_fn(|index| one[index] ^ other[index])
}

/// Folds all stripes but the last, which is the result XORed with the master key.
fn diffuse(stripes: &[MasterKey]) -> MasterKey {
    stripes.iter().fold([0; KEY_BYTES], |sum, stripe| {
        let mut sum = xor(&sum, stripe);
        for (part, number) in sum.chunks_mut(SHA256_OUTPUT_LEN).zip(0u32..) {
            let mut hash = Context::new(&SHA256);
            hash.update(&number.to_be_bytes());
            hash.update(part);
            part.copy_from_slice(hash.finish().as_ref());
        }
        sum
    })
}

fn put_text(header: &mut Vec<u8>, text: &str, length: usize) {
    header.put_slice(text.as_bytes());
    header.put_bytes(0, length - text.len());
}

/// Creates the header and the cipher of a new file.
pub(crate) fn create(key: &BackupKey) -> io::Result<(Vec<u8>, Cipher)> {
    let master: MasterKey = random()?;
    let (digest_salt, slot_salt) = (random::<SALT_BYTES>()?, random::<SALT_BYTES>()?);
    let id = hex::encode(random::<16>()?);
    let uuid = [0..8, 8..12, 12..16, 16..20, 20..32].map(|part| &id[part]);
    let slot_sector = |slot: usize| (FIRST_SLOT_SECTOR + slot * SLOT_SECTORS) as u32;

    let mut header: Vec<u8> = Vec::with_capacity(HEADER_BYTES);
    header.put_slice(b"LUKS\xba\xbe");
    header.put_u16(1); // version
    for name in ["aes", "xts-plain64", "sha256"] {
        put_text(&mut header, name, 32);
    }
    header.put_u32(slot_sector(SLOTS)); // the payload's offset, which qcow2 ignores
    header.put_u32(KEY_BYTES as u32);
    header.put_slice(&derive::<DIGEST_BYTES>(&master, &digest_salt));
    header.put_slice(&digest_salt);
    header.put_u32(ITERATIONS.get());
    put_text(&mut header, &uuid.join("-"), 40);
    for slot in 0..SLOTS {
        let (state, iterations, salt) = match slot {
            0 => (SLOT_ENABLED, ITERATIONS.get(), slot_salt),
            _ => (SLOT_DISABLED, 0, [0; SALT_BYTES]),
        };
        header.put_u32(state);
        header.put_u32(iterations);
        header.put_slice(&salt);
        header.put_u32(slot_sector(slot));
        header.put_u32(STRIPES as u32);
    }
    header.resize(HEADER_BYTES, 0);

    let material = &mut header[MATERIAL_AT..][..STRIPES * KEY_BYTES];
    fill_random(material)?;
    let stripes = material.as_chunks_mut::<KEY_BYTES>().0;
    stripes[STRIPES - 1] = xor(&diffuse(&stripes[..STRIPES - 1]), &master);
    slot_cipher(key, &slot_salt).encrypt(0, material);
    Ok((header, Cipher::new(&master)))
}

/// Returns the cipher of a file, unless the key is wrong or the header is damaged.
pub(crate) fn open(header: &[u8], key: &BackupKey) -> Option<Cipher> {
    let field = |at: usize, length: usize| header.get(at..at + length);
    let mut material = field(MATERIAL_AT, STRIPES * KEY_BYTES)?.to_vec();
    slot_cipher(key, field(SLOT_SALT_AT, SALT_BYTES)?).decrypt(0, &mut material);
    let (last, stripes) = material.as_chunks::<KEY_BYTES>().0.split_last()?;
    let master = xor(&diffuse(stripes), last);
    let digest = derive::<DIGEST_BYTES>(&master, field(DIGEST_SALT_AT, SALT_BYTES)?);
    (digest[..] == *field(DIGEST_AT, DIGEST_BYTES)?).then(|| Cipher::new(&master))
}
