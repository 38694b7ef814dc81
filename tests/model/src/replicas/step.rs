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
    Write(usize),
    Capture,
    Receive(usize),
    Apply,
    Keep,
    Revert,
    BeginComparison,
    Compare,
}

impl Action {
    pub(super) const ALL: [Action; 22] = [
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
        Action::Write(0),
        Action::Write(1),
        Action::Capture,
        Action::Receive(0),
        Action::Receive(1),
        Action::Apply,
        Action::Keep,
        Action::Revert,
        Action::BeginComparison,
        Action::Compare,
    ];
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
            Action::Write(block) => return write!(f, "writes block {block}"),
            Action::Capture => "captures a delta",
            Action::Receive(0) => "stores the latest delta",
            Action::Receive(_) => "stores the previous delta",
            Action::Apply => "applies the next block, or finishes the delta",
            Action::Keep => "keeps its disk as a point",
            Action::Revert => "reverts to the kept point",
            Action::BeginComparison => "begins a comparison",
            Action::Compare => "compares and sends the next block",
        })
    }
}
