//! Converts the cloud-init options of a Proxmox VE VM to user data and a network configuration.

use std::net::IpAddr;

use serde_json::{Map, Value, json};

use super::super::settings::Setting;
use super::super::source_vm::{CloudInit, SourceVm};
use super::decode;
use crate::commands::vm::devices::random_mac;

/// `interfaces` has the number N of `netN` for each of the VM's NICs.
pub(super) fn read(vm: &mut SourceVm, config: &Setting, interfaces: &[u32]) {
    let mut ethernets = Map::new();
    for (nic, number) in vm.nics.iter_mut().zip(interfaces) {
        if let Some(addresses) = config.find(&format!("ipconfig{number}")) {
            let mut ethernet = ethernet(config, addresses);
            ethernet["match"] = json!({ "macaddress": nic.mac.get_or_insert_with(random_mac) });
            // Proxmox VE names the interfaces like this, and the guest may depend on it.
            ethernet["set-name"] = format!("eth{number}").into();
            ethernets.insert(format!("eth{number}"), ethernet);
        }
    }
    config.accept("citype", "nocloud");
    config.accept("ciupgrade", "0");
    vm.cloud_init = Some(CloudInit {
        // JSON is valid YAML.
        user_data: format!("#cloud-config\n{}\n", user_data(config)),
        network_config: if ethernets.is_empty() {
            String::new()
        } else {
            json!({ "version": 2, "ethernets": ethernets }).to_string()
        },
        ..CloudInit::default()
    });
    vm.changed.push("cloud-init sees a new instance, and runs its first-boot steps again; SSH host keys are kept".into());
}

fn user_data(config: &Setting) -> Value {
    let mut data = json!({ "ssh_deletekeys": false });
    if let Some(user) = config.text("ciuser") {
        data["user"] = json!({ "name": user });
        if user == "root" {
            data["disable_root"] = false.into();
        }
    }
    // A password in clear text, as for Windows, is not stored in the cluster.
    if config
        .peek("cipassword")
        .is_some_and(|it| it.starts_with('$'))
    {
        data["password"] = config.text("cipassword").into();
        data["chpasswd"] = json!({ "expire": false });
    }
    if let Some(keys) = config.text("sshkeys").map(decode) {
        let keys = keys.lines().map(str::trim).filter(|key| !key.is_empty());
        data["ssh_authorized_keys"] = keys.collect();
    }
    data
}

fn ethernet(config: &Setting, options: &Setting) -> Value {
    let mut ethernet = json!({});
    let (mut addresses, mut routes) = (Vec::new(), Vec::new());
    for (address, gateway, dhcp, everywhere) in [
        ("ip", "gw", "dhcp4", "0.0.0.0/0"),
        ("ip6", "gw6", "dhcp6", "::/0"),
    ] {
        match options.text(address) {
            Some("dhcp") => ethernet[dhcp] = true.into(),
            Some("auto") => ethernet["accept-ra"] = true.into(),
            address => addresses.extend(address),
        }
        if options
            .peek(gateway)
            .is_some_and(|it| it.parse::<IpAddr>().is_ok())
        {
            routes.push(json!({ "to": everywhere, "via": options.text(gateway) }));
        }
    }
    if !addresses.is_empty() {
        ethernet["addresses"] = addresses.into();
    }
    if !routes.is_empty() {
        ethernet["routes"] = routes.into();
    }
    for (key, field) in [("nameserver", "addresses"), ("searchdomain", "search")] {
        if let Some(list) = config.text(key) {
            let entries = list.split([' ', ',', ';']).filter(|it| !it.is_empty());
            ethernet["nameservers"][field] = entries.collect();
        }
    }
    ethernet
}
