//! Applies the settings for alerts by mail.

use std::sync::Arc;

use super::{Applied, Entry};
use crate::replicated::reply::Outcome;
use crate::replicated::state::{ClusterState, Mail};
use crate::text::text;

impl ClusterState {
    pub(super) fn set_mail(&mut self, entry: &mut Entry<'_>, mail: Option<&Mail>) -> Applied {
        self.mail = mail.cloned().map(Arc::new);
        let detail = match mail {
            Some(mail) => text!(AlertMailSet, host = mail.host),
            None => text!(AlertMailRemoved).to_owned(),
        };
        self.note_trust(entry, "mail.changed", detail);
        Ok(Outcome::Nothing)
    }
}
