//! Generates a certificate authority and a server certificate for the embedded server.
//!
//! ```text
//!  DIRECTORY/ca.pem       for clients: `clusterctl volume add --tls-ca`; written last, so it marks a complete set
//!            server.pem   the server's certificate
//!            server.key   its private key, readable only by the server's user
//! ```
//!
//! The authority's key is discarded after it signs one certificate. To change the names, or to renew after ten years, move the
//! directory away and configure the volume with the new `ca.pem`.

use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use host_util::atomic_file;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};
use rustls::client::verify_server_name;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::server::ParsedCertificate;

use storage_disk::tls::server_name;

/// The certificates' validity period.
const YEARS: i32 = 10;

const AUTHORITY: &str = "ca.pem";
/// The authority until the set is complete. It shows that the other files are those of an interrupted generation.
const PENDING_AUTHORITY: &str = "ca.pem.pending";
const CERTIFICATE: &str = "server.pem";
const KEY: &str = "server.key";

/// A failure to generate or reuse a self-signed certificate.
#[derive(Debug, thiserror::Error)]
pub enum SelfSignedError {
    #[error(
        "the server listens on every address ({listen}): use --tls-name to specify the names and addresses that clients connect to"
    )]
    NoName { listen: IpAddr },
    #[error("`{name}` is neither an IP address nor a host name")]
    BadName { name: String },
    #[error(
        "the certificate in {} does not include `{name}`: move the directory away to generate a new certificate, and configure the volumes with the new ca.pem",
        directory.display()
    )]
    OtherName { directory: PathBuf, name: String },
    #[error(
        "cannot generate a certificate: {} already has a {KEY} or a {CERTIFICATE}; choose another directory, or use --tls-cert and --tls-key",
        directory.display()
    )]
    OtherFiles { directory: PathBuf },
    #[error("{} contains no usable certificate: {problem}; move it away", path.display())]
    Unusable { path: PathBuf, problem: String },
    #[error("cannot generate a certificate: {problem}")]
    Make { problem: String },
    #[error("cannot store the certificate in {}: {source}", directory.display())]
    Io {
        directory: PathBuf,
        source: io::Error,
    },
}

/// Returns the certificate's names: those given, and the listen address unless it is a wildcard.
pub(super) fn names(listen: IpAddr, given: &[String]) -> Result<Vec<String>, SelfSignedError> {
    let mut names: Vec<String> = given.to_vec();
    if !listen.is_unspecified() {
        names.push(listen.to_string());
    }
    if names.is_empty() {
        return Err(SelfSignedError::NoName { listen });
    }
    for name in &names {
        server_name(name).map_err(|_| SelfSignedError::BadName { name: name.clone() })?;
    }
    Ok(names)
}

/// Returns the paths of the certificate and key, and generates them if necessary.
pub(crate) fn ensure(
    directory: &Path,
    names: &[String],
) -> Result<(PathBuf, PathBuf), SelfSignedError> {
    let failed = |source| SelfSignedError::Io {
        directory: directory.into(),
        source,
    };
    let path = directory.join(CERTIFICATE);
    match directory.join(AUTHORITY).try_exists() {
        Ok(true) => check(directory, &path, names)?,
        Ok(false) => {
            let pending = directory.join(PENDING_AUTHORITY);
            if !pending.exists() && (path.exists() || directory.join(KEY).exists()) {
                let directory = directory.into();
                return Err(SelfSignedError::OtherFiles { directory });
            }
            let made = make(names)?;
            std::fs::create_dir_all(directory).map_err(failed)?;
            for (name, text, mode) in [
                (PENDING_AUTHORITY, &made.authority, 0o644),
                (KEY, &made.key, 0o600),
                (CERTIFICATE, &made.certificate, 0o644),
                (AUTHORITY, &made.authority, 0o644),
            ] {
                write(directory, name, text, mode).map_err(failed)?;
            }
            std::fs::remove_file(pending).map_err(failed)?;
            tracing::info!(authority = %directory.join(AUTHORITY).display(), ?names, "generated a certificate");
        }
        Err(error) => return Err(failed(error)),
    }
    Ok((path, directory.join(KEY)))
}

fn check(directory: &Path, path: &Path, names: &[String]) -> Result<(), SelfSignedError> {
    let unusable = |problem: String| SelfSignedError::Unusable {
        path: path.into(),
        problem,
    };
    let certificate =
        CertificateDer::from_pem_file(path).map_err(|error| unusable(error.to_string()))?;
    let parsed =
        ParsedCertificate::try_from(&certificate).map_err(|error| unusable(error.to_string()))?;
    for name in names {
        let known = server_name(name).is_ok_and(|name| verify_server_name(&parsed, &name).is_ok());
        if !known {
            return Err(SelfSignedError::OtherName {
                directory: directory.into(),
                name: name.clone(),
            });
        }
    }
    Ok(())
}

