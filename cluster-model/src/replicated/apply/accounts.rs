//! Applies the commands about the accounts of SMB shares and RBD pools.

use std::sync::Arc;

use super::specs::bad;
use super::{Applied, Entry};
use crate::ids::{NodeId, VolumeId};
use crate::replicated::event::{Object, Severity};
use crate::replicated::rejection::Rejection;
use crate::replicated::reply::Outcome;
use crate::replicated::state::{Account, AccountRecord, ClusterState};
use crate::text::text;

/// Enough for a keytab of 16 KiB in Base64, and within the size of a learner's entries.
const ACCOUNT_BYTES_MAX: usize = 24 << 10;
/// Longer reasons are cut.
const REASON_CHARS_MAX: usize = 400;

impl ClusterState {
    pub(super) fn set_account(
        &mut self,
        entry: &mut Entry<'_>,
        id: VolumeId,
        account: &Account,
    ) -> Applied {
        let volume = self.volumes.get(&id).ok_or_else(|| Rejection::Unknown {
            kind: "volume".into(),
            what: id.to_string(),
        })?;
        if !volume.capabilities().has_account {
            return bad(
                text!(FieldVolume),
                text!(VolumeHasNoAccount, name = volume.name),
            );
        }
        if account.user.len() + account.key.len() + account.sealed.len() > ACCOUNT_BYTES_MAX {
            return Err(Rejection::TooLarge {
                what: text!(LimitAccount).into(),
                max: ACCOUNT_BYTES_MAX as u64,
            });
        }
        let detail = text!(AccountSet, volume = volume.name);
        let (account, refusal) = (account.clone(), None);
        self.accounts
            .insert(id, Arc::new(AccountRecord { account, refusal }));
        let objects = vec![Object::Volume(id)];
        self.note(
            entry,
            Severity::Info,
            objects,
            "volume.credentials",
            detail,
            None,
        );
        Ok(Outcome::Volume(id))
    }

    /// A report about replaced credentials changes nothing.
    pub(super) fn record_sign_in(
        &mut self,
        entry: &mut Entry<'_>,
        (id, node): (VolumeId, NodeId),
        key: &str,
        refusal: Option<&str>,
    ) -> Applied {
        let is_news = |known: &&mut Arc<AccountRecord>| {
            known.account.key == key && known.refusal.is_some() != refusal.is_some()
        };
        let Some(record) = self.accounts.get_mut(&id).filter(is_news) else {
            return Ok(Outcome::Nothing);
        };
        let reason = |text: &str| text.chars().take(REASON_CHARS_MAX).collect();
        Arc::make_mut(record).refusal = refusal.map(|text| (node, reason(text)));
        let (severity, kind, detail) = match self.account_refusal(id) {
            Some(detail) => (Severity::Error, "volume.sign-in-refused", detail),
            None => {
                let detail = text!(AccountAccepted, volume = self.volume_label(id));
                (Severity::Info, "volume.signed-in", detail)
            }
        };
        self.note(
            entry,
            severity,
            vec![Object::Volume(id)],
            kind,
            detail,
            None,
        );
        Ok(Outcome::Nothing)
    }

    /// Describes the server's refusal of a volume's account, if there is one.
    pub(crate) fn account_refusal(&self, id: VolumeId) -> Option<String> {
        let (node, reason) = self.accounts.get(&id)?.refusal.as_ref()?;
        let (volume, node) = (self.volume_label(id), self.node_label(*node));
        Some(text!(AccountRefused, volume, node, reason))
    }
}

#[cfg(test)]
mod tests {
    use crate::ids::NodeId;
    use crate::replicated::command::Command;
    use crate::replicated::reply::Outcome;
    use crate::replicated::state::FenceClass;
    use crate::testing::{World, account, name};

    #[test]
    fn a_refusal_suspends_the_other_nodes_until_the_credentials_change() {
        let mut world = World::new(2, 1_024);
        let Outcome::Volume(volume) = world.done(Command::AddVolume {
            name: name("share"),
            url: "smb://nas/vms".into(),
            uuid: "share".into(),
            fence: FenceClass::SmbSession,
            settle_ms: 100,
            size_bytes: 1 << 30,
            nodes: Default::default(),
            tls_ca: None,
        }) else {
            panic!("not added");
        };
        let set = |volume, key| Command::SetAccount {
            volume,
            account: account(key),
        };
        let refused = |node, key: &str| Command::SignedIn {
            volume,
            node: NodeId(node),
            key: key.into(),
            refusal: Some("wrong password".into()),
        };
        let suspended = |world: &World| {
            [1, 2].map(|node| {
                world
                    .state
                    .sign_in_suspension(volume, NodeId(node))
                    .is_some()
            })
        };
        world.done(set(volume, "old"));
        world.done(refused(1, "old"));
        world.done(refused(2, "old"));
        assert_eq!(suspended(&world), [false, true]);
        let mut without_it = world.state.clone();
        without_it.nodes.remove(&NodeId(1));
        assert_eq!(without_it.sign_in_suspension(volume, NodeId(2)), None);
        world.done(set(volume, "new"));
        world.done(refused(2, "old"));
        assert_eq!(suspended(&world), [false, false]);

        let on_nfs = world.refused(set(world.volume(), "new")).to_string();
        assert!(on_nfs.contains("takes no credentials"), "{on_nfs}");
        world.done(Command::RemoveVolume { volume });
        assert!(world.state.accounts.is_empty());
    }
}
