//! Checks access to a file by POSIX rules, using the owner, group and mode that the server records.
//!
//! These rules enforce fencing. A disk's group encodes its fencing token and its mode is 0060, so [`Attributes::allows`] permits
//! only the token's holder to read and write, and [`change`] permits only the file's owner (the broker) to change the token.
//! Ownership alone grants no access: an owner without the `w` bit cannot write.

use nfs3_types::nfs3::nfsstat3;

/// The anonymous ID to which root_squash maps root, as on Linux.
pub(super) const NOBODY: u32 = 65534;

/// The limit on supplementary groups in AUTH_SYS (RFC 5531, appendix A).
pub(super) const SUPPLEMENTARY_GROUPS_MAX: usize = 16;

/// Permission bits of one class: read.
pub(super) const READ: u32 = 4;
/// Permission bits of one class: write.
pub(super) const WRITE: u32 = 2;
/// Permission bits of one class: execute, or search a directory.
pub(super) const SEARCH: u32 = 1;

/// In a directory with this bit only the owner of an entry, or of the directory, removes the entry.
pub(super) const STICKY: u32 = 0o1000;

/// The identity of a call, after squashing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Caller {
    pub(super) uid: u32,
    pub(super) gid: u32,
    pub(super) supplementary_groups: Vec<u32>,
}

impl Caller {
    /// Returns the anonymous caller.
    pub(super) fn nobody() -> Caller {
        Caller {
            uid: NOBODY,
            gid: NOBODY,
            supplementary_groups: Vec::new(),
        }
    }

    /// Applies Linux's `root_squash`: user 0 becomes the anonymous caller, and group 0 the anonymous group.
    pub(super) fn squash_root(self) -> Caller {
        if self.uid == 0 {
            return Caller::nobody();
        }
        let squash = |gid| if gid == 0 { NOBODY } else { gid };
        Caller {
            uid: self.uid,
            gid: squash(self.gid),
            supplementary_groups: self.supplementary_groups.into_iter().map(squash).collect(),
        }
    }

    /// Whether the caller bypasses all checks, which is possible only without root_squash.
    fn is_root(&self) -> bool {
        self.uid == 0
    }

    fn is_in(&self, gid: u32) -> bool {
        self.gid == gid || self.supplementary_groups.contains(&gid)
    }
}

/// The attributes that the server stores itself, instead of in the underlying file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Attributes {
    pub(super) uid: u32,
    pub(super) gid: u32,
    /// Permission bits, with setuid, setgid and sticky.
    pub(super) mode: u32,
    /// The time of the last change, in nanoseconds since 1970.
    pub(super) changed_ns: u64,
}

impl Attributes {
    /// Returns the permission bits for the caller. The first matching class applies, even if a later one grants more.
    fn granted(&self, caller: &Caller) -> u32 {
        if caller.is_root() {
            READ | WRITE | SEARCH
        } else if caller.uid == self.uid {
            self.mode >> 6 & 7
        } else if caller.is_in(self.gid) {
            self.mode >> 3 & 7
        } else {
            self.mode & 7
        }
    }

    /// Whether the caller's class grants all that is `wanted`.
    pub(super) fn allows(&self, caller: &Caller, wanted: u32) -> bool {
        self.granted(caller) & wanted == wanted
    }

    /// Like [`Self::allows`], but returns an NFS status.
    pub(super) fn require(&self, caller: &Caller, wanted: u32) -> Result<(), nfsstat3> {
        if self.allows(caller, wanted) {
            Ok(())
        } else {
            Err(nfsstat3::NFS3ERR_ACCES)
        }
    }

    /// Checks that the caller is the file's owner or root.
    pub(super) fn require_owner(&self, caller: &Caller) -> Result<(), nfsstat3> {
        if caller.uid == self.uid || caller.is_root() {
            Ok(())
        } else {
            Err(nfsstat3::NFS3ERR_PERM)
        }
    }

    /// Checks that the caller may remove an entry owned by `entry_uid` from this directory.
    pub(super) fn require_removal(&self, caller: &Caller, entry_uid: u32) -> Result<(), nfsstat3> {
        self.require(caller, WRITE | SEARCH)?;
        let owner = caller.uid == entry_uid || caller.uid == self.uid || caller.is_root();
        if self.mode & STICKY != 0 && !owner {
            Err(nfsstat3::NFS3ERR_PERM)
        } else {
            Ok(())
        }
    }
}

