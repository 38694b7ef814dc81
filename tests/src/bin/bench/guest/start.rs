//! Measures the time from a start request to the guest's prompt against plain QEMU, and the monitor's memory use.

use std::time::Instant;

use tests::figures;
use tests::linux::PROMPT;

use super::baton_vm::{BatonVm, VM};
use super::plain_qemu::PlainQemu;

pub async fn measure(result: &mut figures::Result, rounds: u32) -> anyhow::Result<()> {
    let ours = BatonVm::worker().await?;
    let twin = PlainQemu::of(&ours).await?;
    let (mut ours_s, mut plain_s) = (Vec::new(), Vec::new());
    for _ in 0..rounds {
        ours.cluster.stop(VM).await?;
        let begun = Instant::now();
        drop(twin.boot(PROMPT).await?);
        plain_s.push(begun.elapsed().as_secs_f64());

        let begun = Instant::now();
        ours.cluster.start_vm(VM).await?;
        ours.cluster.terminal(VM).await?.wait_for(PROMPT).await?;
        ours_s.push(begun.elapsed().as_secs_f64());
    }
    result.add_paired("start_over_plain_qemu", &ours_s, "s", "QEMU", &plain_s);
    let resident_mib = ours.process("vmm").await?.resident_mib()?;
    result.add("supervisor_idle_mib", resident_mib, "MiB");
    Ok(())
}
