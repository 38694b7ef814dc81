//! Decides which root certificate a server must have before it receives a password.

use std::path::PathBuf;

use crate::client::{CliError, Server, presented_root};
use crate::value_error::ValueError;
use crate::{output, prompt};

/// The expected root certificate. It overrides the context's, as after a rotation of the root.
#[derive(Debug, clap::Args)]
pub(super) struct TrustArgs {
    /// The fingerprint of the cluster's root certificate, from `cluster ca show`. Default: the
    /// context's, or else a prompt to confirm the server's, which --yes does not answer.
    #[arg(long, value_name = "HEX", value_parser = fingerprint)]
    ca_sha256: Option<[u8; 32]>,
    /// A file with the cluster's root certificate, in PEM or DER.
    #[arg(long, value_name = "FILE", conflicts_with = "ca_sha256")]
    ca_file: Option<PathBuf>,
}

impl TrustArgs {
    /// Returns the root to pin, or `None` if all servers are Unix sockets.
    pub(super) async fn root(
        &self,
        servers: &[Server],
        pinned: Option<[u8; 32]>,
    ) -> Result<Option<[u8; 32]>, CliError> {
        if self.ca_file.is_none() && self.ca_sha256.or(pinned).is_some() {
            return Ok(self.ca_sha256.or(pinned));
        }
        let Some((address, root)) = first_root(servers).await? else {
            return Ok(None);
        };
        let shown = format!(
            "{address} presents the root certificate {}",
            hex::encode(root)
        );
        if let Some(path) = &self.ca_file {
            // During a rotation, the file has two roots.
            let certificates = proto::ca_file::read(path)?;
            if certificates
                .iter()
                .all(|it| proto::tls::fingerprint(it) != root)
            {
                let path = path.display();
                return Err(CliError::untrusted(&format!(
                    "{shown}, which is not in {path}"
                )));
            }
            return Ok(Some(root));
        }
        let question = format!(
            "{shown}\nIs this the root that `clusterctl cluster ca show` prints on a node?"
        );
        // `--yes` does not apply, because a script would then send its password to any server.
        if prompt::is_possible() && output::confirm(false, &question)? {
            Ok(Some(root))
        } else {
            Err(CliError::untrusted(&format!(
                "{shown}, which is not confirmed"
            )))
        }
    }
}

/// Returns the first network server that responds, with the root that it presents.
async fn first_root(servers: &[Server]) -> Result<Option<(&str, [u8; 32])>, CliError> {
    let mut failure = None;
    for server in servers {
        let Server::Network(address) = server else {
            continue;
        };
        match presented_root(address).await {
            Ok(root) => return Ok(Some((address.as_str(), root))),
            Err(CliError::Trust { .. }) => {
                let problem = format!("{address} does not present a node's certificate");
                failure = Some(CliError::untrusted(&problem));
            }
            Err(error) => failure = failure.or(Some(error)),
        }
    }
    failure.map_or(Ok(None), Err)
}

/// Parses a fingerprint as `clusterctl`, OpenSSL and browsers show it.
fn fingerprint(text: &str) -> Result<[u8; 32], ValueError> {
    let text = text.rsplit('=').next().unwrap_or(text);
    let text = user_text::pasted::compact(text).to_ascii_lowercase();
    let digits = text.trim_start_matches("sha256:").replace(':', "");
    let bytes = hex::decode(digits).unwrap_or_default();
    <[u8; 32]>::try_from(bytes)
        .map_err(|_| ValueError::Expected("a SHA-256 fingerprint of 64 hexadecimal digits"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fingerprint_is_accepted_as_common_tools_print_it() {
        let pairs = ["AB"; 32];
        for text in [
            "ab".repeat(32),
            format!("SHA256:{}", pairs.concat()),
            format!("sha256 Fingerprint={}\r\n", pairs.join(":")),
            pairs.join(" "),
        ] {
            assert_eq!(fingerprint(&text), Ok([0xab; 32]), "{text}");
        }
        for text in [String::new(), "ab".repeat(20), "xy".repeat(32)] {
            assert!(fingerprint(&text).is_err(), "{text}");
        }
    }
}
