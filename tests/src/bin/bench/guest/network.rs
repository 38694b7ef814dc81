//! The TCP throughput from the guest to its host, alternating with plain QEMU on a tap with offloads, or with port
//! security.

use std::process::Command;
use std::time::Instant;

use anyhow::ensure;
use cluster_model::replicated::state::PortSecurity;
use host_util::testing::wait_until;
use tests::figures;
use tests::lab::SWITCH;
use tests::linux::PROMPT;
use tests::pc;
use tokio::net::TcpListener;

use super::baton_vm::{BatonVm, VM};
use super::plain_qemu::PlainQemu;

const TAP: &str = "plain0";
const SENT_MIB: u64 = 256;

/// Receives one connection, and returns its MiB/s.
async fn receive(listener: &TcpListener) -> anyhow::Result<f64> {
    let (stream, _) = listener.accept().await?;
    let began = Instant::now();
    let mut stream = tokio::io::BufReader::with_capacity(1 << 20, stream);
    let bytes = tokio::io::copy_buf(&mut stream, &mut tokio::io::sink()).await?;
    ensure!(bytes == SENT_MIB << 20, "received {bytes} bytes");
    Ok(SENT_MIB as f64 / began.elapsed().as_secs_f64())
}

fn send_command(listener: &TcpListener) -> anyhow::Result<String> {
    let (port, blocks) = (listener.local_addr()?.port(), SENT_MIB * 4);
    Ok(format!(
        "nc 10.77.0.1 {port} -e dd if=/dev/zero bs=256k count={blocks} status=none"
    ))
}

pub async fn measure(result: &mut figures::Result, rounds: u32) -> anyhow::Result<()> {
    let options = format!("--memory 256 --nic {SWITCH}");
    let ours = BatonVm::boot(&pc::worker_image()?, &options, pc::READY).await?;
    let mut twin = PlainQemu::of(&ours).await?;
    twin.add_tap(TAP);
    let mut plain = twin.boot(PROMPT).await?;
    let plugged = Command::new("ip")
        .args(["link", "set", TAP, "master", SWITCH, "up"])
        .status()?;
    ensure!(plugged.success(), "cannot attach {TAP}");
    let prepare = |host: u8| {
        format!(
            "worker pause 5000; ip link set eth0 address 52:54:00:77:00:0{host}; ip addr add 10.77.0.{host}/24 dev eth0"
        )
    };
    ours.cluster.shell(VM, &prepare(2)).await?;
    plain.type_line(&prepare(3)).await?;
    plain.wait_for(PROMPT).await?;

    let listener = TcpListener::bind("10.77.0.1:0").await?;
    let send = send_command(&listener)?;
    let (mut carried, mut native) = (Vec::new(), Vec::new());
    for _ in 0..rounds {
        carried.push(tokio::try_join!(receive(&listener), ours.cluster.shell(VM, &send))?.0);
        plain.type_line(&send).await?;
        native.push(tokio::try_join!(receive(&listener), plain.wait_for(PROMPT))?.0);
    }
    result.add_paired("network_over_native", &carried, "MiB/s", "QEMU", &native);
    Ok(())
}

/// Measures one guest with and without all guards and a full list of rules, none of which matches.
pub async fn measure_port_security(
    result: &mut figures::Result,
    rounds: u32,
) -> anyhow::Result<()> {
    let options = format!("--memory 256 --nic {SWITCH}");
    let ours = BatonVm::boot(&pc::worker_image()?, &options, pc::READY).await?;
    ours.cluster
        .shell(VM, "worker pause 5000; ip addr add 10.77.0.2/24 dev eth0")
        .await?;
    let listener = TcpListener::bind("10.77.0.1:0").await?;
    let send = send_command(&listener)?;
    let rules = (1..=PortSecurity::ITEMS_MAX).map(|port| format!("deny tcp remote-port {port}"));
    let on = format!(
        "0,guards=all,addresses=10.77.0.2,rules={}",
        rules.collect::<Vec<_>>().join(",")
    );
    let off = "0,guards=off,addresses=off,rules=off";
    let (mut secured, mut open) = (Vec::<f64>::new(), Vec::<f64>::new());
    for _ in 0..rounds {
        for (edit, rates) in [(on.as_str(), &mut secured), (off, &mut open)] {
            ours.cluster
                .ctl(&["vm", "set", VM, "--edit-nic", edit])
                .await?
                .ended(0)?;
            let is_applied = async || {
                let tables = Command::new("nft").args(["list", "tables"]).output()?;
                Ok((tables.stdout.is_empty() == (edit == off)).then_some(()))
            };
            wait_until("the rules change", is_applied).await?;
            rates.push(tokio::try_join!(receive(&listener), ours.cluster.shell(VM, &send))?.0);
        }
    }
    result.add_paired(
        "port_security_over_none",
        &secured,
        "MiB/s",
        "no port security",
        &open,
    );
    Ok(())
}
