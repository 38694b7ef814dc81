//! The certificate authority, which creates CAs and issues node certificates.
//!
//! ```text
//!  root ──► intermediate ──► issuing ──► node
//!  10 years   as the root    with each     7 days
//!  (sealed)      (keys on voters)  node certificate
//! ```
//! The intermediate CA signs each successive issuing key, so replacing one does not require the recovery key. The
//! issuing CA's certificate is reissued with every node certificate and expires with it, so a cluster that was off for
//! months can still certify its nodes.
//!
//! A certificate's name and lifetime derive from its subject, so an issuer can be rebuilt from its key alone. This
//! module never parses a certificate.

use std::time::Duration;

use cluster_model::access::{Issuing, Root, Sha256};
use cluster_model::{NodeId, NodeRole};
use proto::tls::Identity;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PublicKeyData, SanType, SerialNumber,
    SignatureAlgorithm,
};
use serde::{Deserialize, Serialize};

use super::sealed::{self, SealError};
use super::{NoRandomness, RecoveryKey};

/// A root's life.
const ROOT_LIFE: Duration = Duration::from_secs(10 * 365 * DAY);
/// By then an issuing key is to be replaced; the leader does so when a third of this is over.
pub const ISSUING_LIFE: Duration = Duration::from_secs(90 * DAY);
/// An intermediate CA made under a root that has ended, or is about to, is good for this long: time to replace the root.
/// Who verifies a chain does not ask how old its anchor is (RFC 5280, section 6.1.1 (d)).
const GRACE: Duration = Duration::from_secs(90 * DAY);
/// A node certificate's life; it is renewed at two thirds.
pub const NODE_LIFE: Duration = Duration::from_secs(7 * DAY);
/// CAs' certificates are good from this long before they were made: what one host signs with a clock that is ahead
/// must not cut all others off.
const CA_BACKDATED: Duration = Duration::from_secs(365 * DAY);
/// Certificates are good from this long before they were made: hosts' wall clocks differ.
pub const BACKDATED: Duration = Duration::from_secs(DAY);
const DAY: u64 = 24 * 3_600;
/// An uncompressed point of P-256 (SEC 1, section 2.3.3), bytes.
const PUBLIC_KEY_BYTES: usize = 65;
/// CAs that may stand between a root and a node's certificate...
const BELOW_ROOT: u8 = 2;
/// ...and between an intermediate CA and one.
const BELOW_INTERMEDIATE: u8 = 1;
/// What binds a sealed root key to its use.
const ROOT_CONTEXT: &str = "baton root key";