/// A requested change to a timestamp.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum TimeChange {
    #[default]
    Keep,
    /// Sets the server's time. Needs ownership or write permission.
    Now,
    /// Sets a time in nanoseconds since 1970. Needs ownership.
    To(u64),
}

/// The requested changes of a SETATTR or CREATE (RFC 1813, `sattr3`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Change {
    pub(super) mode: Option<u32>,
    pub(super) uid: Option<u32>,
    pub(super) gid: Option<u32>,
    pub(super) size: Option<u64>,
    pub(super) accessed: TimeChange,
    pub(super) modified: TimeChange,
}

impl Change {
    /// Whether the owner, group or mode is set.
    pub(super) fn is_of_attributes(&self) -> bool {
        self.mode.is_some() || self.uid.is_some() || self.gid.is_some()
    }
}

/// Returns the attributes after a change. If any part is forbidden, the whole change fails.
pub(super) fn change(
    before: &Attributes,
    caller: &Caller,
    wanted: &Change,
    now_ns: u64,
) -> Result<Attributes, nfsstat3> {
    let owner = before.require_owner(caller).is_ok();
    if wanted.is_of_attributes() {
        before.require_owner(caller)?;
    }
    if wanted.uid.is_some_and(|uid| uid != before.uid) && !caller.is_root() {
        return Err(nfsstat3::NFS3ERR_PERM);
    }
    let may_give = |gid| gid == before.gid || caller.is_in(gid) || caller.is_root();
    if wanted.gid.is_some_and(|gid| !may_give(gid)) {
        return Err(nfsstat3::NFS3ERR_PERM);
    }
    if wanted.size.is_some() {
        before.require(caller, WRITE)?;
    }
    for time in [wanted.accessed, wanted.modified] {
        match time {
            TimeChange::Keep => {}
            TimeChange::Now if owner => {}
            TimeChange::Now => before.require(caller, WRITE)?,
            TimeChange::To(_) if owner => {}
            TimeChange::To(_) => return Err(nfsstat3::NFS3ERR_PERM),
        }
    }
    Ok(Attributes {
        uid: wanted.uid.unwrap_or(before.uid),
        gid: wanted.gid.unwrap_or(before.gid),
        mode: wanted.mode.map_or(before.mode, |mode| mode & 0o7777),
        // Change times strictly increase, so that a guarded SETATTR detects every change.
        changed_ns: now_ns.max(before.changed_ns + 1),
    })
}

/// Returns the attributes of a new file or directory, if the caller may set them.
pub(super) fn initial(
    directory: &Attributes,
    caller: &Caller,
    wanted: &Change,
    default_mode: u32,
    now_ns: u64,
) -> Result<Attributes, nfsstat3> {
    const SETGID: u32 = 0o2000;
    let inherited = directory.mode & SETGID != 0;
    let gid = if inherited { directory.gid } else { caller.gid };
    let bare = Attributes {
        uid: caller.uid,
        gid,
        mode: default_mode,
        changed_ns: now_ns,
    };
    // The creator may set the size regardless of the new file's mode.
    let wanted = Change {
        size: None,
        ..*wanted
    };
    change(&bare, caller, &wanted, now_ns)
}

#[cfg(test)]
mod tests {
    use nfs3_types::nfs3::nfsstat3::{NFS3ERR_ACCES, NFS3ERR_PERM};

    use super::*;

    const BROKER: u32 = 50_000;
    const NODE: u32 = 50_001;
    const OLD: u32 = 0x4000_0001;
    const NEW: u32 = 0x4000_0002;

    fn caller(uid: u32, gid: u32) -> Caller {
        Caller {
            uid,
            gid,
            supplementary_groups: Vec::new(),
        }
    }

    fn disk() -> Attributes {
        Attributes {
            uid: BROKER,
            gid: OLD,
            mode: 0o060,
            changed_ns: 10,
        }
    }

    fn to_group(gid: u32) -> Change {
        Change {
            gid: Some(gid),
            ..Change::default()
        }
    }

    #[test]
    fn only_the_current_token_may_write() {
        assert_eq!(disk().require(&caller(NODE, OLD), READ | WRITE), Ok(()));
        assert_eq!(
            disk().require(&caller(NODE, NEW), WRITE),
            Err(NFS3ERR_ACCES)
        );
        let in_further_groups = Caller {
            supplementary_groups: vec![7, OLD],
            ..caller(NODE, NEW)
        };
        assert_eq!(disk().require(&in_further_groups, WRITE), Ok(()));
    }

