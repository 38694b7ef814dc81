//! Combines the statuses of a disk and its snapshot files.

use crate::disk::{DiskState, DiskStatus};

/// Returns the worst state and the oldest token. The first state wins a tie.
pub(crate) fn combine(all: Vec<DiskStatus>) -> Option<DiskStatus> {
    let token = all.iter().map(|status| status.token).min()?;
    let states = all.into_iter().rev().map(|status| status.state);
    let state = states.max_by_key(severity)?;
    Some(DiskStatus { state, token })
}

fn severity(state: &DiskState) -> u8 {
    match state {
        DiskState::Ready => 0,
        DiskState::Reconnecting { .. } => 1,
        DiskState::Stalled {
            unpromised: true, ..
        } => 2,
        DiskState::Stalled { .. } => 3,
        DiskState::NeedsRekey { .. } => 4,
        DiskState::Failed { .. } => 5,
    }
}
