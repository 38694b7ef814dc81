//! An Active Directory domain controller that serves only LDAP, with TLS 1.2 like Windows Server 2019.

use std::fs::Permissions;
use std::net::Ipv4Addr;
use std::os::unix::fs::PermissionsExt;

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};

use super::PASSWORD;
use super::domain::{self, CONFIG};
use super::site::Site;
use crate::host::{self, Server};

/// The domain `BATON`, or `baton.test`. Every account has the password [`PASSWORD`].
///
/// | User | Groups besides `Domain Users` |
/// |---|---|
/// | `ann`, also `ann.lee@example.test` | `Platform`, which is a member of `Baton Admins` |
/// | `bob`, `dora(ext)` | `Shop` |
/// | `carl`, `reader` | None |
pub struct Directory {
    // Declared first, so that the server ends before its directory is deleted.
    server: Option<Server>,
    site: Site,
    address: Ipv4Addr,
    ca_pem: String,
}

impl Directory {
    /// The account for searches.
    pub const BIND_USER: &str = "reader@baton.test";

    /// Returns the prerequisite that this host lacks, if any.
    pub fn missing() -> Option<String> {
        host::missing(&["samba", "samba-tool"])
    }

    /// Provisions and starts the domain, which takes several seconds. It uses the standard ports of a loopback address.
    pub fn start(address: Ipv4Addr) -> Directory {
        let site = Site::new();
        let ca_pem = certify(&site, address).expect("the server's certificate");
        let settings = format!(
            "interfaces = {address}/8\nserver services = ldap\ntls priority = NORMAL:-VERS-ALL:+VERS-TLS1.2\n\
             tls cafile = {}\ntls certfile = {}\ntls keyfile = {}\n",
            site.file("ca.pem"),
            site.file("certificate.pem"),
            site.file("key.pem"),
        );
        domain::provision(&site, &settings);
        let (config, script) = (site.file(CONFIG), include_str!("accounts.py"));
        // Another Python on the path would lack Samba's modules.
        site.run(&["/usr/bin/python3", "-c", script, &config, PASSWORD]);
        let server = site.start(&[
            "samba",
            "--foreground",
            "--no-process-group",
            "--debug-stdout",
            "--model=single",
            "--configfile",
            &config,
        ]);
        host::wait_for_port(&format!("{address}:636"), true);
        Directory {
            server: Some(server),
            site,
            address,
            ca_pem,
        }
    }

    /// Returns `ldaps://ADDRESS`.
    pub fn url(&self) -> String {
        format!("ldaps://{}", self.address)
    }

    /// Returns the authority that issued the server's certificate.
    pub fn ca_pem(&self) -> &str {
        &self.ca_pem
    }

    /// Runs `samba-tool` on the domain's database, such as `user disable bob`, and returns its output.
    pub fn tool(&self, arguments: &[&str]) -> String {
        domain::tool(&self.site, arguments)
    }

    /// Returns an account's bad attempts since the last good one.
    pub fn bad_attempts(&self, user: &str) -> u32 {
        domain::bad_attempts(&self.site, user)
    }

    /// Kills the server.
    pub fn stop(&mut self) {
        self.server = None;
        self.site.wait_for_exit();
    }
}

/// Writes the server's TLS files, and returns the authority's certificate.
fn certify(site: &Site, address: Ipv4Addr) -> Result<String, rcgen::Error> {
    let (ca_key, key) = (KeyPair::generate()?, KeyPair::generate()?);
    let mut ca = CertificateParams::default();
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    ca.distinguished_name.push(DnType::CommonName, "Test CA");
    let ca_pem = ca.self_signed(&ca_key)?.pem();
    let server = CertificateParams::new([address.to_string()])?;
    let certificate = server.signed_by(&key, &Issuer::new(ca, ca_key))?;
    site.write("ca.pem", &ca_pem);
    site.write("certificate.pem", &certificate.pem());
    site.write("key.pem", &key.serialize_pem());
    // Samba refuses a key that others can read.
    let changed = std::fs::set_permissions(site.file("key.pem"), Permissions::from_mode(0o600));
    changed.expect("the key's mode");
    Ok(ca_pem)
}
