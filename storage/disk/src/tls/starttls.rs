//! Encodes and decodes the probe that asks whether a server offers TLS (RFC 9289, section 4.1).

use bytes::Bytes;

use crate::xdr::{Decoder, XdrError};

/// The probe's credential flavor (RFC 9289, section 4.1). Its body is empty.
pub const AUTH_TLS: u32 = 7;

/// The verifier in the reply of a server that accepts TLS.
pub const STARTTLS: &[u8; 8] = b"STARTTLS";

/// The probe's size, including the record mark.
pub const QUESTION_BYTES: usize = 44;

/// The largest reply accepted: a header with a verifier of 400 bytes (RFC 5531).
pub(crate) const ANSWER_BYTES_MAX: usize = 512;

const VERIFIER_BYTES_MAX: u32 = 400;
const LAST_FRAGMENT: u32 = 1 << 31;
const CALL: u32 = 0;
const REPLY: u32 = 1;
const RPC_VERSION: u32 = 2;
const NULL: u32 = 0;
const AUTH_NONE: u32 = 0;

/// The server's reply to the probe.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    /// The server expects a ClientHello next.
    StartTls,
    /// The server offers no TLS. The text describes its reply.
    No(String),
}

/// Encodes the probe: one record with a NULL call and the credential AUTH_TLS.
pub(crate) fn probe(xid: u32, (program, version): (u32, u32)) -> [u8; QUESTION_BYTES] {
    let words = [
        LAST_FRAGMENT | (QUESTION_BYTES as u32 - 4),
        xid,
        CALL,
        RPC_VERSION,
        program,
        version,
        NULL,
        // The credential, then the verifier: a flavor and an empty body each.
        AUTH_TLS,
        0,
        AUTH_NONE,
        0,
    ];
    let mut bytes = [0; QUESTION_BYTES];
    for (place, word) in bytes.as_chunks_mut::<4>().0.iter_mut().zip(words) {
        place.copy_from_slice(&word.to_be_bytes());
    }
    bytes
}

/// Returns the length in a record mark, if it is valid for a reply to the probe.
pub(crate) fn answer_bytes(mark: u32) -> Option<usize> {
    let length = (mark & !LAST_FRAGMENT) as usize;
    (mark & LAST_FRAGMENT != 0 && length <= ANSWER_BYTES_MAX).then_some(length)
}

/// Decodes a reply without its record mark.
pub(crate) fn decode_answer(xid: u32, answer: Bytes) -> Result<Answer, XdrError> {
    let mut answer = Decoder(answer);
    if answer.u32()? != xid || answer.u32()? != REPLY {
        return Err(XdrError::BadValue);
    }
    match answer.u32()? {
        // MSG_ACCEPTED
        0 => {
            let flavor = answer.u32()?;
            let verifier = answer.opaque(VERIFIER_BYTES_MAX)?;
            let status = answer.u32()?;
            if status != 0 {
                return Ok(Answer::No(format!(
                    "it did not execute the probe: accept_stat {status}"
                )));
            }
            answer.end()?;
            if flavor == AUTH_NONE && verifier[..] == STARTTLS[..] {
                Ok(Answer::StartTls)
            } else {
                Ok(Answer::No("it ignored the probe".into()))
            }
        }
        // MSG_DENIED
        1 => match answer.u32()? {
            0 => Ok(Answer::No("it uses another RPC version".into())),
            1 => {
                let status = answer.u32()?;
                Ok(Answer::No(format!(
                    "it rejected the probe: auth_stat {status}"
                )))
            }
            _ => Err(XdrError::BadValue),
        },
        _ => Err(XdrError::BadValue),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(words: &[u32]) -> Bytes {
        let bytes: Vec<u8> = words.iter().flat_map(|word| word.to_be_bytes()).collect();
        bytes.into()
    }

    /// "STARTTLS" as two words.
    const TOKEN: [u32; 2] = [0x5354_4152, 0x5454_4c53];

    #[test]
    fn probe_is_a_null_call_with_auth_tls() {
        assert_eq!(
            probe(0x0102_0304, (100_003, 3)),
            [
                0x80, 0, 0, 40, // one fragment
                1, 2, 3, 4, // xid
                0, 0, 0, 0, // CALL
                0, 0, 0, 2, // RPC version
                0, 1, 0x86, 0xa3, // program 100003
                0, 0, 0, 3, // version
                0, 0, 0, 0, // procedure NULL
                0, 0, 0, 7, 0, 0, 0, 0, // credential: AUTH_TLS, empty
                0, 0, 0, 0, 0, 0, 0, 0, // verifier: AUTH_NONE, empty
            ]
        );
    }

    #[test]
    fn only_a_starttls_verifier_starts_tls() {
        let yes = [9, REPLY, 0, AUTH_NONE, 8, TOKEN[0], TOKEN[1], 0];
        assert_eq!(decode_answer(9, words(&yes)), Ok(Answer::StartTls));
        let no: [&[u32]; 8] = [
            // The server offers no TLS, or an attacker stripped the offer.
            &[9, REPLY, 0, AUTH_NONE, 0, 0],
            // Another token, another flavor, a shorter token.
            &[9, REPLY, 0, AUTH_NONE, 8, TOKEN[0], TOKEN[0], 0],
            &[9, REPLY, 0, AUTH_TLS, 8, TOKEN[0], TOKEN[1], 0],
            &[9, REPLY, 0, AUTH_NONE, 4, TOKEN[0], 0],
            // PROG_UNAVAIL with the token.
            &[9, REPLY, 0, AUTH_NONE, 8, TOKEN[0], TOKEN[1], 1],
            // AUTH_ERROR: AUTH_BADCRED, AUTH_REJECTEDCRED.
            &[9, REPLY, 1, 1, 1],
            &[9, REPLY, 1, 1, 2],
            // RPC_MISMATCH.
            &[9, REPLY, 1, 0, 2, 2],
        ];
        for answer in no {
            let judged = decode_answer(9, words(answer));
            assert!(
                matches!(judged, Ok(Answer::No(_))),
                "{answer:?}: {judged:?}"
            );
        }
    }

    #[test]
    fn malformed_probe_reply_is_an_error() {
        let bad: [&[u32]; 6] = [
            &[8, REPLY, 0, AUTH_NONE, 8, TOKEN[0], TOKEN[1], 0],
            &[9, CALL, 0, AUTH_NONE, 8, TOKEN[0], TOKEN[1], 0],
            &[9, REPLY, 2],
            &[9, REPLY, 0, AUTH_NONE, u32::MAX],
            &[9, REPLY, 0, AUTH_NONE, 8, TOKEN[0]],
            // Trailing bytes.
            &[9, REPLY, 0, AUTH_NONE, 8, TOKEN[0], TOKEN[1], 0, 0],
        ];
        for answer in bad {
            assert!(decode_answer(9, words(answer)).is_err(), "{answer:?}");
        }
        assert_eq!(answer_bytes(0x8000_0020), Some(32));
        assert_eq!(answer_bytes(0x20), None, "a fragment with more to come");
        assert_eq!(answer_bytes(0x8000_0201), None, "longer than any answer");
    }
}
