//! Collects a node's broken optional parts and its expiring certificates.
//!
//! Each heartbeat carries them to the leader, which raises one alert for each from format level 4. At every level, the
//! node logs them and `node check` shows them.

mod replicated;
mod validity;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use host_util::lock::MutexExt;

pub(crate) use self::replicated::expiring_in_state;
pub(crate) use self::validity::Validity;

/// Leaves room for the remedy in an alert's text, and keeps heartbeats small.
const CAUSE_BYTES_MAX: usize = 300;

/// A part whose failure does not stop the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum OptionalPart {
    Oidc,
    Directory,
    Webhook,
    Mail,
    History,
    WebCertificate,
    Tracing,
    FenceAgent,
    Broker,
    GuestNetwork,
    PortSecurity,
    Daemon,
}

impl OptionalPart {
    /// The name in alerts and findings.
    pub(crate) fn name(self) -> &'static str {
        match self {
            OptionalPart::Oidc => "OIDC sign-in",
            OptionalPart::Directory => "directory sign-in",
            OptionalPart::Webhook => "alert webhook",
            OptionalPart::Mail => "alert mail",
            OptionalPart::History => "usage history",
            OptionalPart::WebCertificate => "web-certificate",
            OptionalPart::Tracing => "trace export",
            OptionalPart::FenceAgent => "fence agent",
            OptionalPart::Broker => "storage broker",
            OptionalPart::GuestNetwork => "guest network",
            OptionalPart::PortSecurity => "port security",
            OptionalPart::Daemon => "clusterd",
        }
    }

    fn remedy(self) -> &'static str {
        match self {
            OptionalPart::Oidc => {
                "check the provider, and its settings in `clusterctl auth show` or [oidc] of clusterd.toml"
            }
            OptionalPart::Directory => "run: clusterctl auth directory check",
            OptionalPart::Webhook => "check the receiver, and [alert-webhook] in clusterd.toml",
            OptionalPart::Mail => "check the SMTP server and the mail settings",
            OptionalPart::History => {
                "free space in the data directory, or spread the VMs over more nodes"
            }
            OptionalPart::WebCertificate => {
                "correct the files of web-certificate and web-key, which needs no restart"
            }
            OptionalPart::Tracing => "check the collector, and OTEL_EXPORTER_OTLP_ENDPOINT",
            OptionalPart::Broker => "if it recurs, check the host's load, and read clusterd's log",
            OptionalPart::GuestNetwork => "restore the bridge, or drain the node",
            OptionalPart::PortSecurity => "check nftables on the host, or drain the node",
            OptionalPart::Daemon => "raise LimitNOFILE or fs.file-max, or drain the node",
            OptionalPart::FenceAgent => {
                "correct the agent or its table in clusterd.toml, then run: clusterctl node check --all"
            }
        }
    }
}

/// A problem that an administrator must fix. [`cluster_model::AlertKind::least_role`] says who can read it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Fault {
    /// The part or the certificate.
    pub(crate) subject: String,
    pub(crate) cause: String,
    pub(crate) remedy: String,
}

impl Fault {
    /// Describes a certificate that expires, or has expired, at `ends_at_ms`.
    pub(crate) fn expiry(subject: &str, ends_at_ms: u64, now_ms: u64, remedy: &str) -> Fault {
        let verb = if ends_at_ms <= now_ms {
            "expired"
        } else {
            "expires"
        };
        Fault {
            subject: subject.to_owned(),
            cause: format!("{verb} at {}", proto::instant::utc(ends_at_ms)),
            remedy: remedy.to_owned(),
        }
    }
}

/// Converts faults to the form that the leader raises alerts from: the cause and the remedy, by subject.
pub(crate) fn by_subject(faults: Vec<Fault>) -> BTreeMap<String, String> {
    let entry = |it: Fault| (it.subject, format!("{}; {}", it.cause, it.remedy));
    faults.into_iter().map(entry).collect()
}

/// The faults of one node. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Faults(Arc<Mutex<Known>>);

