//! Chooses the limit that makes a hypervisor pause the guest, once the policy has decided to stop.
//!
//! The hypervisor pauses when it expects to send the rest within that limit, at the rate at which it has just been
//! sending. A limit makes it pause at the end of a pass. In mid-pass, up to twice as much would remain.

use super::{Policy, Progress, copy_budget_us, is_small, predict};

/// The hypervisor's unit of time.
const LIMIT_US_MIN: u64 = 1_000;

/// If the hypervisor has not paused the guest this long after a request, it is allowed twice the time for the rest.
const RELAX_AFTER_US: u64 = 250_000;

/// The same for a limit that already takes all of the allowed downtime. The policy still expects the rest to fit, and a
/// hypervisor with a lower estimate of the link would otherwise never pause.
const EXCEED_AFTER_US: u64 = 2_000_000;

/// An earlier request that has not yet made the hypervisor pause.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SwitchoverLimit {
    pub limit_us: u64,
    pub age_us: u64,
}

/// Returns the limit to request, or `None` if the earlier request stands.
pub(crate) fn switchover_limit_us(
    policy: &Policy,
    progress: &Progress<'_>,
    earlier: Option<SwitchoverLimit>,
) -> Option<u64> {
    let now = predict(progress);
    let budget_us = copy_budget_us(policy, progress)
        .unwrap_or(0)
        .max(LIMIT_US_MIN);
    // In short passes the hypervisor sends only what the guest dirties, and mistakes that for the link's speed. It
    // would never expect to be fast enough for a tight limit.
    let needed_us = if is_small(&now) {
        budget_us
    } else {
        now.next_round_us.clamp(LIMIT_US_MIN, budget_us)
    };
    let Some(SwitchoverLimit { limit_us, age_us }) = earlier else {
        return Some(needed_us);
    };
    let doubled_us = limit_us.saturating_mul(2);
    if limit_us < budget_us {
        (age_us >= RELAX_AFTER_US).then(|| doubled_us.clamp(needed_us, budget_us))
    } else {
        (age_us >= EXCEED_AFTER_US).then_some(doubled_us)
    }
}
