//! Finds the VMs for which a new decision can differ from the last one.

use std::collections::{BTreeMap, BTreeSet};

use super::NodeView;
use crate::ids::{LogIndex, VmId};

#[derive(Clone, Debug, Default)]
pub(super) struct Changes {
    /// The inputs of the last pass.
    pub(super) last: Option<(LogIndex, NodeView)>,
    /// The VMs that had actions in that pass, or whose work has ended since.
    pub(super) active: BTreeSet<VmId>,
}

impl Changes {
    /// Returns the changed VMs, or `None` after a change that can affect any VM.
    pub(super) fn take(&mut self, applied: LogIndex, view: &NodeView) -> Option<BTreeSet<VmId>> {
        let mut changed = std::mem::take(&mut self.active);
        let (last_applied, last) = self.last.take()?;
        let NodeView {
            me,
            incarnation,
            session_since,
            lease_valid,
            monitors,
            prepared,
            quiet_lost,
            overdue,
            cut_off,
            // These change only with the log, or for an active VM.
            flows: _,
            begun: _,
            claimed: _,
            start_failures: _,
        } = last;
        let is_node_unchanged = last_applied == applied
            && (me, incarnation) == (view.me, view.incarnation)
            && (session_since, lease_valid) == (view.session_since, view.lease_valid)
            && prepared == view.prepared
            && quiet_lost == view.quiet_lost
            && overdue == view.overdue
            && cut_off == view.cut_off;
        if !is_node_unchanged {
            return None;
        }
        let mut before = BTreeMap::from_iter(monitors.iter().map(|it| ((it.vm, it.nonce), it)));
        for monitor in &view.monitors {
            if before.remove(&(monitor.vm, monitor.nonce)) != Some(monitor) {
                changed.insert(monitor.vm);
            }
        }
        changed.extend(before.into_keys().map(|(vm, _)| vm));
        Some(changed)
    }
}