#[derive(Debug, Default)]
struct Known {
    causes: BTreeMap<OptionalPart, String>,
    certificates: BTreeMap<String, (Validity, &'static str)>,
}

impl Faults {
    /// Records why a part is broken, or with `None` that it works. The cause must contain no secret.
    pub(crate) fn set(&self, part: OptionalPart, cause: Option<String>) {
        let cause = cause.map(|cause| {
            let mut line = user_text::escape::line(&cause);
            line.truncate(line.floor_char_boundary(CAUSE_BYTES_MAX));
            line
        });
        let before = match &cause {
            Some(cause) => self.0.locked().causes.insert(part, cause.clone()),
            None => self.0.locked().causes.remove(&part),
        };
        let (name, remedy) = (part.name(), part.remedy());
        match cause {
            _ if cause == before => {}
            Some(cause) => tracing::warn!("{name} is failing: {cause}; {remedy}"),
            None => tracing::info!("{name} works again"),
        }
    }

    /// Watches the expiry of a CA file of this host, or with `None` stops that. `label` is a fixed name, such as
    /// `OIDC ca-file`. The leader itself watches the certificates in the replicated state.
    pub(crate) fn certificate(&self, label: &str, pem: Option<&str>) {
        let validity = pem.and_then(Validity::of_authorities);
        self.watch(
            label,
            validity,
            "replace it with the current CA certificate",
        );
    }

    /// Like [`Faults::certificate`], for any certificate.
    pub(crate) fn watch(&self, label: &str, validity: Option<Validity>, remedy: &'static str) {
        let certificates = &mut self.0.locked().certificates;
        match validity {
            Some(validity) => certificates.insert(label.to_owned(), (validity, remedy)),
            None => certificates.remove(label),
        };
    }

    pub(crate) fn failing_parts(&self) -> Vec<Fault> {
        let known = self.0.locked();
        let fault = |(part, cause): (&OptionalPart, &String)| Fault {
            subject: part.name().to_owned(),
            cause: cause.clone(),
            remedy: part.remedy().to_owned(),
        };
        known.causes.iter().map(fault).collect()
    }

    pub(crate) fn expiring_certificates(&self, now_ms: u64) -> Vec<Fault> {
        let known = self.0.locked();
        (known.certificates.iter())
            .filter(|(_, (validity, _))| validity.ends_soon(now_ms))
            .map(|(label, (it, remedy))| Fault::expiry(label, it.ends_at_ms, now_ms, remedy))
            .collect()
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) const DAY_MS: u64 = 24 * 3_600_000;
    /// The start of 2030.
    pub(crate) const YEAR_2030_MS: u64 = 1_893_456_000_000;

    /// A self-signed certificate and its key in PEM, valid between the starts of two years.
    pub(crate) fn certificate(from: i32, until: i32) -> (String, String) {
        let key = rcgen::KeyPair::generate().unwrap();
        let mut params = rcgen::CertificateParams::new(["n1".to_owned()]).unwrap();
        params.not_before = rcgen::date_time_ymd(from, 1, 1);
        params.not_after = rcgen::date_time_ymd(until, 1, 1);
        (params.self_signed(&key).unwrap().pem(), key.serialize_pem())
    }

    #[test]
    fn a_cause_is_one_bounded_line_until_it_is_cleared() {
        let faults = Faults::default();
        let cause = format!("a\n{}", "é".repeat(CAUSE_BYTES_MAX));
        faults.set(OptionalPart::Webhook, Some(cause));
        let [fault] = &faults.failing_parts()[..] else {
            panic!("{faults:?}");
        };
        assert!(fault.cause.starts_with("a\\né") && fault.cause.len() <= CAUSE_BYTES_MAX);
        faults.set(OptionalPart::Webhook, None);
        assert_eq!(faults.failing_parts(), []);
    }

    #[test]
    fn a_ca_file_is_reported_until_it_has_a_later_certificate() {
        let faults = Faults::default();
        let (old, new) = (certificate(2020, 2030).0, certificate(2029, 2060).0);
        let causes = |now_ms| {
            let expiring = faults.expiring_certificates(now_ms).into_iter();
            Vec::from_iter(expiring.map(|it| it.cause))
        };
        faults.certificate("CA", Some(&old));
        assert!(causes(YEAR_2030_MS - 31 * DAY_MS).is_empty());
        assert!(causes(YEAR_2030_MS - 29 * DAY_MS)[0].starts_with("expires at 2030-01-01"));
        assert!(causes(YEAR_2030_MS)[0].starts_with("expired at 2030-01-01"));
        faults.certificate("CA", Some(&(old + &new)));
        assert!(causes(YEAR_2030_MS).is_empty());
        assert!(causes(2 * YEAR_2030_MS)[0].starts_with("expired at 2060"));
        faults.certificate("CA", None);
        assert!(causes(2 * YEAR_2030_MS).is_empty());
    }
}
