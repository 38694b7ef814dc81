//! Tests RDMA migration without RDMA hardware, between two software devices (`rdma_rxe`) in an emulated host.
//!
//! ```text
//!  10.9.0.1 ─ veth0, rxe0 ─────────────── veth1, rxe1 ─ 10.9.0.2
//! ```
//! Both ends share a kernel, which would deliver local packets without using the link. Routing rules force them through
//! the veth pair, so that the tests can drop some.

use std::process::Command;

use anyhow::ensure;

use crate::build;
use crate::test::transcript::Transcript;

/// The kernel modules for the devices, their checksum, and a packet filter that injects loss.
const MODULES: &str = "crc32_generic ib_uverbs rdma_rxe nf_tables";
/// The verbs with their drivers, `rdma` and `ip`, `nft`.
const PACKAGES: &str = "libibverbs1 ibverbs-providers iproute2 nftables";

/// Creates both devices, with an MTU that fits RDMA's largest packet.
const DEVICES: &str = r#"
set -e
ip link add veth0 type veth peer name veth1
end() {
  ip addr add "10.9.0.$2/24" dev "veth$1"
  ip link set "veth$1" mtu 4500 up
  echo 1 >"/proc/sys/net/ipv4/conf/veth$1/accept_local"
  echo 0 >"/proc/sys/net/ipv4/conf/veth$1/rp_filter"
  rdma link add "rxe$1" type rxe netdev "veth$1"
  ip rule add pref 1 iif "veth$1" lookup local
  ip rule add pref 10 from "10.9.0.$2" to "10.9.0.$3" lookup "10$1"
  ip route add "10.9.0.$3" dev "veth$1" src "10.9.0.$2" table "10$1"
}
end 0 1 2
end 1 2 1
ip rule del pref 0 lookup local
ip rule add pref 100 lookup local
"#;

/// Test binaries and name filters: the migration engine alone, and a sandboxed monitor with a guest.
const SUITES: [(&str, &str); 2] = [("migration", "rdma::"), ("rdma", "by_rdma")];
const FEATURE: &str = "vmm/rdma";

/// Builds the tests with the RDMA feature, and runs them.
pub fn run() -> anyhow::Result<()> {
    let mut script = DEVICES.to_owned();
    for (suite, names) in SUITES {
        let program = build::test_with(suite, FEATURE)?;
        let listed = build::output(Command::new(&program).args(["--list", "--ignored", names]))?;
        ensure!(listed.contains(": test"), "{suite} has no test `{names}`");
        script += &format!(
            "{} --test-threads=1 --color=never --nocapture --ignored {names}\n",
            program.display()
        );
    }
    let mut command = Command::new(build::root().join(".ci/emulated"));
    command
        .args(["bash", "-c", &script])
        .env("EMULATED_MODULES", MODULES)
        .env("EMULATED_PACKAGES", PACKAGES);
    let mut transcript = Transcript::default();
    transcript.record(command, std::io::stdout())?;
    transcript.judge([])
}