/// Why nothing was certified.
#[derive(Debug, thiserror::Error)]
pub enum AuthorityError {
    /// The library refuses.
    #[error("cannot create a certificate: {0}")]
    Certificate(#[from] rcgen::Error),
    /// No random numbers.
    #[error(transparent)]
    Random(#[from] NoRandomness),
    /// The recovery key is another cluster's, or mistyped in a way that its check does not tell.
    #[error("the recovery key does not decrypt this cluster's root key: {0}")]
    Recovery(#[from] SealError),
    /// The key is none.
    #[error("the public key is not an uncompressed point of P-256")]
    BadKey,
    /// Nothing that vouches for the issuing key is good any more.
    #[error("the certificate authority has expired; run on one voter: clusterd recover-trust")]
    Ended,
    /// The root's certificate cannot be read back.
    #[error(transparent)]
    Tls(#[from] proto::tls::TlsError),
}

/// A node's public key, as it is sent: an uncompressed point of P-256.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PublicKey([u8; PUBLIC_KEY_BYTES]);

impl PublicKey {
    /// Reads it; whether the point is on the curve its first use tells.
    ///
    /// # Errors
    /// When it has another form.
    pub fn parse(bytes: &[u8]) -> Result<PublicKey, AuthorityError> {
        match <[u8; PUBLIC_KEY_BYTES]>::try_from(bytes) {
            Ok(point) if point[0] == 4 => Ok(PublicKey(point)),
            _ => Err(AuthorityError::BadKey),
        }
    }

    /// Of a key pair.
    ///
    /// # Errors
    /// When the pair is of another kind.
    pub fn of(key: &KeyPair) -> Result<PublicKey, AuthorityError> {
        PublicKey::parse(key.public_key_raw())
    }

    /// As it is sent.
    pub fn bytes(&self) -> &[u8] {
        &self.0
    }

    /// Its hash: what the log keeps of it.
    pub fn hash(&self) -> Sha256 {
        Sha256(proto::tls::sha256(&self.0))
    }
}

impl PublicKeyData for PublicKey {
    fn der_bytes(&self) -> &[u8] {
        &self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ECDSA_P256_SHA256
    }
}

/// A new key pair.
///
/// # Errors
/// When the library cannot.
pub fn new_key() -> Result<KeyPair, AuthorityError> {
    Ok(KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?)
}

fn params(
    common_name: String,
    life: Duration,
    now_ms: u64,
) -> Result<CertificateParams, AuthorityError> {
    let mut params = CertificateParams::default();
    let mut name = DistinguishedName::new();
    name.push(DnType::OrganizationName, "Baton");
    name.push(DnType::CommonName, common_name);
    params.distinguished_name = name;
    let epoch = rcgen::date_time_ymd(1970, 1, 1);
    let now = Duration::from_millis(now_ms);
    params.not_before = epoch + now.saturating_sub(BACKDATED);
    params.not_after = epoch + (now + life);
    // Positive and of 16 bytes (RFC 5280 section 4.1.2.2).
    let mut serial: [u8; 16] = sealed::random()?;
    serial[0] &= 0x7f;
    params.serial_number = Some(SerialNumber::from_slice(&serial));
    params.use_authority_key_identifier_extension = true;
    Ok(params)
}

/// What a CA's key is called: a part of its hash, so that two of one cluster are told apart.
fn key_name(key: &KeyPair) -> String {
    hex::encode(&proto::tls::sha256(key.public_key_raw())[..8])
}

fn ca_params(
    kind: &str,
    key: &KeyPair,
    below: u8,
    life: Duration,
    now_ms: u64,
) -> Result<CertificateParams, AuthorityError> {
    let mut params = params(format!("{kind} {}", key_name(key)), life, now_ms)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(below));
    let now = Duration::from_millis(now_ms);
    params.not_before = rcgen::date_time_ymd(1970, 1, 1) + now.saturating_sub(CA_BACKDATED);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(params)
}

/// A root CA with its key, just made or just opened.
pub struct RootKey {
    key: KeyPair,
    /// Its certificate, its sealed key.
    pub root: Root,
}

impl RootKey {
    /// Makes a root, its key sealed under `recovery`.
    ///
    /// # Errors
    /// See [`AuthorityError`].
    pub fn make(recovery: &RecoveryKey, now_ms: u64) -> Result<RootKey, AuthorityError> {
        let key = new_key()?;
        let certificate =
            ca_params("root", &key, BELOW_ROOT, ROOT_LIFE, now_ms)?.self_signed(&key)?;
        let sealed = recovery
            .sealing()
            .seal(ROOT_CONTEXT, &key.serialize_der())?;
        let root = Root {
            certificate_pem: certificate.pem(),
            fingerprint: Sha256(proto::tls::fingerprint(certificate.der())),
            ends_at_ms: now_ms.saturating_add(ms(ROOT_LIFE)),
            sealed_key: hex::encode(sealed),
        };
        Ok(RootKey { key, root })
    }

    /// Opens a root's key.
    ///
    /// # Errors
    /// When the recovery key is another one.
    pub fn open(root: &Root, recovery: &RecoveryKey) -> Result<RootKey, AuthorityError> {
        let sealed = hex::decode(&root.sealed_key).map_err(|_| SealError)?;
        let der = recovery.sealing().open(ROOT_CONTEXT, &sealed)?;
        Ok(RootKey {
            key: key_from_der(der)?,
            root: root.clone(),
        })
    }

    /// Makes an intermediate CA under it, and the first issuing key under that.
    ///
    /// # Errors
    /// See [`AuthorityError`].
    pub fn issue(
        &self,
        generation: u64,
        made_by: NodeId,
        now_ms: u64,
    ) -> Result<IssuingKey, AuthorityError> {
        let key = new_key()?;
        let left = Duration::from_millis(self.root.ends_at_ms.saturating_sub(now_ms));
        let life = left.max(GRACE);
        let params = ca_params("intermediate", &key, BELOW_INTERMEDIATE, life, now_ms)?;
        let root = ca_params("root", &self.key, BELOW_ROOT, ROOT_LIFE, now_ms)?;
        let certificate = params.signed_by(&key, &Issuer::new(root, &self.key))?;
        let above = IntermediateCa {
            key_der: key.serialize_der(),
            certificate_pem: certificate.pem(),
            ends_at_ms: now_ms.saturating_add(ms(life)),
            root_pem: self.root.certificate_pem.clone(),
        };
        IssuingKey::make(above, generation, made_by, now_ms)
    }
}

fn ms(life: Duration) -> u64 {
    u64::try_from(life.as_millis()).unwrap_or(u64::MAX)
}

fn key_from_der(der: Vec<u8>) -> Result<KeyPair, AuthorityError> {
    let der = rustls::pki_types::PrivatePkcs8KeyDer::from(der);
    Ok(KeyPair::from_pkcs8_der_and_sign_algo(
        &der,
        &PKCS_ECDSA_P256_SHA256,
    )?)
}

/// The intermediate CA, which vouches for issuing keys. Kept and handed on with the issuing key.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct IntermediateCa {
    /// Its key, PKCS #8.
    pub key_der: Vec<u8>,
    /// Its certificate.
    pub certificate_pem: String,
    /// When that ends, ms since the Unix epoch.
    pub ends_at_ms: u64,
    /// The root that it leads to.
    pub root_pem: String,
}

/// The issuing CA with its key and what vouches for it: what a voter signs with.
pub struct IssuingKey {
    key: KeyPair,
    intermediate: KeyPair,
    above: IntermediateCa,
    /// What the log says of it.
    pub issuing: Issuing,
}

impl std::fmt::Debug for IssuingKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("IssuingKey")
            .field("generation", &self.issuing.generation)
            .field("key", &"(secret)")
            .finish()
    }
}

