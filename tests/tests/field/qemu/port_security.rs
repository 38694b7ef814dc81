//! Port security follows a guest through hot-plugging, a migration, a firewall reload and a restart of the daemon.

use anyhow::ensure;
use host_util::testing::wait_until;
use tests::cluster::{Setup, TestCluster};

use super::limits::{in_lab, run};
use super::{VM, boot, guest_finds};

fn ping_from(host: u8) -> String {
    format!("(ifconfig eth0 10.77.0.{host} netmask 255.255.255.0; ping -c 1 -W 1 10.77.0.1)")
}

async fn is_confined(cluster: &TestCluster) -> anyhow::Result<()> {
    guest_finds(cluster, &ping_from(2)).await?;
    cluster.shell(VM, &format!("! {}", ping_from(9))).await?;
    Ok(())
}

#[test]
fn a_guest_never_sends_from_a_forged_address() -> anyhow::Result<()> {
    in_lab(
        "qemu_port_security",
        Setup::nodes(2),
        async |mut cluster| {
            cluster.does("network add prod --bridge lan").await?;
            cluster
                .refuses(
                    "network update prod --addresses 10.77.0.2/24",
                    "whole subnet",
                )
                .await?;
            cluster.does("network update prod --guards all").await?;
            // A request without the field, as from an older client, keeps the guards.
            cluster.does("network add prod --bridge lan").await?;
            ensure!(cluster.does("network list").await?.contains("dhcp"));
            boot(&cluster, "--firmware bios --memory 256").await?;
            cluster
                .does("vm set pc --add-nic prod,addresses=10.77.0.2")
                .await?;
            is_confined(&cluster).await?;

            // The switch would learn the forged address from a single ARP request.
            cluster
                .shell(VM, "ping 10.77.0.1 >/dev/null 2>&1 </dev/null &")
                .await?;
            let to = tests::lab::next_node(&cluster, VM, 0).await?;
            cluster.does(&format!("vm migrate pc --to {to}")).await?;
            cluster.shell(VM, "kill $(pidof ping)").await?;
            is_confined(&cluster).await?;
            ensure!(!run("ip neighbor")?.contains("10.77.0.9"));

            let tables = async |count: usize| {
                let look = async || {
                    Ok((run("nft list tables bridge")?.lines().count() == count).then_some(()))
                };
                wait_until("the nodes' tables", look).await
            };
            tables(1).await?;
            run("nft flush ruleset")?;
            tables(1).await?;
            is_confined(&cluster).await?;

            // The rules outlive the daemon, and its successor finds the tap without them.
            cluster.stop_daemon(&to).await?;
            tables(1).await?;
            // After a recovery, the table's stamp can be ahead of the log.
            let table = run("nft list tables bridge")?;
            let stamp = r#"{ chain stamp { counter comment "999999999 0"; }; }"#;
            let script = tempfile::NamedTempFile::new()?;
            std::fs::write(&script, format!("{} {stamp}\n", table.trim()))?;
            run("nft flush ruleset")?;
            run(&format!("nft -f {}", script.path().display()))?;
            let node = cluster.local.index_of(&to)?;
            cluster.local.start_node(node)?;
            let is_replaced =
                async || Ok((!run("nft list ruleset")?.contains("999999999 0")).then_some(()));
            wait_until("a new stamp", is_replaced).await?;
            tables(1).await?;
            let answers = async || Ok(cluster.shell(VM, "true").await.ok());
            wait_until("the guest's console", answers).await?;
            is_confined(&cluster).await?;

            cluster
                .does("vm set pc --edit-nic 0,addresses=10.77.0.9")
                .await?;
            guest_finds(&cluster, &ping_from(9)).await?;
            let open = "vm set pc --edit-nic 0,addresses=off,trusted=true";
            cluster.does(open).await?;
            cluster.does("network update prod --guards off").await?;
            tables(0).await?;

            // The tap of a guest that started without port security is found later.
            let back = tests::lab::next_node(&cluster, VM, 0).await?;
            cluster.does(&format!("vm migrate pc --to {back}")).await?;
            cluster
                .does("network update prod --addresses 10.77.0.2")
                .await?;
            guest_finds(&cluster, &format!("! {}", ping_from(9))).await?;
            is_confined(&cluster).await
        },
    )
}

#[test]
fn a_new_nic_cannot_forge_its_mac_until_it_is_trusted() -> anyhow::Result<()> {
    const FORGED: &str = "02:00:00:00:00:99";
    in_lab("qemu_default_guards", Setup::nodes(1), async |cluster| {
        boot(&cluster, "--firmware bios --memory 256").await?;
        cluster.does("vm set pc --add-nic lan").await?;
        guest_finds(&cluster, &ping_from(2)).await?;
        let forge = format!("ifconfig eth0 down hw ether {FORGED} up");
        cluster.shell(VM, &forge).await?;
        cluster.shell(VM, &format!("! {}", ping_from(2))).await?;
        ensure!(!run("bridge fdb show")?.contains(FORGED));
        cluster.does("vm set pc --edit-nic 0,trusted=true").await?;
        guest_finds(&cluster, &ping_from(2)).await?;
        ensure!(run("bridge fdb show")?.contains(FORGED));
        Ok(())
    })
}
