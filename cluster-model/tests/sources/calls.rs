//! Checks that the call table assigns a role to every method of the admin API.

use std::fs;
use std::path::Path;

use cluster_model::Call;

#[test]
fn every_admin_method_has_a_role() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../proto/proto");
    let read = |file| fs::read_to_string(directory.join(file)).expect("the admin API's contract");
    let files = [
        "admin.proto",
        "fills.proto",
        "history.proto",
        "mail.proto",
        "backup_keys.proto",
        "disks.proto",
        "operations.proto",
        "quotas.proto",
        "backup_files.proto",
        "remotes.proto",
        "templates.proto",
        "web.proto",
    ];
    let services = files.map(read).concat();
    let methods: Vec<&str> = services
        .lines()
        .filter_map(|line| line.trim_start().strip_prefix("rpc "))
        .filter_map(|line| line.split('(').next())
        .collect();
    assert!(methods.len() > 25, "only {methods:?} were found");
    let missing: Vec<&&str> = methods
        .iter()
        .filter(|method| Call::parse(method).is_none())
        .collect();
    assert!(missing.is_empty(), "no role is set for {missing:?}");
}
