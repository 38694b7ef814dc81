//! Encrypts and decrypts with a key (RFC 3961 5.3). The library has the primitives, but keeps this step private.

use ring::hmac;
use smb2::auth::kerberos::crypto::{
    EncryptionType, compute_checksum, decrypt_aes_cts, decrypt_rc4_hmac, derive_key_aes,
    encrypt_aes_cts, encrypt_rc4_hmac, usage_enc, usage_int,
};
use smb2::auth::kerberos::messages::EncryptedData;

use crate::keytab::Key;

const BLOCK_BYTES: usize = 16;
const TAG_BYTES: usize = 12;

/// The purpose of a message, from which its keys are derived (RFC 4120 7.5.1).
#[derive(Clone, Copy)]
pub(super) enum Usage {
    Timestamp = 1,
    AsReply = 3,
    TgsChecksum = 6,
    TgsAuthenticator = 7,
    TgsReply = 8,
    ApAuthenticator = 11,
    ApReply = 12,
}

pub(super) fn encrypt(key: &Key, usage: Usage, plain: &[u8]) -> EncryptedData {
    let usage = usage as u32;
    let cipher = if key.kind == EncryptionType::Rc4Hmac {
        encrypt_rc4_hmac(&key.bytes, usage, plain)
    } else {
        let confounded = [&rand::random::<[u8; BLOCK_BYTES]>(), plain].concat();
        let secret = derive_key_aes(&key.bytes, &usage_enc(usage));
        let mut cipher = encrypt_aes_cts(&secret, &[0; BLOCK_BYTES], &confounded);
        cipher.extend(&tag(key, usage, &confounded).as_ref()[..TAG_BYTES]);
        cipher
    };
    EncryptedData {
        etype: key.kind as i32,
        kvno: None,
        cipher,
    }
}

/// Returns `None` if the message was altered or is for another key.
pub(super) fn decrypt(key: &Key, usage: Usage, sealed: &[u8]) -> Option<Vec<u8>> {
    if key.kind == EncryptionType::Rc4Hmac {
        // RFC 4757 gives both of a KDC's replies the same number.
        let usage = match usage {
            Usage::AsReply => Usage::TgsReply,
            other => other,
        };
        return decrypt_rc4_hmac(&key.bytes, usage as u32, sealed).ok();
    }
    let usage = usage as u32;
    let (cipher, claimed) = sealed.split_last_chunk::<TAG_BYTES>()?;
    let secret = derive_key_aes(&key.bytes, &usage_enc(usage));
    let confounded = decrypt_aes_cts(&secret, &[0; BLOCK_BYTES], cipher).ok()?;
    let expected = tag(key, usage, &confounded);
    // The comparison takes the same time wherever the tags differ.
    let pairs = claimed.iter().zip(expected.as_ref());
    let difference = pairs.fold(0, |bits, (a, b)| bits | (a ^ b));
    let plain = confounded.get(BLOCK_BYTES..)?;
    (difference == 0).then(|| plain.to_vec())
}

/// Returns a keyed checksum and the number of its type.
pub(super) fn checksum(key: &Key, usage: Usage, data: &[u8]) -> (Vec<u8>, i32) {
    let kind = match key.kind {
        EncryptionType::Aes256CtsHmacSha196 => 16,
        EncryptionType::Aes128CtsHmacSha196 => 15,
        EncryptionType::Rc4Hmac => -138,
    };
    let sum = compute_checksum(&key.bytes, usage as u32, data, key.kind);
    (sum, kind)
}

fn tag(key: &Key, usage: u32, data: &[u8]) -> hmac::Tag {
    let secret = derive_key_aes(&key.bytes, &usage_int(usage));
    let secret = hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, &secret);
    hmac::sign(&secret, data)
}
