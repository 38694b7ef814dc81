//! The cloud-init options of `vm create`.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use proto::admin::{CloudInit, CloudInitOptions, NicSpec};
use proto::cloud_init::{generate, is_public_key};

use crate::client::CliError;

/// The cloud-init options of `vm create`.
#[derive(Debug, Default, clap::Args)]
pub struct CloudInitArgs {
    /// A public SSH key, or a file of keys, for the image's user. A cloud image installs the keys
    /// with cloud-init at first boot. Can be repeated.
    #[arg(long, value_name = "KEY|FILE")]
    ssh_key: Vec<String>,
    /// The user for --ssh-key. Default: the image's user, such as debian or ubuntu.
    #[arg(long, value_name = "NAME", requires = "ssh_key")]
    user: Option<String>,
    /// A cloud-init user data file (`#cloud-config` or a script), instead of --ssh-key. Anyone who
    /// can view the VM can read this data.
    #[arg(long, value_name = "FILE", conflicts_with = "ssh_key")]
    user_data: Option<PathBuf>,
    /// A static address for the first network interface, such as 10.0.0.5/24. Default: DHCP.
    #[arg(long, value_name = "IP/LENGTH", requires = "nic")]
    address: Vec<String>,
    /// The default gateway for --address.
    #[arg(long, value_name = "IP", requires = "address")]
    gateway: Vec<IpAddr>,
    /// A DNS server. Can be repeated.
    #[arg(long, value_name = "IP", requires = "address")]
    dns: Vec<IpAddr>,
}

/// The keys that an argument means: itself, or what a file says.
fn keys(argument: &str) -> Result<Vec<String>, CliError> {
    if is_public_key(argument) {
        return Ok(vec![argument.to_owned()]);
    }
    let text = std::fs::read_to_string(argument).map_err(|error| {
        CliError::Local(format!(
            "--ssh-key {argument} is neither a public key nor a file: {error}"
        ))
    })?;
    let lines = text.lines().map(str::trim);
    let lines = lines.filter(|line| !line.is_empty() && !line.starts_with('#'));
    let keys: Vec<String> = lines.map(str::to_owned).collect();
    match keys.is_empty() || !keys.iter().all(|line| is_public_key(line)) {
        true => Err(CliError::Local(format!(
            "{argument} does not contain public keys, one per line; use the file that ends in .pub"
        ))),
        false => Ok(keys),
    }
}

/// What a file says to cloud-init, which passes over what it does not know without a word.
fn user_data(path: &Path) -> Result<String, CliError> {
    let refused = |why: &str| CliError::Local(format!("--user-data {}: {why}", path.display()));
    let bytes = std::fs::read(path).map_err(|error| refused(&error.to_string()))?;
    if bytes.starts_with(&[0x1f, 0x8b]) {
        return Err(refused("the file is compressed; gunzip it first"));
    }
    let text = String::from_utf8(bytes).map_err(|_| refused("the file is not UTF-8 text"))?;
    let text = text.trim_start_matches('\u{feff}');
    let known = ["#", "Content-Type:", "MIME-Version:"];
    match known.iter().any(|begins| text.starts_with(begins)) {
        true => Ok(text.to_owned()),
        false => Err(refused(
            "cloud-init would ignore the file; its first line must be a header such as #cloud-config or #!/bin/sh",
        )),
    }
}

impl CloudInitArgs {
    /// What the guest is told; `None`: nothing, and it gets no such disk.
    ///
    /// # Errors
    /// When a file cannot be read, or an address is none.
    pub fn told(&self, nics: &[NicSpec]) -> Result<Option<CloudInit>, CliError> {
        if self.user_data.is_none() && self.ssh_key.is_empty() && self.address.is_empty() {
            return Ok(None);
        }
        let mut ssh_keys = Vec::new();
        for argument in &self.ssh_key {
            ssh_keys.extend(keys(argument)?);
        }
        let texts = |ips: &[IpAddr]| ips.iter().map(IpAddr::to_string).collect();
        let mut cloud_init = CloudInit {
            user_data: self
                .user_data
                .as_deref()
                .map(user_data)
                .transpose()?
                .unwrap_or_default(),
            network_config: String::new(),
            options: Some(CloudInitOptions {
                ssh_keys,
                user: self.user.clone().unwrap_or_default(),
                addresses: self.address.clone(),
                gateways: texts(&self.gateway),
                dns: texts(&self.dns),
            }),
        };
        generate(&mut cloud_init, nics).map_err(|error| CliError::Local(error.to_string()))?;
        Ok(Some(cloud_init))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    const KEY: &str = "ssh-ed25519 AAAAC3 ann@desk";

    fn nic() -> NicSpec {
        NicSpec {
            mac_generated: false,
            bridge: "lan".into(),
            mac: "52:54:00:00:00:07".into(),
            model: Default::default(),
            vlan: None,
            mtu: None,
        }
    }

    #[test]
    fn keys_come_as_themselves_or_from_a_file_and_a_private_one_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name).display().to_string();
        std::fs::write(path("id.pub"), format!("# mine\n from=\"10.*\" {KEY}\n")).unwrap();
        std::fs::write(path("id"), "-----BEGIN OPENSSH PRIVATE KEY-----\n").unwrap();
        let told = |keys: &[&str]| {
            let args = CloudInitArgs {
                ssh_key: keys.iter().map(|key| (*key).to_owned()).collect(),
                user: Some("ann".into()),
                ..CloudInitArgs::default()
            };
            args.told(&[])
        };
        let both = told(&[KEY, &path("id.pub")]).unwrap().unwrap().user_data;
        assert!(
            both.starts_with("#cloud-config\n{") && both.contains(r#""user":{"name":"ann"}"#),
            "{both}"
        );
        assert_eq!(both.matches(KEY).count(), 2);
        assert!(told(&[]).unwrap().is_none());
        for bad in [path("id"), path("none")] {
            assert!(told(&[&bad]).is_err());
        }
    }

    #[test]
    fn user_data_that_cloud_init_would_pass_over_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("user-data");
        for (content, good) in [
            ("#cloud-config\n{}".as_bytes(), true),
            ("\u{feff}#cloud-config\n{}".as_bytes(), true),
            (b"users: []", false),
            (b"", false),
            (&[0x1f, 0x8b, 8], false),
        ] {
            std::fs::write(&path, content).unwrap();
            assert_eq!(user_data(&path).is_ok(), good, "{content:?}");
        }
    }

    #[test]
    fn an_address_is_for_the_card_that_it_was_given_for() {
        let args = |address: &str| CloudInitArgs {
            address: vec![address.into()],
            gateway: vec![[10, 0, 0, 1].into()],
            dns: vec![[9, 9, 9, 9].into()],
            ..CloudInitArgs::default()
        };
        let told = args("10.0.0.5/24").told(&[nic()]).unwrap().unwrap();
        let network: Value = serde_json::from_str(&told.network_config).unwrap();
        let card = &network["ethernets"]["first"];
        assert_eq!(card["match"]["macaddress"], "52:54:00:00:00:07");
        assert_eq!(card["routes"][0]["via"], "10.0.0.1");
        assert!(told.user_data.starts_with("#cloud-config"));
        for bad in ["10.0.0.5", "10.0.0.5/33", "here/24"] {
            assert!(args(bad).told(&[nic()]).is_err(), "{bad}");
        }
    }
}
