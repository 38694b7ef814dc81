//! Recovers the options from the text that [`super::generate`] wrote, so that one of them can be edited.

use serde_json::Value;

use super::password;
use crate::admin::{CloudInit, CloudInitOptions, NicSpec};

/// Reverses [`super::generate`]. A text that options cannot describe exactly stays as it is.
pub fn options_of(cloud_init: &CloudInit, nics: &[NicSpec]) -> CloudInit {
    let mut read = cloud_init.clone();
    let login = login(&read.user_data);
    if login.is_some() {
        read.user_data.clear();
    }
    let mut options = login.unwrap_or_default();
    if let Some(network) = network(&read.network_config, nics) {
        read.network_config.clear();
        (options.addresses, options.gateways) = (network.addresses, network.gateways);
        options.dns = network.dns;
    }
    read.options = Some(options);
    read
}

/// The user, keys and password of generated user data.
pub(super) fn login(user_data: &str) -> Option<CloudInitOptions> {
    let config: Value = serde_json::from_str(user_data.strip_prefix("#cloud-config\n")?).ok()?;
    let password = config["password"].as_str();
    let options = CloudInitOptions {
        ssh_keys: texts(&config["ssh_authorized_keys"], ""),
        user: config["user"]["name"].as_str().unwrap_or("").to_owned(),
        password: password.filter(|it| password::is_hash(it)).map(Into::into),
        ..CloudInitOptions::default()
    };
    (super::user_data(&options).ok()? == user_data).then_some(options)
}

fn network(network_config: &str, nics: &[NicSpec]) -> Option<CloudInitOptions> {
    let config: Value = serde_json::from_str(network_config).ok()?;
    let interface = &config["ethernets"]["first"];
    let options = CloudInitOptions {
        addresses: texts(&interface["addresses"], ""),
        gateways: texts(&interface["routes"], "/via"),
        dns: texts(&interface["nameservers"]["addresses"], ""),
        ..CloudInitOptions::default()
    };
    let generated = super::network_config(&options, nics.first()?).ok()?;
    (generated == network_config && !options.addresses.is_empty()).then_some(options)
}

/// The text at `pointer` in each element of a list.
fn texts(list: &Value, pointer: &str) -> Vec<String> {
    let elements = list.as_array().into_iter().flatten();
    elements
        .filter_map(|element| Some(element.pointer(pointer)?.as_str()?.to_owned()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cloud_init::generate;

    #[test]
    fn generated_text_is_read_back_and_other_text_is_kept() {
        let nics = [NicSpec {
            mac: "52:54:00:00:00:07".into(),
            ..NicSpec::default()
        }];
        let written = CloudInit {
            options: Some(CloudInitOptions {
                ssh_keys: vec!["ssh-ed25519 AAAA ann".into()],
                user: "root".into(),
                password: Some("$6$salt$digest".into()),
                addresses: vec!["10.0.0.5/24".into()],
                gateways: vec!["10.0.0.1".into()],
                dns: vec!["10.0.0.2".into()],
            }),
            ..CloudInit::default()
        };
        let mut stored = written.clone();
        generate(&mut stored, &nics).unwrap();
        assert_eq!(options_of(&stored, &nics), written);

        stored.user_data = stored.user_data.replacen('{', r#"{"runcmd":["true"],"#, 1);
        let read = options_of(&stored, &[]);
        assert_eq!(read.options, Some(CloudInitOptions::default()));
        assert_eq!(
            (read.user_data, read.network_config),
            (stored.user_data, stored.network_config)
        );
    }
}
