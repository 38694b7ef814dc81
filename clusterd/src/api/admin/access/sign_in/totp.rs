//! Time-based one-time codes (RFC 6238) with the parameters that every authenticator app supports, and recovery codes.

use cluster_model::access::Sha256;
use data_encoding::BASE32_NOPAD;
use ring::hmac;

use crate::resources::certificates::{NoRandomness, random};

const STEP_MS: u64 = 30_000;
const SECRET_BYTES: usize = 20;
const RECOVERY_CODES: usize = 10;

/// Returns a new secret in Base32.
pub(super) fn new_secret() -> Result<String, NoRandomness> {
    Ok(BASE32_NOPAD.encode(&random::<SECRET_BYTES>()?))
}

pub(super) fn parse_secret(text: &str) -> Option<Vec<u8>> {
    let secret = BASE32_NOPAD.decode(plain(text).as_bytes()).ok()?;
    (secret.len() == SECRET_BYTES).then_some(secret)
}

/// The names of clusters and local users need no escaping.
pub(super) fn uri(cluster: &str, user: &str, secret: &str) -> String {
    format!("otpauth://totp/Baton%20{cluster}:{user}?secret={secret}&issuer=Baton%20{cluster}")
}

/// Returns the time step of a code, if that is after `last_step`. Clocks may differ by one step.
pub(super) fn step_of(secret: &[u8], code: &str, last_step: u64, now_ms: u64) -> Option<u64> {
    let (now, given) = (now_ms / STEP_MS, hash(code));
    // After a clock that was far ahead has been corrected, the last step would block all codes.
    let is_used = |step| step <= last_step && last_step <= now + 2;
    (now.saturating_sub(1)..=now + 1)
        .rfind(|step| hash(&code_at(secret, *step)).matches(&given) && !is_used(*step))
}

fn code_at(secret: &[u8], step: u64) -> String {
    let key = hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, secret);
    let tag = hmac::sign(&key, &step.to_be_bytes());
    let tag = tag.as_ref();
    let at = usize::from(tag[19] & 0xf);
    let number = u32::from_be_bytes([tag[at] & 0x7f, tag[at + 1], tag[at + 2], tag[at + 3]]);
    format!("{:06}", number % 1_000_000)
}

/// Returns codes of 80 random bits, whose hashes need no salt.
pub(super) fn new_recovery_codes() -> Result<Vec<String>, NoRandomness> {
    let code = |_| {
        let text = BASE32_NOPAD.encode(&random::<10>()?).to_ascii_lowercase();
        Ok([&text[..4], &text[4..8], &text[8..12], &text[12..]].join("-"))
    };
    (0..RECOVERY_CODES).map(code).collect()
}

pub(super) fn hash(code: &str) -> Sha256 {
    Sha256(proto::tls::sha256(plain(code).as_bytes()))
}

/// Apps and people add spaces and hyphens, and change the case.
fn plain(text: &str) -> String {
    (text.replace(|c: char| c.is_whitespace() || c == '-', "")).to_ascii_uppercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECRET: &[u8] = b"12345678901234567890";

    #[test]
    fn codes_match_the_test_vectors_of_rfc_6238() {
        for (time_s, code) in [
            (59, "287082"),
            (1_111_111_109, "081804"),
            (20_000_000_000, "353130"),
        ] {
            assert_eq!(code_at(SECRET, time_s / 30), code);
        }
    }

    #[test]
    fn a_code_works_once_and_only_near_its_time() {
        let code = code_at(SECRET, 100);
        let typed = format!(" {} {}", &code[..3], &code[3..]);
        let at = |now, last| step_of(SECRET, &typed, last, now * STEP_MS);
        assert_eq!(
            [98, 99, 101, 102].map(|now| at(now, 0)),
            [None, Some(100), Some(100), None]
        );
        assert_eq!(
            [99, 100, 101, 9_999].map(|last| at(100, last)),
            [Some(100), None, None, Some(100)]
        );
        assert_eq!(step_of(SECRET, "", 0, 100 * STEP_MS), None);
    }
}