/// Writes a file atomically.
fn write(directory: &Path, name: &str, text: &str, mode: u32) -> io::Result<()> {
    let part = directory.join(format!("{name}.part"));
    atomic_file::write_through(&part, &directory.join(name), text.as_bytes(), mode)
}

/// PEM texts.
struct Generated {
    authority: String,
    certificate: String,
    key: String,
}

fn make(names: &[String]) -> Result<Generated, SelfSignedError> {
    let failed = |error: rcgen::Error| SelfSignedError::Make {
        problem: error.to_string(),
    };
    let mut authority = CertificateParams::new(Vec::new()).map_err(failed)?;
    authority.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    authority.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    let name = "Baton embedded NFS server's authority";
    authority.distinguished_name.push(DnType::CommonName, name);
    valid(&mut authority);
    let authority_key = KeyPair::generate().map_err(failed)?;
    let authority_certificate = authority.self_signed(&authority_key).map_err(failed)?;

    let mut server = CertificateParams::new(names.to_vec()).map_err(failed)?;
    server.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    server.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let name = "Baton embedded NFS server";
    server.distinguished_name.push(DnType::CommonName, name);
    valid(&mut server);
    let key = KeyPair::generate().map_err(failed)?;
    let issuer = Issuer::new(authority, authority_key);
    let certificate = server.signed_by(&key, &issuer).map_err(failed)?;
    Ok(Generated {
        authority: authority_certificate.pem(),
        certificate: certificate.pem(),
        key: key.serialize_pem(),
    })
}

/// Sets the validity period. It starts at the beginning of last year, to tolerate slow clocks.
fn valid(params: &mut CertificateParams) {
    const YEAR_SECONDS: u64 = 31_556_952;
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    let years = since.map_or(0, |since| since.as_secs() / YEAR_SECONDS);
    // Clamped, so that an absurd clock still yields a valid date.
    let year = 1970 + i32::try_from(years.min(7000)).unwrap_or(0);
    params.not_before = rcgen::date_time_ymd(year - 1, 1, 1);
    params.not_after = rcgen::date_time_ymd(year + YEARS, 1, 1);
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn mode(path: &Path) -> u32 {
        std::fs::metadata(path).unwrap().permissions().mode() & 0o777
    }

    #[test]
    fn certificate_is_reused_and_key_is_private() {
        let parent = tempfile::tempdir().unwrap();
        let directory = parent.path().join("tls");
        let names = ["127.0.0.1".to_owned(), "nas.example".to_owned()];
        let (certificate, key) = ensure(&directory, &names).unwrap();
        assert_eq!((mode(&certificate), mode(&key)), (0o644, 0o600));
        let read = |path: &Path| std::fs::read_to_string(path).unwrap();
        let first = (read(&certificate), read(&key));
        for public in [AUTHORITY, CERTIFICATE] {
            assert!(
                !read(&directory.join(public)).contains("PRIVATE"),
                "{public}"
            );
        }
        // A second start reuses the files, even with fewer names.
        ensure(&directory, &names[..1]).unwrap();
        assert_eq!((read(&certificate), read(&key)), first);
        assert_eq!(std::fs::read_dir(&directory).unwrap().count(), 3);
        let error = ensure(&directory, &["10.0.0.1".to_owned()]).unwrap_err();
        assert!(
            matches!(error, SelfSignedError::OtherName { .. }),
            "{error}"
        );
    }

    #[test]
    fn interrupted_generation_starts_again() {
        let directory = tempfile::tempdir().unwrap();
        let names = ["127.0.0.1".to_owned()];
        // The authority is written last. Without it, the other files are regenerated with the correct modes.
        std::fs::write(directory.path().join(KEY), "half").unwrap();
        // Without the mark of an interrupted generation, the key is somebody else's.
        let refused = ensure(directory.path(), &["127.0.0.1".into()]);
        assert!(matches!(refused, Err(SelfSignedError::OtherFiles { .. })));
        std::fs::write(directory.path().join(PENDING_AUTHORITY), "old").unwrap();
        std::fs::write(directory.path().join("server.key.part"), "half").unwrap();
        let (_, key) = ensure(directory.path(), &names).unwrap();
        assert!(
            std::fs::read_to_string(&key)
                .unwrap()
                .contains("PRIVATE KEY")
        );
        assert_eq!(mode(&key), 0o600);
    }

    #[test]
    fn a_certificate_needs_a_name() {
        let any = IpAddr::from([0, 0, 0, 0]);
        let error = names(any, &[]).unwrap_err();
        assert!(error.to_string().contains("--tls-name"), "{error}");
        assert_eq!(names(any, &["nas".to_owned()]).unwrap(), ["nas"]);
        assert!(names(any, &["a b".to_owned()]).is_err());
        let local = IpAddr::from([10, 0, 0, 1]);
        assert_eq!(names(local, &[]).unwrap(), ["10.0.0.1"]);
    }
}
