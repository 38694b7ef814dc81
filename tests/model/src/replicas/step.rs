//! The steps of a site, and their descriptions.

use std::fmt;

use super::state::SiteId;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Step {
    pub(super) site: SiteId,
    pub(super) action: Action,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Start,
    Stop,
    FailOver,
    Switch,
    Consent,
    Record,
    Hear,
    HearForgery,
    GiveUp,
    LosePower,
    BackUp,
    Restore,
    RestoreEarlier,
    Scan,
    ReadDefinition,
    Accept,
    Write(usize),
    Capture,
    Release,
    Begin,
    Send,
    Receive(usize),
    Acknowledge,
    Damage,
    Sample,
    Compare,
    Revert,
}

impl Action {
    pub(super) const ALL: [Action; 29] = [
        Action::Start,
        Action::Stop,
        Action::FailOver,
        Action::Switch,
        Action::Consent,
        Action::Record,
        Action::Hear,
        Action::HearForgery,
        Action::GiveUp,
        Action::LosePower,
        Action::BackUp,
        Action::Restore,
        Action::RestoreEarlier,
        Action::Scan,
        Action::ReadDefinition,
        Action::Accept,
        Action::Write(0),
        Action::Write(1),
        Action::Capture,
        Action::Release,
        Action::Begin,
        Action::Send,
        Action::Receive(0),
        Action::Receive(1),
        Action::Acknowledge,
        Action::Damage,
        Action::Sample,
        Action::Compare,
        Action::Revert,
    ];

    /// Whether a site whose log lacks the replica can take this step.
    pub(super) fn needs_no_record(self) -> bool {
        matches!(
            self,
            Action::Start
                | Action::Stop
                | Action::Hear
                | Action::GiveUp
                | Action::ReadDefinition
                | Action::Accept
                | Action::Write(_)
                | Action::Revert
        )
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "site {} ", self.site)?;
        f.write_str(match self.action {
            Action::Start => "starts its guest",
            Action::Stop => "stops its guest",
            Action::FailOver => "commits a failover",
            Action::Switch => "commits a switch",
            Action::Consent => "allows its peer to stop the VM",
            Action::Record => "records its role on the volume",
            Action::Hear => "hears its peer's term",
            Action::HearForgery => "hears a forged term",
            Action::GiveUp => "stops waiting for its peer",
            Action::LosePower => "loses and regains power",
            Action::BackUp => "backs up its log",
            Action::Restore => "restores its log",
            Action::RestoreEarlier => "restores a log from before the replica",
            Action::Scan => "loses its log, and scans its volume",
            Action::ReadDefinition => "reads the VM's definition",
            Action::Accept => "releases the held VM",
            Action::Write(block) => return write!(f, "writes block {block}"),
            Action::Capture => "starts a tracker and takes a snapshot",
            Action::Release => "deletes that snapshot",
            Action::Begin => "announces its pass",
            Action::Send => "sends the next block",
            Action::Receive(0) => "writes the latest block",
            Action::Receive(_) => "writes the previous block",
            Action::Acknowledge => "learns that its pass is complete",
            Action::Damage => "has a block damaged by its storage",
            Action::Sample => "reads a block to verify it",
            Action::Compare => "compares that block with the replica's",
            Action::Revert => "reverts to its newest point",
        })
    }
}
