//! `clusterctl cluster trust`: manages the other clusters whose certificates this one trusts.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Subcommand;
use proto::admin::{TrustAddRequest, TrustListRequest, TrustRemoveRequest, TrustView};

use crate::Context;
use crate::client::CliError;
use crate::output::{self, Format};

/// Subcommands of `cluster trust`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Trust another cluster's root certificate. To get the certificate, run
    /// `clusterctl -o json cluster ca show` on that cluster.
    Add {
        /// A local name for the other cluster.
        name: String,
        /// A PEM file with the other cluster's root certificate.
        #[arg(long = "ca-file", value_name = "FILE")]
        ca: PathBuf,
    },
    /// List trusted clusters.
    List,
    /// Stop trusting a cluster.
    Remove {
        /// The trusted cluster's local name.
        name: String,
    },
}

pub async fn run(c: &Context, command: Command) -> Result<ExitCode, CliError> {
    match command {
        Command::Add { name, ca } => {
            let (root_pem, sha256) = root(&ca)?;
            let question = format!(
                "Trust cluster {name} with the root {sha256}? Confirm this fingerprint with its administrator."
            );
            if !output::confirm(c.yes, &question)? {
                return Ok(ExitCode::FAILURE);
            }
            let request = TrustAddRequest {
                change: c.change(),
                name: name.clone(),
                root_pem,
            };
            let done = c
                .connect()
                .await?
                .api
                .trust_add(request)
                .await?
                .into_inner();
            match c.output {
                Format::Json => output::json(&done)?,
                Format::Table => output::text(format!("✔ cluster {name} is trusted ({sha256})"))?,
            }
        }
        Command::List => {
            let clusters = c
                .connect()
                .await?
                .api
                .trust_list(TrustListRequest {})
                .await?
                .into_inner()
                .clusters;
            match c.output {
                Format::Json => output::json(&clusters)?,
                Format::Table => {
                    output::table(&["NAME", "ROOT"], clusters.iter().map(row).collect())?;
                }
            }
        }
        Command::Remove { name } => {
            if !output::confirm(c.yes, &format!("Stop trusting cluster {name}?"))? {
                return Ok(ExitCode::FAILURE);
            }
            let request = TrustRemoveRequest {
                change: c.change(),
                name: name.clone(),
            };
            let done = c
                .connect()
                .await?
                .api
                .trust_remove(request)
                .await?
                .into_inner();
            match c.output {
                Format::Json => output::json(&done)?,
                Format::Table => output::text(format!("✔ cluster {name} is no longer trusted"))?,
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn row(cluster: &TrustView) -> Vec<String> {
    vec![cluster.name.clone(), cluster.sha256.clone()]
}

/// The one certificate in a file, and its fingerprint.
fn root(path: &Path) -> Result<(String, String), CliError> {
    let bad = |why: String| CliError::Local(format!("{}: {why}", path.display()));
    let pem = proto::ca_file::read_as_pem(path)?;
    let certificates = proto::tls::certificates(&pem).map_err(|error| bad(error.to_string()))?;
    let [certificate] = certificates.as_slice() else {
        return Err(bad(format!(
            "the file contains {} certificates; provide only the root certificate",
            certificates.len()
        )));
    };
    let hash = proto::tls::fingerprint(certificate);
    let sha256 = hex::encode(hash);
    Ok((pem, sha256))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn certificate() -> (String, String) {
        let key = rcgen::KeyPair::generate().expect("a key");
        let certificate = rcgen::CertificateParams::default()
            .self_signed(&key)
            .expect("a certificate");
        (certificate.pem(), key.serialize_pem())
    }

    #[test]
    fn root_file_must_hold_one_certificate() {
        let folder = tempfile::tempdir().expect("a folder");
        let file = |text: &str| {
            let path = folder.path().join("ca.pem");
            std::fs::write(&path, text).expect("written");
            root(&path)
        };
        let (one, key) = certificate();
        let (pem, sha256) = file(&format!("{one}{key}")).expect("a root");
        assert_eq!((pem.as_str(), sha256.len()), (one.as_str(), 64));
        let two = format!("{one}{}", certificate().0);
        for (bad, word) in [
            (two.as_str(), "2 certificates"),
            (&key, "not a certificate"),
        ] {
            let error = file(bad).expect_err("bad").to_string();
            assert!(error.contains(word), "{error}");
            assert!(!error.contains("BEGIN"), "{error}");
        }
        assert!(root(&folder.path().join("none")).is_err());
    }
}
