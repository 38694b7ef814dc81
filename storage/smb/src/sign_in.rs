//! Negotiates the protocol and sets up a session (MS-SMB2 3.2.5.2 and 3.2.5.3).
//!
//! The library's own session setup is not used: it does not ask the server to refuse unsigned requests, and it derives
//! wrong keys for AES-256.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use host_util::lock::MutexExt;
use session_store::{Result, StoreError};
use smb2::crypto::encryption::Cipher;
use smb2::crypto::kdf::{DerivedKeys, derive_session_keys};
use smb2::crypto::signing::{algorithm_for_dialect, verify_signature};
use smb2::msg::session_setup::{
    SessionSetupRequest, SessionSetupRequestFlags, SessionSetupResponse,
};
use smb2::types::flags::{Capabilities, SecurityMode};
use smb2::types::status::NtStatus;
use smb2::types::{Command, Dialect};
use smb2::{Frame, NegotiatedParams};

use crate::account::{Account, Method, Password};
use crate::kerberos::Kerberos;
use crate::link::{Link, decode};
use crate::request::Request;
use crate::{SmbConfig, socket, status};

/// The server answers an eviction only after the old session's writes have ended. A rejection would have come within
/// this time, so other sign-ins wait no longer.
const EVICTION_TURN: Duration = Duration::from_secs(1);
/// The length of the session key, and of every derived key but those of AES-256.
const KEY_BYTES: usize = 16;

/// A session that is not connected to a share yet.
pub(crate) struct SignedIn {
    pub(crate) link: Arc<Link>,
    pub(crate) params: NegotiatedParams,
    keys: DerivedKeys,
}

/// Signs in with one attempt. The server first ends the session `evicted`, if that belongs to the same account.
pub(crate) async fn sign_in(
    config: &SmbConfig,
    account: &Account,
    evicted: Option<u64>,
) -> Result<SignedIn> {
    let began_after = account.finished_attempts();
    let (link, params) = negotiate(config).await?;
    // Older dialects derive their keys from the ticket alone, so a recorded session could be replayed.
    if matches!(config.secret, crate::SmbSecret::Keytab(_)) && params.dialect < Dialect::Smb3_1_1 {
        return Err(StoreError::Invalid(format!(
            "Kerberos needs SMB 3.1.1, which {} does not offer; enable it, or use a password",
            link.server
        )));
    }
    let mut turn = Some(account.turn(began_after).await?);
    let setup = Setup {
        previous_session_id: evicted.unwrap_or(0),
        account,
        link,
        params,
    };
    let mut attempt = pin!(setup.run());
    let signed_in = tokio::select! {
        outcome = &mut attempt => outcome,
        () = tokio::time::sleep(EVICTION_TURN), if evicted.is_some() => {
            turn = None;
            attempt.await
        }
    };
    let signed_in = signed_in.map_err(before_session);
    if let Some(turn) = turn {
        turn.finish(&signed_in.as_ref().map(drop).map_err(Clone::clone));
    }
    let signed_in = signed_in?;
    if config.encrypts.unwrap_or(signed_in.params.cipher.is_some()) {
        signed_in.encrypt()?;
    }
    Ok(signed_in)
}

/// Reclassifies the loss of a session that the caller never had.
pub(crate) fn before_session(error: StoreError) -> StoreError {
    match error {
        StoreError::Lost(text) => StoreError::Unavailable(text),
        other => other,
    }
}

impl SignedIn {
    /// Encrypts all later messages.
    pub(crate) fn encrypt(&self) -> Result<()> {
        let mut connection = self.link.connection.clone();
        let Some(cipher) = self.params.cipher else {
            return Err(StoreError::Invalid(format!(
                "{} offers no encryption; enable it on the server, or append `?encrypt=off` to the address to send the disks' data unencrypted",
                self.link.server
            )));
        };
        // A second activation would use nonces again.
        if !connection.should_encrypt() {
            let (sending, receiving) = (&self.keys.encryption_key, &self.keys.decryption_key);
            connection.activate_encryption(sending.clone(), receiving.clone(), cipher);
        }
        Ok(())
    }
}

pub(crate) async fn negotiate(config: &SmbConfig) -> Result<(Arc<Link>, NegotiatedParams)> {
    let server = socket::endpoint(&config.host, config.port);
    let stream = socket::connect(&config.host, config.port, config.source).await;
    let stream = stream.map_err(|error| {
        StoreError::Unavailable(format!(
            "cannot reach the SMB server {server}: {error}; check its address, its service and the firewall"
        ))
    })?;
    let link = Link::new(stream, server.clone());
    let mut connection = link.connection.clone();
    let negotiated = link.watched(connection.negotiate()).await;
    let too_old = |version: &str| {
        StoreError::Invalid(format!(
            "{server} supports only {version}; enable SMB 3 on the server"
        ))
    };
    match (negotiated, connection.params()) {
        (Ok(()), Some(it)) if it.dialect >= Dialect::Smb3_0 => Ok((link, with_cipher(it))),
        (Ok(()), _) => Err(too_old("SMB 2")),
        (Err(smb2::Error::Protocol { status, .. }), _) if status::is_unsupported(status) => {
            Err(too_old("SMB 1"))
        }
        (Err(error), _) => Err(StoreError::Unavailable(format!(
            "{server} did not negotiate SMB 3 ({error}); it may be stopping or overloaded, support only SMB 1, or \
             not be an SMB server"
        ))),
    }
}

