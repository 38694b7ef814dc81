//! Gets a ticket for the file server with the keys of a keytab (RFC 4120).
//!
//! | Module | Purpose |
//! |---|---|
//! | `cipher` | Encrypts and decrypts with a key |
//! | `ticket` | A ticket, and the proofs of holding it |
//! | `refusal` | What a KDC's errors mean |
//! | `profile` | Reads `krb5.conf` |
//! | `kdc` | Finds a realm's KDCs, and exchanges messages with one |

mod cipher;
mod kdc;
mod profile;
mod refusal;
mod ticket;

use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use host_util::lock::MutexExt;
use session_store::{Result, StoreError};
use smb2::auth::kerberos::crypto::EncryptionType;
use smb2::auth::kerberos::messages::{
    KrbError, PaData, PrincipalName, encode_as_req, encode_pa_enc_timestamp, encode_tgs_req,
    encode_tgs_req_body,
};
use yasna::Tag;

use crate::SmbConfig;
use crate::keytab::{self, Key, Principal};
use cipher::Usage;
use kdc::{Answer, Kdc};
use ticket::Ticket;

const NT_PRINCIPAL: i32 = 1;
const NT_SERVICE_INSTANCE: i32 = 2;
const PA_ENC_TIMESTAMP: i32 = 2;
const PA_ETYPE_INFO2: i64 = 19;

/// A session ends with its ticket, so a ticket is replaced this long before its end, or after three quarters of a short
/// life. It covers the clock skew that Kerberos allows.
const RENEWAL_MARGIN: Duration = Duration::from_secs(600);
/// The types of session keys, best first.
const SESSION_KINDS: [EncryptionType; 3] = [
    EncryptionType::Aes256CtsHmacSha196,
    EncryptionType::Aes128CtsHmacSha196,
    EncryptionType::Rc4Hmac,
];

pub(crate) struct Kerberos {
    principal: Principal,
    /// Best first, and not empty.
    keys: Vec<Key>,
    host: String,
    kdcs: Vec<Kdc>,
    source: Option<IpAddr>,
    /// The ticket for the file server, and the time to replace it.
    cached: Mutex<Option<(Arc<Ticket>, SystemTime)>>,
}

impl Kerberos {
    pub(crate) fn new(config: &SmbConfig, keytab: &[u8]) -> Result<Kerberos> {
        let (principal, keys) = keytab::select(keytab, &config.user)?;
        if config.host.parse::<IpAddr>().is_ok() {
            return Err(StoreError::Invalid(format!(
                "Kerberos needs the server's name, not the address {}; use its full DNS name in the volume's URL",
                config.host
            )));
        }
        let kdcs = config.kdcs.iter().map(|it| Kdc::parse(it));
        Ok(Kerberos {
            principal,
            keys,
            host: config.host.trim_end_matches('.').to_lowercase(),
            kdcs: kdcs.collect::<Result<_>>()?,
            source: config.source,
            cached: Mutex::default(),
        })
    }

    pub(crate) fn principal(&self) -> String {
        self.principal.to_string()
    }

    /// Returns a ticket for the file server. It presents a key to at most one KDC, once.
    pub(crate) async fn ticket(&self) -> Result<Arc<Ticket>> {
        let cached = self.cached.locked().clone();
        if let Some((ticket, renew_at)) = &cached
            && SystemTime::now() < *renew_at
        {
            return Ok(ticket.clone());
        }
        let ticket = match (self.request_ticket().await, cached) {
            (Ok(ticket), _) => Arc::new(ticket),
            (Err(StoreError::Unavailable(_)), Some((old, _)))
                if SystemTime::now() < old.ends_at =>
            {
                return Ok(old);
            }
            (Err(error), _) => return Err(error),
        };
        let life = ticket.ends_at.duration_since(SystemTime::now());
        let renew_at = ticket.ends_at - RENEWAL_MARGIN.min(life.unwrap_or_default() / 4);
        *self.cached.locked() = Some((ticket.clone(), renew_at));
        Ok(ticket)
    }

    /// Drops a ticket that the server has refused, perhaps because its own key has changed.
    pub(crate) fn forget_ticket(&self) {
        *self.cached.locked() = None;
    }

    async fn request_ticket(&self) -> Result<Ticket> {
        let nonce = new_nonce();
        let (kdc, mut answer) = self.greet(nonce).await?;
        if let Answer::Error(error) = &answer
            && error.error_code == refusal::PREAUTH_REQUIRED
        {
            // No other KDC is tried from here on: this one may have counted an attempt that it did not answer.
            let request = self.initial_request(nonce, &[timestamp(self.key_for(error))]);
            answer = kdc.ask(&request, self.source).await?;
        }
        let reply = answer.granted().map_err(|it| self.refused(&it))?;
        let mut keys = self.keys.iter();
        let key = keys.find(|it| it.kind as i32 == reply.enc_part.etype);
        let granting = key.and_then(|key| Ticket::open(reply, key, Usage::AsReply, nonce));
        let granting = granting.ok_or_else(|| refusal::outdated_keytab(&self.principal))?;
        self.request_service(&kdc, &granting).await
    }

