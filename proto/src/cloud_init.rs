//! Generates cloud-init user data and network configuration from [`CloudInitOptions`]. The server does this for API
//! clients; the CLI does it itself, so that it also works with older servers.

pub mod password;
mod read;
pub mod ssh_keys;
pub mod user_data;

use std::net::IpAddr;

use serde_json::{Map, Value, json};

pub use self::read::options_of;
use crate::admin::{CloudInit, CloudInitOptions, NicSpec};

#[derive(Debug, thiserror::Error)]
pub enum OptionsError {
    /// The options would be ignored, or would replace the caller's own text.
    #[error("cloud-init: {0}")]
    Combination(&'static str),
    /// The text is not shown, because it may be a private key.
    #[error("cloud-init: an SSH key is not a public key; use a line of the file that ends in .pub")]
    Key,
    /// A static address is malformed.
    #[error("cloud-init: invalid address {0}; expected a form such as 10.0.0.5/24")]
    Address(String),
    /// A gateway or name server is malformed.
    #[error("cloud-init: `{0}` is not an IP address")]
    Ip(String),
}

/// Whether this resembles a line of an `authorized_keys` file. New keys must also pass [`ssh_keys::parse`].
pub fn is_public_key(line: &str) -> bool {
    let kinds = ["ssh-", "ecdsa-", "sk-"];
    let mut words = line.split_whitespace();
    words.any(|word| kinds.iter().any(|kind| word.starts_with(kind))) && words.next().is_some()
}

/// Gives a clone new cloud-init data, and returns the original's user data. The clone keeps that unless the new data says
/// how to log in.
pub fn replace_in_copy(
    spec: &mut crate::admin::VmSpec,
    mut new: CloudInit,
) -> Result<String, OptionsError> {
    let Some(crate::admin::vm_spec::Boot::Disk(boot)) = &mut spec.boot else {
        return Err(OptionsError::Combination("only a QEMU guest can use it"));
    };
    let original = boot.cloud_init.take().unwrap_or_default().user_data;
    let sets_login = |it: &CloudInitOptions| {
        !it.ssh_keys.is_empty() || !it.user.is_empty() || it.password.is_some()
    };
    if new.user_data.is_empty() && !new.options.as_ref().is_some_and(sets_login) {
        new.user_data.clone_from(&original);
    }
    boot.cloud_init = Some(new);
    Ok(original)
}

/// Replaces the options with the text that they describe. The NICs must have their MAC addresses.
pub fn generate(cloud_init: &mut CloudInit, nics: &[NicSpec]) -> Result<(), OptionsError> {
    let Some(mut options) = cloud_init.options.take() else {
        return Ok(());
    };
    let lists = [
        &mut options.addresses,
        &mut options.gateways,
        &mut options.dns,
    ];
    for address in lists.into_iter().flatten() {
        *address = user_text::pasted::trim(address).to_owned();
    }
    // Callers check a new password. A VM keeps a damaged hash that an older release accepted.
    options.password = options
        .password
        .take()
        .map(|text| password::check(&text).unwrap_or(&text).to_owned());
    let refuse = |problem| Err(OptionsError::Combination(problem));
    let has_no_login = options.ssh_keys.is_empty() && options.password().is_empty();
    match (has_no_login, cloud_init.user_data.is_empty()) {
        (true, _) if !options.user.is_empty() => return refuse("user needs ssh_keys or password"),
        (false, false) if options.ssh_keys.is_empty() => {
            return refuse("set either password or user_data");
        }
        (false, false) => return refuse("set either ssh_keys or user_data"),
        // cloud-init ignores a data source without user data, so an empty configuration is generated too.
        (_, true) => cloud_init.user_data = user_data(&options)?,
        (true, false) => {}
    }
    match (options.addresses.is_empty(), nics.first()) {
        (true, _) if options.gateways.is_empty() && options.dns.is_empty() => {}
        (true, _) => return refuse("gateways and dns need addresses"),
        (false, None) => return refuse("addresses need a NIC"),
        (false, Some(_)) if !cloud_init.network_config.is_empty() => {
            return refuse("set either addresses or network_config");
        }
        (false, Some(nic)) => cloud_init.network_config = network_config(&options, nic)?,
    }
    Ok(())
}

fn user_data(options: &CloudInitOptions) -> Result<String, OptionsError> {
    if !options.ssh_keys.iter().all(|key| is_public_key(key)) {
        return Err(OptionsError::Key);
    }
    // JSON leaves some of these unescaped, and YAML then rejects them or reads a line break.
    let is_unprintable =
        |c: char| c.is_control() || matches!(c, '\u{2028}' | '\u{2029}' | '\u{fffe}' | '\u{ffff}');
    if options.user.contains(is_unprintable) {
        return Err(OptionsError::Combination(
            "user has an unprintable character; type the name again",
        ));
    }
    let mut config = Map::new();
    if !options.user.is_empty() {
        config.insert("user".into(), json!({ "name": options.user }));
    }
    if options.user == "root" {
        // By default, root's keys only print advice to log in as another user.
        config.insert("disable_root".into(), json!(false));
    }
    if !options.ssh_keys.is_empty() {
        config.insert("ssh_authorized_keys".into(), json!(options.ssh_keys));
    }
    if !options.password().is_empty() {
        let hash = password::hash(options.password())?;
        config.insert("password".into(), hash.into());
        // By default, the user must change the password at the first login.
        config.insert("chpasswd".into(), json!({ "expire": false }));
    }
    // JSON is valid YAML.
    Ok(format!("#cloud-config\n{}\n", Value::from(config)))
}

fn network_config(options: &CloudInitOptions, nic: &NicSpec) -> Result<String, OptionsError> {
    if let Some(address) = options
        .addresses
        .iter()
        .find(|address| !has_prefix_length(address))
    {
        return Err(OptionsError::Address(address.clone()));
    }
    let mut interface =
        json!({ "match": { "macaddress": nic.mac }, "addresses": options.addresses });
    let default_route = |gateway: IpAddr| {
        let to = if gateway.is_ipv4() {
            "0.0.0.0/0"
        } else {
            "::/0"
        };
        json!({ "to": to, "via": gateway })
    };
    if !options.gateways.is_empty() {
        interface["routes"] = ips(&options.gateways)?
            .into_iter()
            .map(default_route)
            .collect();
    }
    if !options.dns.is_empty() {
        interface["nameservers"] = json!({ "addresses": ips(&options.dns)? });
    }
    Ok(json!({ "version": 2, "ethernets": { "first": interface } }).to_string())
}

fn has_prefix_length(address: &str) -> bool {
    let parts = address
        .split_once('/')
        .map(|(ip, length)| (ip.parse(), length.parse::<u8>()));
    matches!(
        parts,
        Some((Ok(IpAddr::V4(_)), Ok(..=32)) | (Ok(IpAddr::V6(_)), Ok(..=128)))
    )
}

fn ips(texts: &[String]) -> Result<Vec<IpAddr>, OptionsError> {
    let parse = |text: &String| text.parse().map_err(|_| OptionsError::Ip(text.clone()));
    texts.iter().map(parse).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_name_must_be_printable() {
        for (user, is_valid) in [("José", true), ("ann\u{7f}", false), ("a\u{ffff}", false)] {
            let options = CloudInitOptions {
                user: user.into(),
                ..CloudInitOptions::default()
            };
            assert_eq!(user_data(&options).is_ok(), is_valid, "{user:?}");
        }
    }
}
