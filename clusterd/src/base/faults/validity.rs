//! Reads the validity period of X.509 certificates (RFC 5280, section 4.1.2.5), and decides when to warn about it.

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use yasna::tags::TAG_UTCTIME;

/// The longest advance warning.
const WARNING_MS_MAX: u64 = 30 * 24 * 3_600_000;

/// The period in which a certificate is valid, in ms since the Unix epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Validity {
    pub(crate) starts_at_ms: u64,
    pub(crate) ends_at_ms: u64,
}

impl Validity {
    /// The period of a server's chain, which is that of its first certificate.
    pub(crate) fn of_chain(pem: &str) -> Option<Validity> {
        Validity::parse(&certificates(pem).next()?)
    }

    /// The period of the CA that lasts longest, because a bundle keeps an old CA beside its successor.
    pub(crate) fn of_authorities(pem: &str) -> Option<Validity> {
        let periods = certificates(pem).filter_map(|der| Validity::parse(&der));
        periods.max_by_key(|period| period.ends_at_ms)
    }

    /// Whether the certificate has expired or soon will. Nodes and ACME clients renew a certificate when a third of its
    /// lifetime is left, so the warning waits for the last quarter.
    pub(crate) fn ends_soon(self, now_ms: u64) -> bool {
        let lifetime_ms = self.ends_at_ms.saturating_sub(self.starts_at_ms);
        self.ends_at_ms.saturating_sub(now_ms) <= WARNING_MS_MAX.min(lifetime_ms / 4)
    }

    fn parse(der: &[u8]) -> Option<Validity> {
        let fields = sequence(sequence(der)?.first()?)?;
        // The field's position depends on the certificate's version.
        fields.iter().find_map(|field| match &sequence(field)?[..] {
            [start, end] => Some(Validity {
                starts_at_ms: time_ms(start)?,
                ends_at_ms: time_ms(end)?,
            }),
            _ => None,
        })
    }
}

fn certificates(pem: &str) -> impl Iterator<Item = CertificateDer<'static>> {
    let pem = pem.trim_start_matches('\u{feff}');
    CertificateDer::pem_slice_iter(pem.as_bytes()).map_while(Result::ok)
}

/// Splits a DER sequence into its encoded elements.
fn sequence(der: &[u8]) -> Option<Vec<Vec<u8>>> {
    yasna::parse_der(der, |all| all.collect_sequence_of(|one| one.read_der())).ok()
}

fn time_ms(der: &[u8]) -> Option<u64> {
    let seconds = yasna::parse_der(der, |time| {
        Ok(if time.lookahead_tag()? == TAG_UTCTIME {
            time.read_utctime()?.datetime().unix_timestamp()
        } else {
            time.read_generalized_time()?.datetime().unix_timestamp()
        })
    });
    Some(u64::try_from(seconds.ok()?).unwrap_or(0) * 1_000)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::faults::tests::{DAY_MS, YEAR_2030_MS, certificate};

    #[test]
    fn a_chain_ends_with_its_first_certificate() {
        let chain = certificate(2020, 2030).0 + &certificate(2020, 2060).0;
        assert_eq!(Validity::of_chain(&chain).unwrap().ends_at_ms, YEAR_2030_MS);
        assert_eq!(Validity::of_chain("no certificate"), None);
    }

    #[test]
    fn a_certificate_that_is_renewed_in_time_never_ends_soon() {
        let acme = Validity {
            starts_at_ms: 0,
            ends_at_ms: 90 * DAY_MS,
        };
        assert!(!acme.ends_soon(61 * DAY_MS));
        assert!(acme.ends_soon(68 * DAY_MS));
    }
}
