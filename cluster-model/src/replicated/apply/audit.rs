//! Writes one audit record for each change that a client requested, whether it was applied or rejected.

use std::sync::Arc;

use super::{REASON_BYTES_MAX, clip};
use crate::ids::LogIndex;
use crate::replicated::command::Envelope;
use crate::replicated::reply::Reply;
use crate::replicated::state::ClusterState;
use crate::replicated::trust::{AUDIT_MAX, AuditContext, AuditRecord};

/// The longest address, actor, call or request id kept in a record, bytes.
const SHORT_BYTES_MAX: usize = 256;

impl ClusterState {
    /// Records a client's request. `object` was resolved before the command changed the state.
    pub(super) fn record_asked(
        &mut self,
        index: LogIndex,
        envelope: &Envelope,
        object: String,
        reply: &Reply,
    ) {
        let Some(asked) = &envelope.asked else { return };
        let refused = match reply {
            Reply::Done { .. } => String::new(),
            Reply::Rejected(rejection) => rejection.in_words(self),
        };
        let short = |text: &str| clip(text.to_owned(), SHORT_BYTES_MAX);
        self.trust.audit.push_back(Arc::new(AuditRecord {
            index,
            at_ms: envelope.at_ms,
            actor: short(&envelope.actor),
            asked: AuditContext {
                from: short(&asked.from),
                reason: clip(asked.reason.clone(), REASON_BYTES_MAX),
                method: short(&asked.method),
                content: asked.content,
            },
            request: short(&envelope.request.0),
            object: clip(object, SHORT_BYTES_MAX),
            refused: clip(refused, REASON_BYTES_MAX),
        }));
        while self.trust.audit.len() > AUDIT_MAX {
            self.trust.audit.pop_front();
        }
    }
}
