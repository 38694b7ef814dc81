//! Reads the certificates of a certificate authority, in PEM or DER.

use std::io;
use std::path::Path;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

/// The bytes that make one line of PEM (RFC 7468, section 2).
const LINE_BYTES: usize = 48;

/// Returns at least one certificate, and ignores the other sections of a PEM file.
pub fn read(path: &Path) -> io::Result<Vec<CertificateDer<'static>>> {
    let shown = path.display();
    let bytes = user_text::file::read_secret(path)
        .map_err(|error| io::Error::other(format!("cannot read {shown}: {error}")))?;
    parse(bytes).ok_or_else(|| {
        io::Error::other(format!(
            "{shown} is not a certificate in PEM or DER; on Windows, export it as X.509 (.cer), not as .p7b or .pfx"
        ))
    })
}

/// Returns only the file's certificates, so that a private key beside them never leaves this host.
pub fn read_as_pem(path: &Path) -> io::Result<String> {
    let block = |certificate: &CertificateDer<'_>| {
        let line = |bytes: &[u8]| BASE64_STANDARD.encode(bytes) + "\n";
        let body: String = certificate.chunks(LINE_BYTES).map(line).collect();
        format!("-----BEGIN CERTIFICATE-----\n{body}-----END CERTIFICATE-----\n")
    };
    Ok(read(path)?.iter().map(block).collect())
}

fn parse(bytes: Vec<u8>) -> Option<Vec<CertificateDer<'static>>> {
    let sections: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&bytes).collect();
    let certificates = match sections {
        Ok(certificates) if !certificates.is_empty() => certificates,
        _ => vec![CertificateDer::from(bytes)],
    };
    let mut store = RootCertStore::empty();
    let are_valid = certificates.iter().all(|it| store.add(it.clone()).is_ok());
    are_valid.then_some(certificates)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_export_format_gives_the_same_pem() {
        let key = rcgen::KeyPair::generate().unwrap();
        let parameters = rcgen::CertificateParams::default();
        let certificate = parameters.self_signed(&key).unwrap();
        let converted = |bytes: &[u8]| {
            let file = tempfile::NamedTempFile::new().unwrap();
            std::fs::write(&file, bytes).unwrap();
            read_as_pem(file.path())
        };
        let (pem, private) = (certificate.pem(), key.serialize_pem());
        let windows = format!("\u{feff}{pem}").replace('\n', "\r\n");
        for saved in [
            certificate.der().to_vec(),
            pem.clone().into_bytes(),
            format!("Bag Attributes\n{private}{pem}").into_bytes(),
            windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            windows.clone().into_bytes(),
            [b"friendlyName: B\xfcro\n", pem.as_bytes()].concat(),
        ] {
            assert_eq!(converted(&saved).unwrap(), pem);
        }
        assert_eq!(converted(pem.repeat(6).as_bytes()).unwrap(), pem.repeat(6));
        for other in [Vec::new(), private.into_bytes(), key.serialize_der()] {
            let error = converted(&other).unwrap_err().to_string();
            assert!(error.contains("not a certificate"), "{error}");
        }
    }
}
