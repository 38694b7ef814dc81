//! Gives NICs a MAC address that no VM uses, unless the user chose one.

use std::collections::BTreeSet;

use cluster_model::ClusterState;
use proto::admin::vm_spec::Boot;
use proto::admin::{VmCreateRequest, VmSpec};

/// Writes addresses with colons, fills in missing ones and replaces generated ones that are in use.
///
/// A client's specification must have passed [`super::spec::check_bounds`].
pub(in crate::api::admin) fn assign(state: &ClusterState, spec: &mut VmSpec) {
    for nic in &mut spec.nics {
        nic.mac = user_text::mac::with_colons(&nic.mac);
    }
    let is_used =
        |mac: &str| cluster_model::parse_mac(mac).is_some_and(|mac| state.vms.has_mac(mac));
    assign_unused(is_used, spec, rand::random);
}

/// The request without the addresses that its client generated, which differ each time that it is repeated.
pub(in crate::api::admin) fn without_generated(request: &VmCreateRequest) -> VmCreateRequest {
    let mut request = request.clone();
    if let Some(spec) = &mut request.spec {
        for nic in spec.nics.iter_mut().filter(|nic| nic.mac_generated) {
            let mac = std::mem::take(&mut nic.mac);
            if let Some(Boot::Disk(boot)) = &mut spec.boot
                && let Some(cloud_init) = &mut boot.cloud_init
            {
                cloud_init.network_config = cloud_init.network_config.replace(&mac, "");
            }
        }
    }
    request
}

fn assign_unused(
    is_used: impl Fn(&str) -> bool,
    spec: &mut VmSpec,
    mut random: impl FnMut() -> [u8; 3],
) {
    let (open, chosen): (Vec<_>, Vec<_>) = spec
        .nics
        .iter_mut()
        .partition(|nic| nic.mac_generated || nic.mac.is_empty());
    let mut own: BTreeSet<String> = chosen
        .iter()
        .map(|nic| nic.mac.to_ascii_lowercase())
        .collect();
    for nic in open {
        let proposed = nic.mac.clone();
        // The range has 16 million addresses, far more than a cluster has NICs.
        while nic.mac.is_empty() || is_used(&nic.mac) || !own.insert(nic.mac.to_ascii_lowercase()) {
            let [a, b, c] = random();
            nic.mac = format!("52:54:00:{a:02x}:{b:02x}:{c:02x}");
        }
        if let Some(Boot::Disk(boot)) = &mut spec.boot
            && let Some(cloud_init) = &mut boot.cloud_init
            && !proposed.is_empty()
        {
            cloud_init.network_config = cloud_init.network_config.replace(&proposed, &nic.mac);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_generated_addresses_are_replaced() {
        let mac = |last: u8| format!("52:54:00:00:00:{last:02x}");
        let spec = |generated: String, missing: String| -> VmSpec {
            serde_json::from_value(json!({
                "boot": {"disk": {"cloud_init": {"network_config": format!("macaddress: {generated}")}}},
                "nics": [{"mac": generated, "mac_generated": true}, {"mac": mac(2)}, {"mac": missing}],
            }))
            .unwrap()
        };
        let (mut asked, mut next) = (spec(mac(1), String::new()), 1..);
        assign_unused(
            |it| it == mac(1) || it == mac(2),
            &mut asked,
            || [0, 0, next.next().unwrap()],
        );
        assert_eq!(asked, spec(mac(3), mac(4)));
    }
}