    /// Finds a KDC that answers, with a request that proves nothing and so cannot count as a bad attempt.
    async fn greet(&self, nonce: u32) -> Result<(Kdc, Answer)> {
        let request = self.initial_request(nonce, &[]);
        if self.kdcs.is_empty() {
            let realm = self.principal.realm.clone();
            kdc::ask_configured(kdc::SYSTEM_CONFIG.into(), realm, &request, self.source).await
        } else {
            kdc::ask_any(self.kdcs.clone(), &request, self.source).await
        }
    }

    fn initial_request(&self, nonce: u32, proofs: &[PaData]) -> Vec<u8> {
        let realm = &self.principal.realm;
        let client = PrincipalName {
            name_type: NT_PRINCIPAL,
            name_string: self.principal.components.clone(),
        };
        let kinds: Vec<_> = self.keys.iter().map(|it| it.kind).collect();
        let granter = service("krbtgt", realm);
        encode_as_req(&client, realm, &granter, nonce, &kinds, proofs)
    }

    /// Returns the best key of a type that the KDC has for the account too.
    fn key_for(&self, demand: &KrbError) -> &Key {
        let offered = offered_kinds(demand.e_data.as_deref().unwrap_or_default());
        let offered = offered.unwrap_or_default();
        let mut keys = self.keys.iter();
        let shared = keys.find(|it| offered.contains(&(it.kind as i64)));
        shared.unwrap_or(&self.keys[0])
    }

    async fn request_service(&self, kdc: &Kdc, granting: &Ticket) -> Result<Ticket> {
        let (realm, nonce) = (&self.principal.realm, new_nonce());
        let server = service("cifs", &self.host);
        let body = encode_tgs_req_body(realm, &server, nonce, &SESSION_KINDS);
        let proof = granting.proof_for_kdc(&body);
        let request = encode_tgs_req(realm, &server, nonce, &SESSION_KINDS, &proof);
        let answer = kdc.ask(&request, self.source).await?;
        let reply = answer.granted().map_err(|it| self.refused(&it))?;
        if (reply.ticket.sname.name_string.first()).is_some_and(|it| it == "krbtgt") {
            return Err(StoreError::Invalid(format!(
                "{} is not in the realm {realm}; use an account of the server's own domain",
                self.host
            )));
        }
        Ticket::open(reply, &granting.key, Usage::TgsReply, nonce).ok_or_else(|| {
            StoreError::Unavailable(format!("the Kerberos server {kdc} sent an invalid ticket"))
        })
    }

    fn refused(&self, error: &KrbError) -> StoreError {
        refusal::explain(error, &self.principal, &self.host)
    }
}

fn service(kind: &str, instance: &str) -> PrincipalName {
    PrincipalName {
        name_type: NT_SERVICE_INSTANCE,
        name_string: vec![kind.into(), instance.into()],
    }
}

/// Some KDCs read the nonce as a signed number.
fn new_nonce() -> u32 {
    rand::random::<u32>() >> 1
}

/// Proves the key by encrypting the current time.
fn timestamp(key: &Key) -> PaData {
    let (time, microseconds) = ticket::now();
    let plain = encode_pa_enc_timestamp(&time, microseconds);
    let sealed = cipher::encrypt(key, Usage::Timestamp, &plain);
    let padata_value = yasna::construct_der(|writer| {
        writer.write_sequence(|fields| {
            (fields.next()).write_tagged(Tag::context(0), |it| it.write_i32(sealed.etype));
            (fields.next()).write_tagged(Tag::context(2), |it| it.write_bytes(&sealed.cipher));
        });
    });
    PaData {
        padata_type: PA_ENC_TIMESTAMP,
        padata_value,
    }
}

/// Returns the encryption types in the METHOD-DATA of a demand for preauthentication (RFC 4120 5.2.7.5).
fn offered_kinds(methods: &[u8]) -> yasna::ASN1Result<Vec<i64>> {
    let methods = yasna::parse_ber(methods, |reader| {
        reader.collect_sequence_of(|method| {
            method.read_sequence(|fields| {
                let kind = (fields.next()).read_tagged(Tag::context(1), |it| it.read_i64())?;
                let value = (fields.next()).read_tagged(Tag::context(2), |it| it.read_bytes())?;
                Ok((kind, value))
            })
        })
    })?;
    let Some((_, info)) = methods.iter().find(|(kind, _)| *kind == PA_ETYPE_INFO2) else {
        return Ok(Vec::new());
    };
    yasna::parse_ber(info, |reader| {
        reader.collect_sequence_of(|entry| {
            entry.read_sequence(|fields| {
                let kind = (fields.next()).read_tagged(Tag::context(0), |it| it.read_i64())?;
                // The salt and its parameters matter only for passwords.
                while fields.read_optional(|it| it.read_der())?.is_some() {}
                Ok(kind)
            })
        })
    })
}