/// Before SMB 3.1.1, a capability stands for the only cipher.
fn with_cipher(mut params: NegotiatedParams) -> NegotiatedParams {
    if params.dialect < Dialect::Smb3_1_1 && params.capabilities.contains(Capabilities::ENCRYPTION)
    {
        params.cipher = Some(Cipher::Aes128Ccm);
    }
    params
}

struct Setup<'a> {
    account: &'a Account,
    link: Arc<Link>,
    params: NegotiatedParams,
    previous_session_id: u64,
}

impl Setup<'_> {
    async fn run(self) -> Result<SignedIn> {
        let (reply, key) = match &self.account.method {
            Method::Ntlm(password) => self.present_password(password).await?,
            Method::Kerberos(kerberos) => self.present_ticket(kerberos).await?,
        };
        let flags = decode::<SessionSetupResponse>(&reply)?.session_flags;
        if flags.is_guest() || flags.is_null() {
            return Err(self.rejected(
                "it offers only guest access, which cannot be signed or fenced; check the user and the password, or \
                 create an account on the server",
            ));
        }
        let keys = self.derive_keys(&key);
        let algorithm = algorithm_for_dialect(self.params.dialect, self.params.gmac_negotiated);
        let message_id = reply.header.message_id.0;
        verify_signature(&reply.raw, &keys.signing_key, algorithm, message_id, false)
            .map_err(|_| self.link.end("the server did not prove its identity"))?;
        let mut connection = self.link.connection.clone();
        connection.activate_signing(keys.signing_key.clone(), algorithm);
        let signed_in = SignedIn {
            link: self.link,
            params: self.params,
            keys,
        };
        if flags.encrypt_data() {
            signed_in.encrypt()?;
        }
        signed_in.link.is_signed_in.store(true, Ordering::Relaxed);
        Ok(signed_in)
    }

    /// Returns the final reply and the session key.
    async fn present_password(&self, password: &Password) -> Result<(Frame, Vec<u8>)> {
        let mut ntlm = password.authenticator();
        let reply = self.round(ntlm.negotiate()).await?;
        self.expect(&reply, NtStatus::MORE_PROCESSING_REQUIRED)?;
        let challenge = decode::<SessionSetupResponse>(&reply)?.security_buffer;
        let proof = ntlm.authenticate(&challenge).map_err(status::malformed)?;
        let reply = self.round(proof).await?;
        self.expect(&reply, NtStatus::SUCCESS)?;
        Ok((reply, ntlm.session_key().unwrap_or_default().to_vec()))
    }

    /// Returns the final reply and the session key.
    async fn present_ticket(&self, kerberos: &Kerberos) -> Result<(Frame, Vec<u8>)> {
        let ticket = kerberos.ticket().await?;
        let reply = self.round(ticket.token()).await?;
        let status = reply.header.status;
        if status != NtStatus::SUCCESS {
            kerberos.forget_ticket();
        }
        if let NtStatus::LOGON_FAILURE | NtStatus::MORE_PROCESSING_REQUIRED = status {
            // The KDC has accepted the keytab, so another attempt cannot lock the account.
            return Err(StoreError::Unavailable(format!(
                "{} refused the Kerberos ticket of `{}`; check for clock skew, and that the server is a member of \
                 the domain",
                self.link.server, self.account.name
            )));
        }
        self.expect(&reply, NtStatus::SUCCESS)?;
        let answer = decode::<SessionSetupResponse>(&reply)?.security_buffer;
        Ok((reply, ticket.session_key(&answer)?))
    }

    async fn round(&self, security_buffer: Vec<u8>) -> Result<Frame> {
        let signing = SecurityMode::SIGNING_ENABLED | SecurityMode::SIGNING_REQUIRED;
        let body = SessionSetupRequest {
            flags: SessionSetupRequestFlags(0),
            security_mode: SecurityMode::new(signing),
            capabilities: Capabilities::default(),
            channel: 0,
            previous_session_id: self.previous_session_id,
            security_buffer,
        };
        let request = Request::new(Command::SessionSetup, body);
        let reply = self.link.send_one(None, request).await?;
        let mut connection = self.link.connection.clone();
        connection.set_session_id(reply.header.session_id);
        Ok(reply)
    }

    fn expect(&self, reply: &Frame, expected: NtStatus) -> Result<()> {
        let (status, server) = (reply.header.status, &self.link.server);
        match status::rejection(status) {
            _ if status == expected => Ok(()),
            Some(cause) => Err(self.rejected(cause)),
            None if status == NtStatus::ACCESS_DENIED => Err(self.rejected(status::DENIED_ACCESS)),
            None => Err(StoreError::Unavailable(format!(
                "{server} could not check the account ({status}); check that it can reach a domain controller"
            ))),
        }
    }

    fn rejected(&self, cause: &str) -> StoreError {
        let (server, name) = (&self.link.server, &self.account.name);
        StoreError::Rejected(format!("{server} rejected `{name}`: {cause}"))
    }

    fn derive_keys(&self, key: &[u8]) -> DerivedKeys {
        let hasher = self.link.traffic.preauth.locked();
        let (dialect, hash) = (self.params.dialect, Some(hasher.value()));
        let short = derive_session_keys(&key[..key.len().min(KEY_BYTES)], dialect, hash, 128);
        match self.params.cipher {
            Some(Cipher::Aes256Ccm | Cipher::Aes256Gcm) => DerivedKeys {
                signing_key: short.signing_key,
                ..derive_session_keys(key, dialect, hash, 256)
            },
            _ => short,
        }
    }
}
