//! Demonstrates that a node redirects its I/O through another node when it loses its link to the storage.

use std::time::Instant;

use proto::admin::{RedirectedNode, VolumeListRequest};

use super::narration::narrate;
use super::report::{Ownership, Redirect, Report};
use super::{FIRST, POLL_INTERVAL, STEP_TIMEOUT, guests};
use crate::client::{CliError, Connection};
use crate::commands::vm;
use crate::local::LocalCluster;
use crate::local::relay::Relay;
use crate::output;

/// Cuts the link from web-1's node to the storage server, and restores it.
pub(super) async fn perform(
    report: &mut Report,
    cluster: &LocalCluster,
    links: &Relay,
    connection: &mut Connection,
) -> Result<(), CliError> {
    let before = vm::find(connection, FIRST).await?;
    let at = cluster.index_of(&before.node)?;
    let (node, server) = (cluster.nodes[at].address.ip(), cluster.nfs.address.ip());
    narrate(&format!(
        "  cut the link between {} and the NFS server",
        before.node
    ));
    links.cut(node, server);
    let cut = Instant::now();
    // Query another node, because the affected one would first wait for the storage server.
    let mut other = cluster.connect((at + 1) % cluster.nodes.len()).await?;
    let redirect = redirected(&mut other, true).await?.unwrap_or_default();
    let found_ms = cut.elapsed().as_millis() as u64;
    narrate(&format!(
        "  after {}, {} redirects its I/O through {}, with the same fencing token",
        output::millis(found_ms),
        redirect.node,
        redirect.through
    ));
    let guest = guests::wait_for_progress(connection, FIRST, None).await;
    links.heal(node, server);
    redirected(&mut other, false).await?;
    let guest = match guest {
        Ok(_) => guests::wait_for_progress(connection, FIRST, None).await,
        failed => failed,
    };
    let after = vm::find(connection, FIRST).await?;
    let longest_gap_us = guest.as_ref().map_or(0, |guest| guest.longest_gap_us);
    match &guest {
        Ok(_) => narrate(&format!(
            "  the link is restored and stable, so I/O is direct again. web-1 stayed on {}; its longest pause was {}",
            after.node,
            output::micros(longest_gap_us)
        )),
        Err(problem) => narrate(&format!("  web-1: {problem}")),
    }
    report.detour = Some(Redirect {
        node: redirect.node,
        through: redirect.through,
        found_ms,
        longest_gap_ms: longest_gap_us as f64 / 1e3,
        verified: guest.is_ok() && after.node == before.node,
    });
    if after.token != before.token {
        report
            .tenures
            .push(Ownership::of(&after, "its storage path was cut"));
    }
    Ok(())
}

/// Waits until a node's I/O is redirected or, if `any` is false, until none is.
async fn redirected(
    connection: &mut Connection,
    any: bool,
) -> Result<Option<RedirectedNode>, CliError> {
    let deadline = Instant::now() + STEP_TIMEOUT;
    loop {
        let request = connection.api.volume_list(VolumeListRequest {});
        let volumes = request.await?.into_inner().volumes;
        let redirect = volumes
            .into_iter()
            .flat_map(|volume| volume.redirected)
            .next();
        if redirect.is_some() == any {
            return Ok(redirect);
        }
        if Instant::now() > deadline {
            return Err(CliError::Local(
                "the storage path did not change in time".into(),
            ));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
