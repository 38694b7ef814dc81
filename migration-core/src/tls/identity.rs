//! A monitor's identity on migration connections: a key and a certificate that last as long as the process.
//!
//! The monitor generates it at startup, so a guest that escapes gains no key of the node. Peers trust the certificate
//! only by its fingerprint, which their daemons exchange.

use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use std::fmt;
use std::sync::Arc;

/// The SHA-256 of a DER certificate, by which the peer recognizes it. Not a secret.
#[derive(Clone, Copy)]
pub struct Fingerprint(pub [u8; 32]);

impl Fingerprint {
    pub fn of(certificate: &CertificateDer<'_>) -> Fingerprint {
        let digest = ring::digest::digest(&ring::digest::SHA256, certificate);
        let mut bytes = [0; 32];
        // SHA-256 has 32 bytes.
        bytes.copy_from_slice(digest.as_ref());
        Fingerprint(bytes)
    }
}

/// Compares in constant time.
impl PartialEq for Fingerprint {
    fn eq(&self, other: &Fingerprint) -> bool {
        let difference = self
            .0
            .iter()
            .zip(other.0)
            .fold(0, |acc, (a, b)| acc | (a ^ b));
        std::hint::black_box(difference) == 0
    }
}

impl Eq for Fingerprint {}

impl TryFrom<&[u8]> for Fingerprint {
    type Error = std::array::TryFromSliceError;
    fn try_from(bytes: &[u8]) -> Result<Fingerprint, Self::Error> {
        Ok(Fingerprint(bytes.try_into()?))
    }
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl fmt::Debug for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Fingerprint({self})")
    }
}

/// A key or certificate could not be generated.
#[derive(Debug, thiserror::Error)]
#[error("cannot generate a key for the migration channels: {0}")]
pub struct IdentityError(String);

/// A key and its self-signed certificate. Clones share the key, which never leaves the process.
#[derive(Clone)]
pub struct Identity {
    pub(super) key: Arc<CertifiedKey>,
    pub(super) fingerprint: Fingerprint,
}

impl Identity {
    /// Generates an ECDSA P-256 identity. The certificate only carries the public key: its name and dates are never
    /// checked.
    ///
    /// # Errors
    /// If the system has no random numbers.
    pub fn draw() -> Result<Identity, IdentityError> {
        let failed = |error: &dyn fmt::Display| IdentityError(error.to_string());
        let pair = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
            .map_err(|error| failed(&error))?;
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params
            .distinguished_name
            .push(DnType::CommonName, "baton monitor");
        let certificate = params.self_signed(&pair).map_err(|error| failed(&error))?;
        let certificate = certificate.der().clone();
        let key = PrivatePkcs8KeyDer::from(pair.serialize_der()).into();
        let key = super::provider()
            .key_provider
            .load_private_key(key)
            .map_err(|error| failed(&error))?;
        Ok(Identity {
            fingerprint: Fingerprint::of(&certificate),
            key: Arc::new(CertifiedKey::new(vec![certificate], key)),
        })
    }

    pub fn fingerprint(&self) -> Fingerprint {
        self.fingerprint
    }

    /// Returns a resolver that always presents this certificate.
    pub(super) fn resolver(&self) -> Arc<SingleCertAndKey> {
        Arc::new(SingleCertAndKey::from(Arc::clone(&self.key)))
    }
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Identity({})", self.fingerprint)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identities_are_unique_and_hide_their_keys() {
        let (one, other) = (Identity::draw().unwrap(), Identity::draw().unwrap());
        assert_ne!(one.fingerprint(), other.fingerprint());
        assert_eq!(one.clone().fingerprint(), one.fingerprint());
        let shown = format!("{one:?} {one:#?}");
        let expected = format!("Identity({})", one.fingerprint());
        assert_eq!(shown, format!("{expected} {expected}"));
    }

    #[test]
    fn fingerprint_is_the_certificate_sha_256() {
        // FIPS 180-2, appendix B.1: the digest of "abc".
        let known = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
        let abc = CertificateDer::from_slice(b"abc");
        assert_eq!(Fingerprint::of(&abc).to_string(), known);
        assert!(Fingerprint::try_from(&[0_u8; 31][..]).is_err());
    }

    #[test]
    fn one_bit_makes_another_fingerprint() {
        let one = Fingerprint([7; 32]);
        for bit in 0..256 {
            let mut other = one;
            other.0[bit / 8] ^= 1 << (bit % 8);
            assert_ne!(one, other);
        }
    }
}
