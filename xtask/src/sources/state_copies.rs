//! Checks that production code does not use the map behind `ClusterState::vms`, which is a copy of every record.
//!
//! The check goes by names, so it misses a use through a variable that holds only the VMs.

/// Other types have a list named `vms`, so `iter` counts only on a state.
const COPYING: &[&str] = &[
    ".vms.values(",
    ".vms.keys(",
    ".vms.range(",
    ".vms.first_key_value(",
    ".vms.last_key_value(",
    ".vms.get_key_value(",
    "state.vms.iter(",
    "state().vms.iter(",
];

fn copies(text: &str) -> Vec<String> {
    // A failover's report has a plain map.
    let code = String::from_iter(super::code(text).split_whitespace()).replace("report.vms", "");
    let found = COPYING.iter().filter(|call| code.contains(**call));
    found
        .map(|call| format!(" {call}) copies all VMs; use records()"))
        .collect()
}

#[test]
fn production_does_not_copy_all_vms() {
    assert_eq!(copies("state\n    .vms\n    .values()").len(), 1);
    let mut sources = super::production().unwrap();
    sources.retain(|path, _| !super::is_test(path));
    let complaints = super::complaints(sources, copies);
    assert!(complaints.is_empty(), "{}", complaints.join("\n"));
}