/// A node's certificate.
#[derive(Clone, Debug)]
pub struct Certified {
    /// Leaf, issuing and intermediate CA, root, in PEM.
    pub chain_pem: String,
    /// When the leaf ends, ms since the Unix epoch.
    pub ends_at_ms: u64,
    /// Of the issuing CA.
    pub generation: u64,
}

impl IssuingKey {
    fn make(
        above: IntermediateCa,
        generation: u64,
        made_by: NodeId,
        now_ms: u64,
    ) -> Result<IssuingKey, AuthorityError> {
        let key = new_key()?;
        let issuing = Issuing {
            generation,
            key: PublicKey::of(&key)?.hash(),
            ends_at_ms: now_ms.saturating_add(ms(ISSUING_LIFE)),
            made_by,
        };
        IssuingKey::from_parts(issuing, key.serialize_der(), above)
    }

    /// From its keys as they lie on a disk or came from another voter.
    ///
    /// # Errors
    /// When a key cannot be read.
    pub fn from_parts(
        issuing: Issuing,
        key_der: Vec<u8>,
        above: IntermediateCa,
    ) -> Result<IssuingKey, AuthorityError> {
        Ok(IssuingKey {
            key: key_from_der(key_der)?,
            intermediate: key_from_der(above.key_der.clone())?,
            above,
            issuing,
        })
    }

    /// The key of the next generation, under the same intermediate CA.
    ///
    /// # Errors
    /// See [`AuthorityError`].
    pub fn successor(&self, made_by: NodeId, now_ms: u64) -> Result<IssuingKey, AuthorityError> {
        let generation = self.issuing.generation + 1;
        IssuingKey::make(self.above.clone(), generation, made_by, now_ms)
    }

