//! Lets a LUN grow without this host while the host cannot reach it.

use std::time::Duration;

use cluster_model::storage::lun::LunStep;

use super::Shared;
use crate::ledger::View;

/// A host that is left out needs a rescan before it can use the LUN again, so a short stall must not count.
const PATIENCE_S: u32 = 5;

impl Shared {
    /// Withdraws the size that this host has reported, whenever it delays the growth and the device is unreachable.
    ///
    /// This runs beside the membership, whose I/O may hang. The key may be that of an earlier broker.
    pub(super) async fn allow_growth(&self) {
        let (mut views, node) = (self.ledger.views(), self.ledger.node());
        let own_key = |view: &View| {
            let own = view.record.smaller_hosts().find(|(_, it)| *it == node);
            own.map(|(key, _)| key)
        };
        while views.wait_for(|it| own_key(it).is_some()).await.is_ok() {
            let mut is_unreachable = true;
            for _ in 0..PATIENCE_S {
                self.runtime.sleep(Duration::from_secs(1)).await;
                is_unreachable &= self.health().is_unreachable;
            }
            let key = own_key(&views.borrow());
            let step = LunStep::Capacity { segments: 0 };
            if let Some(key) = key.filter(|_| is_unreachable)
                && let Err(error) = self.ledger.propose(key, step).await
            {
                tracing::debug!(%error, "cannot withdraw the size of a LUN");
            }
        }
    }
}
