//! Derives a volume's transport security from its URL and CA, and the warnings that `volume add` prints.

use cluster_model::replicated::level::SAFE_DEFAULTS;
use storage_disk::tls::{ClientTls, ClientTlsError};
use storage_disk::volume::{NfsTls, SessionUrl, VolumeAddress};

/// The security settings to record for a volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::api::admin) struct Security {
    /// Includes `tls=require` if TLS is required.
    pub(in crate::api::admin) url: String,
    /// The CA of the server's certificate, in PEM, if TLS is required.
    pub(in crate::api::admin) authority: Option<String>,
    /// Whether the URL disables TLS.
    off: bool,
    is_nfs: bool,
    /// Whether to record the URL that the probe returns, which includes the identity of a block device.
    pub(in crate::api::admin) uses_probed_url: bool,
}

impl Security {
    /// Combines a URL with a CA, which makes TLS mandatory. The broker reports a malformed URL later.
    ///
    /// Fails if the CA is invalid or contradicts the URL.
    pub(in crate::api::admin) fn settle(
        url: String,
        authority: &str,
    ) -> Result<Security, ClientTlsError> {
        let Ok(mut parsed) = url.parse::<VolumeAddress>() else {
            return Ok(Security {
                url,
                authority: None,
                off: false,
                is_nfs: false,
                uses_probed_url: false,
            });
        };
        let tls = ClientTls::of_volume(&parsed, authority)?;
        let (url, uses_probed_url) = match &parsed {
            // The broker finds the server of a share or pool by one spelling.
            VolumeAddress::Session(session) => (session.clone().with_defaults().to_string(), true),
            VolumeAddress::Lun(_) | VolumeAddress::Device(_) => (url, true),
            VolumeAddress::Nfs(_) | VolumeAddress::Directory(_) => (url, false),
        };
        let (mut off, mut is_nfs) = (false, false);
        if let VolumeAddress::Nfs(nfs) = &mut parsed {
            is_nfs = true;
            off = nfs.tls == Some(NfsTls::Off);
            if tls.is_some() {
                nfs.tls = Some(NfsTls::Require);
            }
        }
        Ok(Security {
            // Keep the user's spelling unless an option must be added.
            url: tls.as_ref().map_or(url, |_| parsed.to_string()),
            authority: tls.map(|_| authority.to_owned()),
            off,
            is_nfs,
            uses_probed_url,
        })
    }

    /// Leaves out `encrypt=off` while nodes of an earlier release, which cannot read it, may belong to the cluster. The
    /// share is then encrypted only if its server can.
    pub(in crate::api::admin) fn at_level(mut self, level: u32) -> Security {
        if let Ok(VolumeAddress::Session(SessionUrl::Smb(mut url))) = self.url.parse()
            && level < SAFE_DEFAULTS
        {
            url.encrypts = url.encrypts.filter(|is_on| *is_on);
            self.url = SessionUrl::Smb(url).to_string();
        }
        self
    }

    /// Whether the URL disables TLS.
    pub(in crate::api::admin) fn is_off(&self) -> bool {
        self.off
    }

    /// Whether to ask the server if it offers TLS, which affects only the notices.
    pub(in crate::api::admin) fn asks(&self) -> bool {
        self.is_nfs && self.authority.is_none()
    }

    /// Returns the lines to show to the administrator.
    pub(in crate::api::admin) fn notices(&self, offers_tls: bool) -> Vec<&'static str> {
        if !self.is_nfs {
            return Vec::new();
        }
        if self.authority.is_some() {
            return vec![
                "TLS 1.3 is required: the server's certificate was verified, and unencrypted connections are never used",
            ];
        }
        let mut notices = vec![
            "WARNING: AUTH_SYS over plain TCP stops stale nodes, but not attackers: any host that reaches the server can impersonate a node, and any host on the path can read and modify the disks",
            "         isolate the storage network and restrict the export to the nodes (docs/how-to/nfs-security.md)",
        ];
        match (self.off, offers_tls) {
            (true, true) => notices.push(
                "WARNING: the server offers TLS, but the volume's URL disables it (tls=off): all traffic is unencrypted",
            ),
            (true, false) => notices.push(
                "WARNING: the volume's URL disables TLS (tls=off): all traffic is unencrypted, even if the server offers TLS later",
            ),
            (false, true) => notices.extend([
                "WARNING: the server offers TLS, but this volume does not use it, because no CA is configured to verify the server",
                "         to use TLS: clusterctl volume set NAME --url URL --tls-ca FILE, the CA that signed the server's certificate (PEM)",
            ]),
            (false, false) => {}
        }
        notices
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A test CA that is valid until 4096.
    const AUTHORITY: &str = include_str!("volume_security/authority.pem");

    #[test]
    fn ca_makes_tls_mandatory() {
        for url in ["nfs://10.0.0.9/e", "nfs://10.0.0.9/e?tls=require"] {
            let settled = Security::settle(url.into(), AUTHORITY).unwrap();
            assert_eq!(settled.url, "nfs://10.0.0.9/e?tls=require");
            assert_eq!(settled.authority.as_deref(), Some(AUTHORITY));
            assert!(!settled.asks());
            assert!(!settled.notices(false).concat().contains("WARNING"));
        }
    }

    #[test]
    fn volume_without_ca_gets_a_warning() {
        let settled = Security::settle("nfs://10.0.0.9/e".into(), "").unwrap();
        assert_eq!(
            (settled.url.as_str(), settled.asks()),
            ("nfs://10.0.0.9/e", true)
        );
        assert_eq!(settled.authority, None);
        assert!(settled.notices(false).concat().contains("not attackers"));
        assert!(settled.notices(true).concat().contains("--tls-ca FILE"));
        let off = Security::settle("nfs://10.0.0.9/e?tls=off".into(), "").unwrap();
        for offers in [false, true] {
            assert!(off.notices(offers).concat().contains("tls=off"));
        }
        let directory = Security::settle("dir:/srv".into(), "").unwrap();
        assert!(!directory.asks() && directory.notices(false).is_empty());
    }

    #[test]
    fn contradictory_options_are_refused() {
        for (url, authority, says) in [
            ("nfs://10.0.0.9/e?tls=require", "", "--tls-ca FILE"),
            ("nfs://10.0.0.9/e?tls=off", AUTHORITY, "tls=off"),
            ("dir:/srv", AUTHORITY, "a directory"),
            ("nfs://10.0.0.9/e", "nonsense", "in PEM"),
            ("nfs://no..name/e", AUTHORITY, "neither an IP address"),
        ] {
            let error = Security::settle(url.into(), authority)
                .unwrap_err()
                .to_string();
            assert!(error.contains(says), "{url}: {error}");
        }
        let long = format!("{AUTHORITY}{}", "#".repeat(16 << 10));
        let error = Security::settle("nfs://10.0.0.9/e".into(), &long).unwrap_err();
        assert!(matches!(error, ClientTlsError::TooLong { .. }), "{error}");
    }
}
