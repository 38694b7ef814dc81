//! Creates, names, locks, trims and deletes the files of a LUN. The caller has checked that `key` is a member.

use crate::ids::{LogIndex, Token};
use crate::replicated::command::FoundFile;
use crate::replicated::state::{FileStage, HostKey, LunFile, LunFileId, LunRecord, SegmentSet};

impl LunRecord {
    /// The limit on files, including definitions and backups. Every node keeps their records in memory.
    pub const FILES_MAX: usize = 50_000;
    /// The longest name that the layout stores.
    pub const NAME_BYTES_MAX: usize = 255;

    fn file_mut(&mut self, id: LunFileId) -> Option<&mut LunFile> {
        self.files.get_mut(&id.head).filter(|file| file.id == id)
    }

    fn insert(
        &mut self,
        index: LogIndex,
        key: HostKey,
        id: LunFileId,
        stage: FileStage,
        token: Token,
    ) {
        let file = LunFile {
            id,
            holder: (!matches!(stage, FileStage::Named(_))).then_some(key),
            stage,
            token,
            held_since: index,
            successor: None,
        };
        self.files.insert(id.head, file);
    }

    pub(super) fn add_found(&mut self, index: LogIndex, key: HostKey, found: &FoundFile) {
        let stage = match &found.name {
            Some(name) => FileStage::Named(name.clone()),
            None => FileStage::Deleted(SegmentSet::default()),
        };
        if self.files.len() < LunRecord::FILES_MAX {
            self.insert(index, key, found.id, stage, found.token);
        }
    }

    pub(super) fn create(&mut self, index: LogIndex, key: HostKey, nonce: u64, token: Token) {
        if self.files.len() < LunRecord::FILES_MAX
            && let Some(head) = self.free.take(1).iter().next()
        {
            // A cluster that was created again has a shorter log than the one that created the existing files.
            // `may_trim` stands for feature level 5: older entries must replay to the same IDs.
            let existing = self.files.values().filter(|_| self.may_trim);
            let serial = existing
                .map(|file| file.id.serial.saturating_add(1))
                .fold(index.0, u64::max);
            let id = LunFileId {
                head,
                serial,
                nonce,
            };
            self.insert(index, key, id, FileStage::Draft, token);
        }
    }

    pub(super) fn publish(
        &mut self,
        index: LogIndex,
        key: HostKey,
        id: LunFileId,
        name: &str,
        replace: bool,
    ) {
        let is_held = |file: &LunFile| file.holder == Some(key) && !file.is_deleted();
        if !self.file(id).is_some_and(is_held) || name.len() > LunRecord::NAME_BYTES_MAX {
            return;
        }
        match self.file_named(name).filter(|other| other.id != id) {
            Some(_) if !replace => return,
            Some(other) => self.remove(index, key, other.id, other.token),
            None => {}
        }
        if let Some(file) = self.file_mut(id) {
            file.stage = FileStage::Named(name.to_owned());
        }
    }

    pub(super) fn lock(&mut self, index: LogIndex, key: HostKey, id: LunFileId, token: Token) {
        let may_lock = |file: &&mut LunFile| file.name().is_some() && file.token <= token;
        let Some(file) = self.file_mut(id).filter(may_lock) else {
            return;
        };
        if file.token < token {
            // It asked under a token that is now refused.
            file.successor = None;
        }
        file.token = token;
        match file.holder {
            None => (file.holder, file.held_since) = (Some(key), index),
            Some(holder) if holder == key => {}
            Some(_) => file.successor = Some(key),
        }
    }

    pub(super) fn unlock(&mut self, index: LogIndex, key: HostKey, id: LunFileId, since: LogIndex) {
        if let Some(file) = self.file_mut(id)
            && (file.holder, file.held_since) == (Some(key), since)
            && file.name().is_some()
        {
            (file.holder, file.held_since) = (file.successor.take(), index);
        }
    }

    pub(super) fn remove(&mut self, index: LogIndex, key: HostKey, id: LunFileId, token: Token) {
        if let Some(file) = self.file_mut(id)
            && file.token == token
            && !file.is_deleted()
        {
            (file.stage, file.successor) = (FileStage::Deleted(SegmentSet::default()), None);
            if file.holder.is_none() {
                (file.holder, file.held_since) = (Some(key), index);
            }
        }
    }

    pub(super) fn deleted(
        &mut self,
        key: HostKey,
        id: LunFileId,
        part: &SegmentSet,
        is_last: bool,
    ) {
        let file = self.file_mut(id).filter(|file| file.holder == Some(key));
        let Some(FileStage::Deleted(segments)) = file.map(|file| &mut file.stage) else {
            return;
        };
        segments.add(part);
        if is_last {
            let segments = std::mem::take(segments);
            self.files.remove(&id.head);
            self.withdraw(&segments);
            self.free.add(&segments);
        }
    }

    pub(super) fn trim(
        &mut self,
        key: HostKey,
        trims: u64,
        (id, since): (LunFileId, LogIndex),
        segments: &SegmentSet,
    ) {
        let Some(host) = self.hosts.get_mut(&key).filter(|it| it.trims == trims) else {
            return;
        };
        host.trims += 1;
        let named = self.file(id).filter(|it| it.name().is_some());
        if named.is_some_and(|it| (it.holder, it.held_since) == (Some(key), since)) {
            self.withdraw(segments);
            self.hosts
                .entry(key)
                .and_modify(|host| host.trimming.add(segments));
        }
    }

    pub(super) fn trimmed(&mut self, key: HostKey, trims: u64, segments: &SegmentSet) {
        if let Some(host) = self.hosts.get_mut(&key).filter(|it| it.trims == trims) {
            host.trims += 1;
            self.free.add(&host.trimming.intersection(segments));
            host.trimming = host.trimming.difference(segments);
        }
    }

    /// Takes a file's segments from the hosts that still list them, whose eviction would free them a second time.
    fn withdraw(&mut self, segments: &SegmentSet) {
        for host in self.hosts.values_mut() {
            host.pool = host.pool.difference(segments);
            host.trimming = host.trimming.difference(segments);
        }
    }
}
