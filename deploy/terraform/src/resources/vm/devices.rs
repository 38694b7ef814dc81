//! Finds the existing device that a block of the configuration stands for. A position in a list never identifies a disk.

use serde_json::Value;

use crate::schema::{Kind, elements};

/// The disk of a list that has the slot of `disk`, or null. Blocks and the API's disks both have `slot`.
pub fn same_disk<'a>(disk: &Value, list: &'a Value) -> &'a Value {
    let found = elements(list).iter().find(|it| it["slot"] == disk["slot"]);
    found.unwrap_or(&Value::Null)
}

/// The NIC of a list that has the MAC address of `nic`, or null.
pub fn same_nic<'a>(nic: &Value, list: &'a Value) -> &'a Value {
    let found = elements(list)
        .iter()
        .find(|it| Kind::Mac.is_same(&it["mac"], &nic["mac"]));
    found.unwrap_or(&Value::Null)
}

/// The prior NIC for each written one, or null. A NIC without an address matches by network and VLAN, then in order.
pub fn match_nics<'a>(written: &[Value], prior: &'a Value) -> Vec<&'a Value> {
    let mut matches: Vec<&Value> = written.iter().map(|nic| same_nic(nic, prior)).collect();
    for keys in [&["network", "vlan"][..], &["network"], &[]] {
        for (at, nic) in written.iter().enumerate() {
            if nic["mac"].is_null() && matches[at].is_null() {
                let mut free = elements(prior).iter().filter(|it| !matches.contains(it));
                let found = free.find(|it| keys.iter().all(|key| it[key] == nic[key]));
                matches[at] = found.unwrap_or(&Value::Null);
            }
        }
    }
    matches
}
