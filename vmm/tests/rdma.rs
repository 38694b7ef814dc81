//! A confined monitor can migrate its VM over RDMA. `cargo xtask rdma` creates the devices.

#[allow(dead_code)]
#[path = "monitor/common/process.rs"]
mod process;

use process::{LEASE, Process, incoming, machine_file, ticket};
use proto::monitor::{MigrationOptions, Phase, SendMigrationRequest};
use serde_json::json;

/// Users that no host has.
const UIDS: [u32; 2] = [1_879_049_000, 1_879_049_001];

/// The addresses of the two devices.
const SOURCE: &str = "10.9.0.1";
const DESTINATION: &str = "10.9.0.2:0";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs RDMA devices: cargo xtask rdma"]
async fn a_guest_moves_by_rdma_when_confined() {
    let folder = tempfile::tempdir().unwrap();
    let mut file = machine_file(folder.path(), 32, 8, 0);
    file["confinement"] = json!({"uid": UIDS[0]});
    let mut source = Process::start(folder.path(), "source", &file, "").await;
    source.run(5, LEASE).await.unwrap();
    let works = |steps: u64| {
        move |status: &proto::monitor::MonitorStatus| {
            status
                .guest
                .as_ref()
                .is_some_and(|guest| guest.steps > steps)
        }
    };
    source.wait("working", works(50)).await;

    let mut there = incoming(&file, 1, 6);
    there["confinement"] = json!({"uid": UIDS[1]});
    there["incoming"]["listen"] = json!([DESTINATION]);
    let mut destination = Process::start(folder.path(), "destination", &there, "").await;
    let fingerprint = source.status().await.channel_fingerprint;
    destination.expect(1, fingerprint).await.unwrap();
    let there = destination.status().await;
    let request = SendMigrationRequest {
        migration_id: 1,
        addresses: there.incoming_addresses,
        from_addresses: vec![SOURCE.into()],
        ticket: ticket(1).to_vec(),
        destination_fingerprint: there.channel_fingerprint,
        options: Some(MigrationOptions {
            channels: 4,
            rdma: true,
            ..Default::default()
        }),
        ..Default::default()
    };
    source.client.send_migration(request).await.unwrap();
    destination.wait_phase(Phase::Complete).await;
    destination.run(6, LEASE).await.unwrap();
    let steps = source.status().await.guest.unwrap().steps;
    let after = destination.wait("working again", works(steps + 50)).await;
    assert_eq!(after.guest.unwrap().error, "");
    for name in ["source", "destination"] {
        let log = std::fs::read_to_string(folder.path().join(format!("{name}.log"))).unwrap();
        assert_eq!(log.matches("migrating over RDMA").count(), 4, "{log}");
        assert!(!log.contains("confinement measure is not applied"), "{log}");
    }
}
