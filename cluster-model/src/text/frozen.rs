//! The sentences that levels 0 to 3 store.
//!
//! Never change this module or its files: old log entries would replay to a different state.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use crate::feature_levels::{REVISED_WORDING, STORED_FACTS};

/// The wordings of levels 0 to 2 that differ from level 3, and all wordings of level 3.
pub(super) const FILES: [&str; 2] = [include_str!("frozen/2.json"), include_str!("frozen/3.json")];

pub(super) static WORDINGS: LazyLock<[BTreeMap<String, String>; 2]> =
    LazyLock::new(|| FILES.map(|file| serde_json::from_str(file).expect("a tested file")));

/// The wording that `level` stores, or `None` if it has none for this kind.
pub(super) fn wording(level: u32, kind: &str) -> Option<&'static str> {
    let tables = match level {
        STORED_FACTS.. => return None,
        REVISED_WORDING => &WORDINGS[1..],
        _ => &WORDINGS[..],
    };
    tables
        .iter()
        .find_map(|table| table.get(kind))
        .map(String::as_str)
}

/// Appends the VM or node, unless it is empty, to a message that ends in a command without its argument.
pub(super) fn complete_command(message: String, vm: &str, node: &str) -> String {
    match message
        .rsplit_once("clusterctl ")
        .map(|(_, command)| command)
    {
        Some("vm stop" | "vm start" | "vm show") if !vm.is_empty() => format!("{message} {vm}"),
        Some("node uncordon" | "node show") if !node.is_empty() => format!("{message} {node}"),
        Some("why node") if !node.is_empty() => format!("{message}/{node}"),
        _ => message,
    }
}