    /// Its key, PKCS #8: to be sealed, or given to another voter.
    pub fn key_der(&self) -> Vec<u8> {
        self.key.serialize_der()
    }

    /// What vouches for it; a secret as the key is.
    pub fn above(&self) -> &IntermediateCa {
        &self.above
    }

    /// The root that it leads to.
    pub fn root_pem(&self) -> &str {
        &self.above.root_pem
    }

    /// Whether an intermediate CA signs this key. A key from level 0 is signed by the root and is its own [`IntermediateCa`]:
    /// it can certify nodes until it expires, but replacing it requires the recovery key.
    pub fn has_intermediate(&self) -> bool {
        self.key.public_key_raw() != self.intermediate.public_key_raw()
    }

    /// Whether nothing that vouches for it is good any more.
    pub fn has_ended(&self, now_ms: u64) -> bool {
        self.above.ends_at_ms <= now_ms
    }

    /// Certifies that a node has a key.
    ///
    /// # Errors
    /// See [`AuthorityError`].
    pub fn certify(
        &self,
        identity: &Identity,
        key: &PublicKey,
        now_ms: u64,
    ) -> Result<Certified, AuthorityError> {
        self.certify_for(identity, key, now_ms, NODE_LIFE)
    }

    /// Also certifies the node's DNS names and IP addresses.
    ///
    /// # Errors
    /// See [`AuthorityError`].
    pub fn certify_named(
        &self,
        identity: &Identity,
        names: &[String],
        key: &PublicKey,
        now_ms: u64,
    ) -> Result<Certified, AuthorityError> {
        self.sign(identity, names, key, now_ms, NODE_LIFE)
    }

    /// Certifies a node for another lifetime; a certificate does not outlive what vouches for it.
    ///
    /// # Errors
    /// See [`AuthorityError`].
    pub fn certify_for(
        &self,
        identity: &Identity,
        key: &PublicKey,
        now_ms: u64,
        life: Duration,
    ) -> Result<Certified, AuthorityError> {
        self.sign(identity, &[], key, now_ms, life)
    }

    fn sign(
        &self,
        identity: &Identity,
        names: &[String],
        key: &PublicKey,
        now_ms: u64,
        life: Duration,
    ) -> Result<Certified, AuthorityError> {
        if self.has_ended(now_ms) {
            return Err(AuthorityError::Ended);
        }
        let left_ms = self.above.ends_at_ms - now_ms;
        let life = life.min(Duration::from_millis(left_ms));
        let mut params = params(
            format!("node {} of {}", identity.node.0, identity.cluster),
            life,
            now_ms,
        )?;
        params.subject_alt_names = vec![SanType::URI(identity.to_string().try_into()?)];
        for name in names {
            params.subject_alt_names.push(match name.parse() {
                Ok(address) => SanType::IpAddress(address),
                Err(_) => SanType::DnsName(name.as_str().try_into()?),
            });
        }
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        let issuing = || ca_params("issuing", &self.key, 0, life, now_ms);
        let intermediate = ca_params(
            "intermediate",
            &self.intermediate,
            BELOW_INTERMEDIATE,
            life,
            now_ms,
        )?;
        let intermediate = Issuer::new(intermediate, &self.intermediate);
        let issuer_pem = match self.has_intermediate() {
            true => issuing()?.signed_by(&self.key, &intermediate)?.pem(),
            false => String::new(),
        };
        let leaf = params.signed_by(key, &Issuer::new(issuing()?, &self.key))?;
        Ok(Certified {
            chain_pem: [
                leaf.pem().as_str(),
                &issuer_pem,
                &self.above.certificate_pem,
                &self.above.root_pem,
            ]
            .concat(),
            ends_at_ms: now_ms.saturating_add(ms(life)),
            generation: self.issuing.generation,
        })
    }
}