    #[test]
    fn owner_has_no_data_access() {
        assert_eq!(
            disk().require(&caller(BROKER, OLD), READ),
            Err(NFS3ERR_ACCES)
        );
        assert_eq!(
            disk().require(&caller(BROKER, OLD), WRITE),
            Err(NFS3ERR_ACCES)
        );
        let size = Change {
            size: Some(0),
            ..Change::default()
        };
        assert_eq!(
            change(&disk(), &caller(BROKER, OLD), &size, 20),
            Err(NFS3ERR_ACCES)
        );
    }

    #[test]
    fn only_the_broker_changes_the_token() {
        let moved = change(&disk(), &caller(BROKER, NEW), &to_group(NEW), 20).unwrap();
        assert_eq!(
            moved,
            Attributes {
                gid: NEW,
                changed_ns: 20,
                ..disk()
            }
        );
        for refused in [caller(BROKER, OLD), caller(NODE, NEW), caller(NODE, OLD)] {
            assert_eq!(
                change(&disk(), &refused, &to_group(NEW), 20),
                Err(NFS3ERR_PERM)
            );
        }
    }

    #[test]
    fn holder_cannot_change_mode_owner_or_times() {
        let holder = caller(NODE, OLD);
        for wanted in [
            Change {
                mode: Some(0o666),
                ..Change::default()
            },
            Change {
                uid: Some(NODE),
                ..Change::default()
            },
            Change {
                modified: TimeChange::To(0),
                ..Change::default()
            },
        ] {
            assert_eq!(
                change(&disk(), &holder, &wanted, 20),
                Err(NFS3ERR_PERM),
                "{wanted:?}"
            );
        }
        let now = Change {
            modified: TimeChange::Now,
            ..Change::default()
        };
        assert!(change(&disk(), &holder, &now, 20).is_ok());
    }

    #[test]
    fn only_root_changes_the_owner() {
        let given = Change {
            uid: Some(NODE),
            ..Change::default()
        };
        assert_eq!(
            change(&disk(), &caller(BROKER, OLD), &given, 20),
            Err(NFS3ERR_PERM)
        );
        assert_eq!(
            change(&disk(), &caller(0, 0), &given, 20).unwrap().uid,
            NODE
        );
    }

    #[test]
    fn squashed_root_is_anonymous() {
        let squashed = caller(0, OLD).squash_root();
        assert_eq!(squashed, Caller::nobody());
        assert_eq!(disk().require(&squashed, WRITE), Err(NFS3ERR_ACCES));
        let group = Caller {
            supplementary_groups: vec![0, 5],
            ..caller(NODE, 0)
        }
        .squash_root();
        assert_eq!(
            group,
            Caller {
                supplementary_groups: vec![NOBODY, 5],
                ..caller(NODE, NOBODY)
            }
        );
    }

    #[test]
    fn change_is_all_or_nothing() {
        let both = Change {
            mode: Some(0),
            gid: Some(NEW),
            ..Change::default()
        };
        assert_eq!(
            change(&disk(), &caller(BROKER, OLD), &both, 20),
            Err(NFS3ERR_PERM)
        );
    }

    #[test]
    fn change_time_strictly_increases() {
        let first = change(&disk(), &caller(BROKER, NEW), &to_group(NEW), 10).unwrap();
        assert!(first.changed_ns > disk().changed_ns);
    }

    #[test]
    fn new_file_gets_its_creators_ids() {
        let directory = Attributes {
            uid: 1,
            gid: 1,
            mode: 0o1777,
            changed_ns: 0,
        };
        let wanted = Change {
            mode: Some(0o060),
            size: Some(9),
            ..Change::default()
        };
        let made = initial(&directory, &caller(BROKER, OLD), &wanted, 0o600, 5).unwrap();
        assert_eq!((made.uid, made.gid, made.mode), (BROKER, OLD, 0o060));
        let foreign = initial(&directory, &caller(BROKER, OLD), &to_group(NEW), 0o600, 5);
        assert_eq!(foreign, Err(NFS3ERR_PERM));
    }

    #[test]
    fn sticky_directory_protects_entries() {
        let directory = Attributes {
            uid: 1,
            gid: 1,
            mode: 0o1777,
            changed_ns: 0,
        };
        assert_eq!(
            directory.require_removal(&caller(BROKER, 5), BROKER),
            Ok(())
        );
        assert_eq!(
            directory.require_removal(&caller(NODE, 5), BROKER),
            Err(NFS3ERR_PERM)
        );
    }
}
