//! A ticket, and the proofs of holding it.

use std::time::{SystemTime, UNIX_EPOCH};

use session_store::Result;
use smb2::auth::kerberos::messages::{
    KdcRep, encode_ap_req, encode_authenticator, parse_ap_rep, parse_enc_ap_rep_part,
    parse_enc_kdc_rep_part, parse_gss_api_wrapper,
};
use smb2::auth::spnego::{
    OID_KERBEROS, OID_MS_KERBEROS, parse_neg_token_resp, wrap_neg_token_init,
};
use yasna::Tag;

use super::cipher::{self, Usage};
use crate::keytab::Key;
use crate::status::malformed;

/// The identifiers of GSS-API tokens, and the checksum that carries the context's flags (RFC 4121 4.1).
const AP_REQUEST: [u8; 2] = [1, 0];
const AP_REPLY: [u8; 2] = [2, 0];
const GSS_CHECKSUM: i32 = 0x8003;
/// Mutual authentication and integrity, without delegation.
const GSS_FLAGS: u32 = 0x2 | 0x20;

pub(crate) struct Ticket {
    reply: KdcRep,
    pub(super) key: Key,
    pub(super) ends_at: SystemTime,
}

impl Ticket {
    /// Decrypts a KDC's reply. Returns `None` unless it is for `key` and answers the request with `nonce`.
    pub(super) fn open(reply: KdcRep, key: &Key, usage: Usage, nonce: u32) -> Option<Ticket> {
        let plain = cipher::decrypt(key, usage, &reply.enc_part.cipher)?;
        let secret = parse_enc_kdc_rep_part(&plain).ok()?;
        (secret.nonce == nonce).then_some(Ticket {
            reply,
            key: Key::new(secret.key.keytype, &secret.key.keyvalue)?,
            ends_at: parse_time(&secret.endtime)?,
        })
    }

    /// Returns the AP-REQ that authorizes a request for another ticket.
    pub(super) fn proof_for_kdc(&self, request_body: &[u8]) -> Vec<u8> {
        let (sum, kind) = cipher::checksum(&self.key, Usage::TgsChecksum, request_body);
        self.proof(Usage::TgsAuthenticator, (&sum, kind), false)
    }

    /// Returns a new SPNEGO token for the file server.
    pub(crate) fn token(&self) -> Vec<u8> {
        // The length of the channel bindings, their empty hash, and the flags.
        let flags = [16, 0, 0, 0, 0, GSS_FLAGS].map(u32::to_le_bytes).concat();
        let proof = self.proof(Usage::ApAuthenticator, (&flags, GSS_CHECKSUM), true);
        let token = yasna::construct_der(|writer| {
            writer.write_tagged(Tag::application(0), |it| {
                it.write_der(&[OID_KERBEROS, &AP_REQUEST, &proof].concat());
            });
        });
        wrap_neg_token_init(&[OID_MS_KERBEROS, OID_KERBEROS], &token)
    }

    /// Returns the session's key, given the file server's answer to [`Ticket::token`].
    pub(crate) fn session_key(&self, answer: &[u8]) -> Result<Vec<u8>> {
        let token = parse_neg_token_resp(answer).map_err(malformed)?;
        let token = token.response_token.unwrap_or_default();
        let token = parse_gss_api_wrapper(&token).map_or(token, |(_, inner, _)| inner);
        let reply = token.strip_prefix(&AP_REPLY).unwrap_or(&token);
        let sealed = parse_ap_rep(reply).map_err(malformed)?.enc_part.cipher;
        let plain = cipher::decrypt(&self.key, Usage::ApReply, &sealed);
        let plain = plain.ok_or_else(|| malformed("it does not match the Kerberos ticket"))?;
        let subkey = parse_enc_ap_rep_part(&plain).map_err(malformed)?.subkey;
        Ok(subkey.map_or_else(|| self.key.bytes.clone(), |it| it.keyvalue))
    }

    fn proof(&self, usage: Usage, checksum: (&[u8], i32), is_mutual: bool) -> Vec<u8> {
        let (realm, client) = (&self.reply.crealm, &self.reply.cname);
        let (time, microseconds) = now();
        let sequence = is_mutual.then(super::new_nonce);
        let checksum = Some(checksum);
        let plain =
            encode_authenticator(realm, client, &time, microseconds, None, sequence, checksum);
        let sealed = cipher::encrypt(&self.key, usage, &plain);
        encode_ap_req(&self.reply.ticket, &sealed, is_mutual)
    }
}

/// Returns the time as `YYYYMMDDHHMMSSZ`, and its microseconds.
pub(super) fn now() -> (String, u32) {
    let now = SystemTime::now();
    let text = humantime::format_rfc3339_seconds(now).to_string();
    let elapsed = now.duration_since(UNIX_EPOCH).unwrap_or_default();
    (text.replace(['-', 'T', ':'], ""), elapsed.subsec_micros())
}

fn parse_time(text: &str) -> Option<SystemTime> {
    let mut text = (text.is_ascii() && text.len() == 15).then(|| text.to_owned())?;
    for (position, separator) in [(12, ':'), (10, ':'), (8, 'T'), (6, '-'), (4, '-')] {
        text.insert(position, separator);
    }
    humantime::parse_rfc3339(&text).ok()
}
