//! Validates `clusterd`'s request to start a live migration, and converts it to the engine's options.
//!
//! The *ticket* is the secret that admits this source, and the *fingerprint* pins the destination's TLS certificate. A
//! downtime limit, fixed cost or round limit of 0 selects the default.

use cluster_model::ids::{MigrationId, SnapshotId, Token};
use migration_core::tls::Fingerprint;
use migration_core::{BandwidthCap, Capabilities, PostCopy, SendOptions, Ticket};
use proto::monitor as wire;

use crate::monitor::{FINGERPRINT_BYTES, MovedSnapshotFile, SendRefused, SendRequest};

const TICKET_BYTES: usize = size_of::<Ticket>();

/// A throttled guest runs for at least 1 % of the time.
const SLOW_MAX_PERCENT: u32 = 99;

/// The most destination addresses in a request.
const ADDRESSES_MAX: usize = 16;

impl TryFrom<&wire::SendMigrationRequest> for SendRequest {
    type Error = SendRefused;

    fn try_from(request: &wire::SendMigrationRequest) -> Result<SendRequest, SendRefused> {
        let malformed = |what: String| SendRefused::Malformed(what);
        if request.addresses.is_empty() || request.addresses.len() > ADDRESSES_MAX {
            return Err(malformed(format!(
                "specify 1 to {ADDRESSES_MAX} destination addresses"
            )));
        }
        let address = |text: &String| {
            text.parse()
                .map_err(|_| malformed(format!("`{text}` is not ip:port")))
        };
        let addresses = request
            .addresses
            .iter()
            .map(address)
            .collect::<Result<_, _>>()?;
        let own_address = |text: &String| {
            text.parse()
                .map_err(|_| malformed(format!("`{text}` is not an IP address of this host")))
        };
        let from: Vec<_> = request
            .from_addresses
            .iter()
            .map(own_address)
            .collect::<Result<_, _>>()?;
        if !from.is_empty() && from.len() != request.addresses.len() {
            return Err(malformed(format!(
                "got {} source addresses for {} destination addresses",
                from.len(),
                request.addresses.len()
            )));
        }
        let ticket = Ticket::try_from(request.ticket.as_slice())
            .map_err(|_| malformed(format!("the ticket must have {TICKET_BYTES} bytes")))?;
        let destination = request.destination_fingerprint.as_slice();
        let destination = Fingerprint::try_from(destination).map_err(|_| {
            malformed(format!(
                "the fingerprint of the destination's certificate must have {} bytes",
                FINGERPRINT_BYTES
            ))
        })?;
        let asked = request.options.unwrap_or_default();
        let mut options = SendOptions {
            channels: u16::try_from(asked.channels.max(1))
                .map_err(|_| malformed(format!("too many channels: {}", asked.channels)))?,
            cap: BandwidthCap::new(asked.bandwidth_max_bytes_s),
            ..SendOptions::default()
        };
        if asked.downtime_max_ms != 0 {
            options.policy.downtime_max_ms = asked.downtime_max_ms;
        }
        options.policy.slow_max_percent = asked.slow_max_percent.min(SLOW_MAX_PERCENT) as u8;
        options.policy.stop_max_ms = asked.stop_max_ms;
        if asked.post_copy {
            options.policy.post_copy = PostCopy::Allowed;
        }
        if asked.plain {
            options.capabilities = options.capabilities.except(Capabilities::PACKED);
        }
        if asked.fixed_us != 0 {
            // Limit the estimate from earlier migrations. An outlier would block this one, because copying cannot
            // reduce the fixed cost.
            let ceiling_us = u64::from(options.policy.downtime_max_ms) * 1_000;
            options.fixed_us = asked.fixed_us.min(ceiling_us / 2);
        }
        if asked.rounds_max != 0 {
            options.policy.rounds_max = asked.rounds_max;
        }
        Ok(SendRequest {
            id: MigrationId(request.migration_id),
            addresses,
            from,
            ticket,
            destination,
            options,
            disks: request.disks.clone(),
            snapshot_files: request.snapshot_files.iter().map(moved_file).collect(),
            by_rdma: asked.rdma,
            traceparent: request.traceparent.clone(),
        })
    }
}

pub(super) fn moved_file(file: &wire::MovedSnapshotFile) -> MovedSnapshotFile {
    MovedSnapshotFile {
        disk: file.disk as usize,
        snapshot: SnapshotId(file.snapshot),
        path: file.path.clone(),
        token: Token(file.token),
        disk_bytes: file.disk_bytes,
    }
}
