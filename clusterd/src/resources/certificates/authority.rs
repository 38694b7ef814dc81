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

const ROOT_LIFE: Duration = Duration::from_secs(10 * 365 * DAY);
/// The lifetime of an issuing key. The leader replaces the key after a third of it.
pub const ISSUING_LIFE: Duration = Duration::from_secs(90 * DAY);
/// The minimum lifetime of an intermediate CA, which leaves time to replace an expired root. Verifiers do not check the
/// expiry of a trust anchor (RFC 5280, section 6.1.1 (d)).
const GRACE: Duration = Duration::from_secs(90 * DAY);
/// The lifetime of a node certificate, which is renewed after two thirds of it.
pub const NODE_LIFE: Duration = Duration::from_secs(7 * DAY);
/// CA certificates are backdated this far, so that a signer whose clock is ahead cannot lock out all other nodes.
const CA_BACKDATED: Duration = Duration::from_secs(365 * DAY);
/// Node certificates are backdated this far, because wall clocks differ.
pub const BACKDATED: Duration = Duration::from_secs(DAY);
const DAY: u64 = 24 * 3_600;
/// An uncompressed point of P-256 (SEC 1, section 2.3.3), bytes.
const PUBLIC_KEY_BYTES: usize = 65;
/// The path length constraint of a root.
const BELOW_ROOT: u8 = 2;
/// The path length constraint of an intermediate CA.
const BELOW_INTERMEDIATE: u8 = 1;
/// Binds an encrypted root key to its purpose.
const ROOT_CONTEXT: &str = "baton root key";

