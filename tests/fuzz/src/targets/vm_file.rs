//! The YAML or JSON file of `clusterctl vm apply`.

use clusterctl::fuzzing::{text, vm_file};

use crate::target::{MemoryBound, Target};

pub const TARGET: Target = Target {
    name: "vm_file",
    run,
    seeds,
    input_bytes_max: 4096,
    // A few aliases reach the limit on expansion, which is 100,000 mappings of one key.
    memory: MemoryBound {
        base: 96 << 20,
        each: 1024,
    },
};

fn run(data: &[u8]) {
    if let Some(text) = text(data) {
        vm_file(&text);
    }
}

fn seeds() -> Vec<Vec<u8>> {
    let yaml = "name: web\nspec:\n  memory_mib: 2Gi\n  boot: {disk: {firmware: uefi, shutdown_timeout_s: 1m}}\n  \
        disks:\n  - {volume: a, size_bytes: 1.1G}\n  nics: [{bridge: lan, mac: 00155DABCDEF}]\n\
        ---\nname: db\nspec: {vcpus: 2, disks: &d [{volume: a}], tags: [x]}\n";
    let json = r#"{"name": "a", "spec": {"boot": {"linux": {"kernel": "/k"}}, "failover": true}}"#;
    assert!(vm_file(yaml).is_some() && vm_file(json).is_some());
    vec![yaml.into(), json.into()]
}
