//! Parses the setting `trusted_proxies`.

use core::net::IpAddr;

use ipnet::IpNet;

/// Enough for the address ranges of a content delivery network. Every request is compared with the list.
pub(super) const PROXIES_MAX: usize = 32;

/// The length of an IPv6 subnet with a separator, which bounds the text that the log stores.
const ITEM_BYTES_MAX: usize = 52;

/// Parses a list such as `10.0.0.5, fd00:1::/64`. Returns `None` if it is invalid or too long.
pub(crate) fn parse(text: &str) -> Option<Vec<IpNet>> {
    if text.len() > PROXIES_MAX * ITEM_BYTES_MAX {
        return None;
    }
    let subnet = |item: &str| match item.parse::<IpAddr>() {
        Ok(address) => Some(IpNet::from(address.to_canonical())),
        Err(_) => item.parse().ok(),
    };
    let items = text.split(',').map(|item| item.trim_matches(' '));
    let subnets = items.filter(|item| !item.is_empty()).map(subnet);
    let subnets: Vec<IpNet> = subnets.collect::<Option<_>>()?;
    (subnets.len() <= PROXIES_MAX).then_some(subnets)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replicated::command::Command;
    use crate::replicated::settings::Settings;
    use crate::testing::World;

    #[test]
    fn only_listed_addresses_are_trusted() {
        let mut world = World::new(1, 1_024);
        assert!(!world.state.is_trusted_proxy("10.0.0.5".parse().unwrap()));
        world.settings(|it| it.trusted_proxies = "10.0.0.5, 10.0.1.7/24,fd00:1::/64".into());
        for (address, is_trusted) in [
            ("10.0.0.5", true),
            ("::ffff:10.0.0.5", true),
            ("10.0.0.6", false),
            ("10.0.1.200", true),
            ("fd00:1::9", true),
            ("fd00:2::9", false),
        ] {
            let found = world.state.is_trusted_proxy(address.parse().unwrap());
            assert_eq!(found, is_trusted, "{address}");
        }
    }

    #[test]
    fn invalid_lists_are_rejected() {
        let mut world = World::new(1, 1_024);
        let many = vec!["10.0.0.5"; PROXIES_MAX + 1].join(",");
        let commas = ",".repeat(10_000);
        for text in [
            "proxy",
            "10.0.0.5:443",
            "10.0.0.0/33",
            "::1\n",
            &many,
            &commas,
        ] {
            let settings = Settings {
                trusted_proxies: text.into(),
                ..Settings::default()
            };
            let rejection = world.refused(Command::SetSettings { settings });
            assert!(rejection.to_string().starts_with("trusted_proxies = "));
        }
    }
}