#[derive(Debug, thiserror::Error)]
pub enum AuthorityError {
    #[error("cannot create a certificate: {0}")]
    Certificate(#[from] rcgen::Error),
    #[error(transparent)]
    Random(#[from] NoRandomness),
    #[error("the recovery key does not decrypt this cluster's root key: {0}")]
    Recovery(#[from] SealError),
    #[error("the public key is not an uncompressed point of P-256")]
    BadKey,
    #[error("the certificate authority has expired; run on one voter: clusterd recover-trust")]
    Ended,
    #[error(transparent)]
    Tls(#[from] proto::tls::TlsError),
}

/// A node's public key, as it is sent: an uncompressed point of P-256.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PublicKey([u8; PUBLIC_KEY_BYTES]);

impl PublicKey {
    /// Checks the encoding. Only the key's first use checks that the point is on the curve.
    pub fn parse(bytes: &[u8]) -> Result<PublicKey, AuthorityError> {
        match <[u8; PUBLIC_KEY_BYTES]>::try_from(bytes) {
            Ok(point) if point[0] == 4 => Ok(PublicKey(point)),
            _ => Err(AuthorityError::BadKey),
        }
    }

    /// Extracts the public key of a P-256 pair.
    pub fn of(key: &KeyPair) -> Result<PublicKey, AuthorityError> {
        PublicKey::parse(key.public_key_raw())
    }

    pub fn bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns the hash by which the log identifies the key.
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

/// Names a CA by a prefix of its key's hash, which distinguishes the CAs of one cluster.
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

/// A root CA with its decrypted key.
pub struct RootKey {
    key: KeyPair,
    pub root: Root,
}

impl RootKey {
    /// Creates a root, and encrypts its key with `recovery`.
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

    /// Decrypts a root's key.
    pub fn open(root: &Root, recovery: &RecoveryKey) -> Result<RootKey, AuthorityError> {
        let sealed = hex::decode(&root.sealed_key).map_err(|_| SealError)?;
        let der = recovery.sealing().open(ROOT_CONTEXT, &sealed)?;
        Ok(RootKey {
            key: key_from_der(der)?,
            root: root.clone(),
        })
    }

    /// Creates an intermediate CA and its first issuing key.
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

/// The CA that signs issuing keys. It is stored and transferred with the issuing key.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct IntermediateCa {
    /// The private key, in PKCS #8.
    pub key_der: Vec<u8>,
    pub certificate_pem: String,
    /// The certificate's expiry, since the Unix epoch.
    pub ends_at_ms: u64,
    /// The root certificate of the chain.
    pub root_pem: String,
}

/// The key with which a voter signs node certificates, and its intermediate CA.
pub struct IssuingKey {
    key: KeyPair,
    intermediate: KeyPair,
    above: IntermediateCa,
    /// The key's record in the log.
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
    /// The leaf's expiry, since the Unix epoch.
    pub ends_at_ms: u64,
    /// The issuing CA's generation.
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

    /// Rebuilds an issuer from stored or received keys.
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
    pub fn successor(&self, made_by: NodeId, now_ms: u64) -> Result<IssuingKey, AuthorityError> {
        let generation = self.issuing.generation + 1;
        IssuingKey::make(self.above.clone(), generation, made_by, now_ms)
    }

    /// Returns the private key in PKCS #8, to be encrypted or sent to another voter.
    pub fn key_der(&self) -> Vec<u8> {
        self.key.serialize_der()
    }

    /// Returns the intermediate CA, including its private key.
    pub fn above(&self) -> &IntermediateCa {
        &self.above
    }

    /// The root certificate of the chain.
    pub fn root_pem(&self) -> &str {
        &self.above.root_pem
    }

    /// Whether an intermediate CA signs this key. A key from level 0 is signed by the root and is its own [`IntermediateCa`]:
    /// it can certify nodes until it expires, but replacing it requires the recovery key.
    pub fn has_intermediate(&self) -> bool {
        self.key.public_key_raw() != self.intermediate.public_key_raw()
    }

    /// Whether the intermediate CA has expired.
    pub fn has_ended(&self, now_ms: u64) -> bool {
        self.above.ends_at_ms <= now_ms
    }

    /// Issues a node certificate.
    pub fn certify(
        &self,
        identity: &Identity,
        key: &PublicKey,
        now_ms: u64,
    ) -> Result<Certified, AuthorityError> {
        self.certify_for(identity, key, now_ms, NODE_LIFE)
    }

    /// Also certifies the node's DNS names and IP addresses.
    pub fn certify_named(
        &self,
        identity: &Identity,
        names: &[String],
        key: &PublicKey,
        now_ms: u64,
    ) -> Result<Certified, AuthorityError> {
        self.sign(identity, names, key, now_ms, NODE_LIFE)
    }

    /// Issues a node certificate with a custom lifetime, limited by that of the intermediate CA.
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
        let issuer_pem = if self.has_intermediate() {
            issuing()?.signed_by(&self.key, &intermediate)?.pem()
        } else {
            String::new()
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

/// Builds the identity for a node's certificate.
pub fn identity(cluster: &str, node: NodeId, role: NodeRole) -> Identity {
    Identity {
        cluster: cluster.to_owned(),
        node,
        role,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = 1_764_000_000_000;

    #[test]
    fn root_needs_its_own_recovery_key() {
        let recovery = RecoveryKey::new().unwrap();
        let made = RootKey::make(&recovery, NOW_MS).unwrap();
        let opened = RootKey::open(&made.root, &recovery).unwrap();
        assert_eq!(opened.key.public_key_raw(), made.key.public_key_raw());
        let other = RecoveryKey::new().unwrap();
        assert!(RootKey::open(&made.root, &other).is_err());
    }

    #[test]
    fn rebuilt_issuer_can_sign() {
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
    fn issuer_works_after_a_year_offline() {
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
    fn recovery_key_revives_an_expired_ca() {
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
        // A successor shares the expired intermediate CA.
        let next = issuing.successor(NodeId(1), ended_ms).unwrap();
        assert!(next.has_ended(ended_ms) && !again.has_ended(ended_ms));
    }

    #[test]
    fn malformed_public_key_is_refused() {
        for bad in [&[][..], &[4; 64], &[2; 65], &[4; 66]] {
            assert!(PublicKey::parse(bad).is_err());
        }
    }
}