/// A voter's identity, for what is made before the log says who is who.
pub fn identity(cluster: &str, node: NodeId, role: NodeRole) -> Identity {
    Identity {
        cluster: cluster.to_owned(),
        node,
        role,
    }
}

// Public paths of earlier releases.
#[doc(hidden)]
pub use self::IntermediateCa as Above;

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = 1_764_000_000_000;

    #[test]
    fn a_root_opens_with_its_own_recovery_key_only() {
        let recovery = RecoveryKey::new().unwrap();
        let made = RootKey::make(&recovery, NOW_MS).unwrap();
        let opened = RootKey::open(&made.root, &recovery).unwrap();
        assert_eq!(opened.key.public_key_raw(), made.key.public_key_raw());
        let other = RecoveryKey::new().unwrap();
        assert!(RootKey::open(&made.root, &other).is_err());
    }

    #[test]
    fn an_issuer_put_together_from_its_key_signs_as_the_one_that_was_made() {
        let root = RootKey::make(&RecoveryKey::new().unwrap(), NOW_MS).unwrap();
        let issuing = root.issue(1, NodeId(1), NOW_MS).unwrap();
        let again = IssuingKey::from_parts(
            issuing.issuing.clone(),
            issuing.key_der(),
            issuing.above().clone(),
        )
        .unwrap();
        let key = new_key().unwrap();
        let identity = identity("c", NodeId(3), NodeRole::Learner);
        let public = PublicKey::of(&key).unwrap();
        let certified = again.certify(&identity, &public, NOW_MS).unwrap();
        let credentials =
            proto::tls::Credentials::from_pem(&certified.chain_pem, &key.serialize_pem()).unwrap();
        assert_eq!(credentials.identity().unwrap(), identity);
        assert_eq!(certified.ends_at_ms, NOW_MS + 7 * DAY * 1_000);
    }

    #[test]
    fn a_cluster_that_was_off_for_a_year_certifies_its_nodes_in_full() {
        let root = RootKey::make(&RecoveryKey::new().unwrap(), NOW_MS).unwrap();
        let issuing = root.issue(1, NodeId(1), NOW_MS).unwrap();
        let late_ms = issuing.issuing.ends_at_ms + 365 * DAY * 1_000;
        let public = PublicKey::of(&new_key().unwrap()).unwrap();
        let identity = identity("c", NodeId(3), NodeRole::Voter);
        let certified = issuing.certify(&identity, &public, late_ms).unwrap();
        assert_eq!(certified.ends_at_ms, late_ms + ms(NODE_LIFE));
        assert_eq!(certified.chain_pem.matches("BEGIN CERTIFICATE").count(), 4);
    }

    #[test]
    fn what_ends_with_the_root_is_begun_again_with_its_recovery_key() {
        let recovery = RecoveryKey::new().unwrap();
        let made = RootKey::make(&recovery, NOW_MS).unwrap();
        let issuing = made.issue(1, NodeId(1), NOW_MS).unwrap();
        let ended_ms = made.root.ends_at_ms;
        let public = PublicKey::of(&new_key().unwrap()).unwrap();
        let identity = identity("c", NodeId(3), NodeRole::Voter);
        let refused = issuing.certify(&identity, &public, ended_ms);
        assert!(matches!(refused, Err(AuthorityError::Ended)));
        let opened = RootKey::open(&made.root, &recovery).unwrap();
        let again = opened.issue(2, NodeId(1), ended_ms).unwrap();
        let certified = again.certify(&identity, &public, ended_ms).unwrap();
        assert_eq!(certified.ends_at_ms, ended_ms + ms(NODE_LIFE));
        // The successor of one that has ended has ended too.
        let next = issuing.successor(NodeId(1), ended_ms).unwrap();
        assert!(next.has_ended(ended_ms) && !again.has_ended(ended_ms));
    }

    #[test]
    fn what_is_not_a_point_is_no_key() {
        for bad in [&[][..], &[4; 64], &[2; 65], &[4; 66]] {
            assert!(PublicKey::parse(bad).is_err());
        }
    }
}
