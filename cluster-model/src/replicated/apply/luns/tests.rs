use super::*;
use crate::ids::Token;
use crate::replicated::command::Command;
use crate::replicated::event::Why;
use crate::replicated::state::LunFileId;
use crate::storage::lun::LunDifference;
use crate::testing::{World, name};
use crate::worded;

/// A scanned LUN of 100 segments. Node N has the key N.
struct San {
    world: World,
    volume: VolumeId,
}

impl San {
    fn new(fence: FenceClass) -> San {
        let mut world = World::new(3, 1_024);
        let added = world.done(Command::AddVolume {
            name: name("san"),
            url: "lun:/dev/sdb".into(),
            uuid: "san".into(),
            fence,
            settle_ms: 1_000,
            size_bytes: 1 << 32,
            nodes: BTreeSet::new(),
            tls_ca: None,
        });
        let Outcome::Volume(volume) = added else {
            panic!("{added:?}");
        };
        let mut san = San { world, volume };
        for host in 1..=3 {
            san.step(host, san.record().join_step(NodeId(host)));
        }
        let (files, free) = (Vec::new(), (0..100).into());
        san.step(1, LunStep::Keep);
        san.step(1, LunStep::Found { files, free });
        let (segments, damaged) = (100, 0);
        san.step(1, LunStep::Scanned { segments, damaged });
        san
    }

    fn record(&self) -> Arc<LunRecord> {
        self.world.state.luns[&self.volume].clone()
    }

    fn step(&mut self, host: u64, step: LunStep) {
        self.world.done(Command::Lun {
            volume: self.volume,
            node: NodeId(host),
            key: HostKey(host),
            step,
        });
    }

    fn create(&mut self, host: u64, name: &str) -> LunFileId {
        let (nonce, token) = (self.world.state.applied.0, Token(5));
        self.step(host, LunStep::Create { nonce, token });
        let record = self.record();
        let mut ids = record.files.values().map(|file| file.id);
        let file = ids.find(|id| id.nonce == nonce).unwrap();
        let (name, replace) = (name.into(), false);
        self.step(
            host,
            LunStep::Publish {
                file,
                name,
                replace,
            },
        );
        file
    }

    fn lose(&mut self, host: u64) {
        let node = NodeId(host);
        self.world.done(Command::NodeLost {
            node,
            incarnation: self.world.state.nodes[&node].incarnation,
            why: Why::rule("test"),
        });
    }

    fn holder(&self, file: LunFileId) -> Option<u64> {
        self.record().file(file)?.holder.map(|key| key.0)
    }
}

#[test]
fn a_new_file_is_newer_than_those_of_an_earlier_cluster() {
    for (level, is_newer) in [(LUN_TRIMS, true), (LUN_TRIMS - 1, false)] {
        let mut san = San::new(FenceClass::Reservation);
        san.world.state.level = level;
        let old = san.create(1, "old.raw");
        let record = Arc::make_mut(san.world.state.luns.get_mut(&san.volume).unwrap());
        record.files.get_mut(&old.head).unwrap().id.serial = 1_000_000;
        assert_eq!(san.create(1, "new.raw").serial > 1_000_000, is_newer);
    }
}

#[test]
fn a_file_passes_on_only_when_its_holder_unlocks_it() {
    let mut san = San::new(FenceClass::Reservation);
    let file = san.create(1, "a.raw");
    let since = san.record().file(file).unwrap().held_since;
    san.step(
        3,
        LunStep::Lock {
            file,
            token: Token(4),
        },
    );
    san.step(
        2,
        LunStep::Lock {
            file,
            token: Token(6),
        },
    );
    san.step(2, LunStep::Evicted { host: HostKey(1) });
    assert_eq!(san.holder(file), Some(1));
    san.step(1, LunStep::Unlock { file, since });
    assert_eq!(san.holder(file), Some(2));

    let held = san.record().file(file).unwrap().held_since;
    san.step(
        1,
        LunStep::Lock {
            file,
            token: Token(7),
        },
    );
    san.step(2, LunStep::Unlock { file, since: held });
    // A repeated report of the first turn does not end the second.
    san.step(1, LunStep::Unlock { file, since });
    assert_eq!(san.holder(file), Some(1));
}

#[test]
fn without_a_fence_a_lost_host_keeps_its_files_until_it_is_off() {
    for (fence, holder) in [(FenceClass::Reservation, 1), (FenceClass::None, 2)] {
        let mut san = San::new(fence);
        let file = san.create(2, "a.raw");
        san.lose(2);
        san.step(
            1,
            LunStep::Lock {
                file,
                token: Token(6),
            },
        );
        san.step(1, LunStep::Evicted { host: HostKey(2) });
        assert_eq!(san.holder(file), Some(holder));
        san.world.done(Command::HostOff {
            node: NodeId(2),
            incarnation: san.world.state.nodes[&NodeId(2)].incarnation,
            says: String::new(),
        });
        san.step(1, LunStep::Evicted { host: HostKey(2) });
        assert_eq!(san.holder(file), Some(1));
    }
}

#[test]
fn a_segment_of_a_deleted_file_becomes_free_once() {
    let mut san = San::new(FenceClass::Reservation);
    let file = san.create(2, "a.raw");
    let used = SegmentSet::default();
    san.step(2, LunStep::Refill { grants: 0, used });
    let pool = san.record().hosts[&HostKey(2)].pool.clone();
    san.lose(2);
    san.step(
        1,
        LunStep::Remove {
            file,
            token: Token(5),
        },
    );
    san.step(1, LunStep::Evicted { host: HostKey(2) });
    // The file's deletion on the LUN makes the whole pool look unused.
    let reclaimed = LunStep::Reclaimed {
        host: HostKey(2),
        unused: pool.clone(),
    };
    san.step(3, reclaimed.clone());
    assert_eq!(san.record().free.len(), 99 - pool.len());
    let segments = pool.iter().take(1).chain([file.head]).collect();
    san.step(
        1,
        LunStep::Deleted {
            file,
            segments,
            is_last: true,
        },
    );
    let used = SegmentSet::default();
    san.step(1, LunStep::Refill { grants: 0, used });
    san.step(3, reclaimed);
    let record = san.record();
    assert_eq!(
        record.free.len() + record.hosts[&HostKey(1)].pool.len(),
        100
    );
}

/// Has host 2 announce segment 1, which is still in the pool of host 1. Returns that step.
fn announce_trim(san: &mut San) -> LunStep {
    let (file, used) = (san.create(2, "a.raw"), SegmentSet::default());
    san.step(1, LunStep::Refill { grants: 0, used });
    let trim = LunStep::Trim {
        trims: 0,
        file,
        since: san.record().file(file).unwrap().held_since,
        segments: (1..2).into(),
    };
    san.step(2, trim.clone());
    trim
}

#[test]
fn a_trimmed_segment_becomes_free_once() {
    let mut san = San::new(FenceClass::Reservation);
    let trim = announce_trim(&mut san);
    assert_eq!(san.record().hosts[&HostKey(1)].pool.iter().next(), Some(2));
    let (trims, segments) = (1, (1..3).into());
    let trimmed = LunStep::Trimmed { trims, segments };
    san.step(2, trimmed.clone());
    assert_eq!(san.create(3, "b.raw").head, 1);
    // Late copies change nothing, and neither does a host that does not hold the file.
    for (host, step) in [(2, trim.clone()), (2, trimmed), (3, trim)] {
        san.step(host, step);
        assert!(!san.record().may_be_unmapping(HostKey(host)));
        assert_eq!(san.record().free.iter().next(), Some(7));
    }
}

#[test]
fn an_interrupted_trim_is_reclaimed_with_the_pool() {
    let mut san = San::new(FenceClass::Reservation);
    announce_trim(&mut san);
    san.lose(2);
    let (host, unused) = (HostKey(2), (1..2).into());
    assert!(san.record().may_be_unmapping(host));
    san.step(1, LunStep::Evicted { host });
    san.step(1, LunStep::Reclaimed { host, unused });
    assert_eq!(san.record().free.iter().next(), Some(1));
}

#[test]
fn trims_wait_for_their_level() {
    let mut san = San::new(FenceClass::None);
    san.world.state.level = LUN_TRIMS - 1;
    san.create(1, "a.raw");
    let old = san.record();
    assert!(!serde_json::to_string(&*old).unwrap().contains("trim"));
    san.world.done(Command::RaiseLevel { to: LUN_TRIMS });
    assert!(san.record().may_trim && san.record().changed > old.changed);
}

#[test]
fn the_first_file_of_a_name_wins() {
    let mut san = San::new(FenceClass::None);
    let (first, second) = (san.create(1, "a.raw"), san.create(2, "a.raw"));
    assert_eq!(san.record().file_named("a.raw").unwrap().id, first);
    assert_eq!(san.record().file(second).unwrap().stage, FileStage::Draft);
}

#[test]
fn a_recovery_retires_every_key_and_requires_a_scan() {
    let mut san = San::new(FenceClass::Reservation);
    san.create(1, "a.raw");
    san.world.done(Command::Recover {
        gone: [NodeId(3)].into(),
        heir: None,
        leaves_out: 0,
        says: String::new(),
    });
    let record = san.record();
    assert!(!record.is_scanned && record.files.is_empty() && record.free.is_empty());
    assert!((1..=3).all(|key| !record.is_member(HostKey(key))));
}

#[test]
fn a_late_abandonment_leaves_a_published_file() {
    let mut san = San::new(FenceClass::Reservation);
    let file = san.create(1, "a.raw");
    san.step(1, LunStep::Abandon { file });
    assert_eq!(san.record().file(file).unwrap().name(), Some("a.raw"));
}

#[test]
fn a_holder_is_expelled_only_during_the_turn_that_was_awaited() {
    let mut san = San::new(FenceClass::Reservation);
    let (file, token) = (san.create(1, "a.raw"), Token(6));
    let turn = |san: &San| san.record().file(file).unwrap().held_since;
    let since = turn(&san);
    san.step(2, LunStep::Lock { file, token });
    san.step(3, LunStep::Expel { file, since });
    san.step(1, LunStep::Unlock { file, since });
    san.step(2, LunStep::Expel { file, since });
    assert!((1..=3).all(|key| san.record().is_member(HostKey(key))));

    san.step(3, LunStep::Lock { file, token });
    let since = turn(&san);
    san.step(3, LunStep::Expel { file, since });
    assert!(!san.record().is_member(HostKey(2)));
}

#[test]
fn a_lost_node_can_give_up_its_keys_but_gets_no_new_one() {
    let mut san = San::new(FenceClass::None);
    san.lose(1);
    san.world.done(Command::Lun {
        volume: san.volume,
        node: NodeId(1),
        key: HostKey(11),
        step: san.record().join_step(NodeId(1)),
    });
    let record = san.record();
    assert!(!record.hosts.contains_key(&HostKey(11)));
    assert!(record.hosts[&HostKey(1)].standing.can_be_evicted(false));
}

#[test]
fn a_lost_node_stays_while_it_may_write_an_unfenced_lun() {
    for (fence, may_go) in [(FenceClass::None, false), (FenceClass::Reservation, true)] {
        let mut san = San::new(fence);
        san.lose(3);
        let remove = Command::RemoveNode { node: NodeId(3) };
        if may_go {
            san.world.done(remove);
        } else {
            assert!(
                san.world
                    .refused(remove)
                    .to_string()
                    .contains("confirm-off")
            )
        }
    }
}

#[test]
fn a_monitor_learns_only_of_its_own_luns() {
    let mut san = San::new(FenceClass::None);
    let (vm, own) = (san.world.create("db", 64), san.world.volume());
    let state = &mut san.world.state;
    assert!(state.may_know_route(vm, own) && !state.may_know_route(vm, san.volume));
    state.luns.insert(own, Arc::default());
    assert!(state.may_know_route(vm, own));
}

#[test]
fn a_held_vm_is_not_advised_to_start_while_its_lun_is_locked() {
    let mut san = San::new(FenceClass::None);
    let vm = san.world.create("db", 64);
    san.world.state.vms.get_mut(&vm).unwrap().disks[0].volume = san.volume;
    san.world.start(vm, NodeId(1));
    san.create(1, "db.raw");
    san.lose(1);
    let advice = worded(&san.world.state.hold_reason(san.world.vm(vm)).unwrap());
    assert!(advice.ends_with("confirm-off n1"), "{advice}");
}

#[test]
fn a_difference_has_only_the_changed_files_and_fits_one_version() {
    let mut san = San::new(FenceClass::Reservation);
    let [_, locked, file] = ["untouched", "locked", "deleted"].map(|it| san.create(1, it));
    let (old, token) = (san.record(), Token(5));
    san.create(2, "new");
    san.step(
        2,
        LunStep::Lock {
            file: locked,
            token,
        },
    );
    san.step(1, LunStep::Remove { file, token });
    san.step(
        1,
        LunStep::Deleted {
            file,
            segments: SegmentSet::default(),
            is_last: true,
        },
    );
    let new = san.record();
    let json = serde_json::to_string(&LunDifference::between(&old, &new)).unwrap();
    assert!(!json.contains("untouched"), "{json}");
    let received = || serde_json::from_str::<LunDifference>(&json).unwrap();
    assert_eq!(received().apply_to(&old).as_ref(), Some(&*new));
    assert_eq!(received().apply_to(&new), None);
    // A broker that expects a whole record must not conclude that the other files are gone.
    assert!(serde_json::from_str::<LunRecord>(&json).is_err());
}

#[test]
fn a_full_lun_wants_only_the_pools_of_idle_hosts() {
    let mut san = San::new(FenceClass::Reservation);
    let (file, token) = (san.create(1, "a.raw"), Token(6));
    san.step(2, LunStep::Lock { file, token });
    let mut record = LunRecord::clone(&san.record());
    assert!(!record.wants_pool_of(HostKey(3)));
    record.free = SegmentSet::default();
    let wanted = [1, 2, 3].map(|it| record.wants_pool_of(HostKey(it)));
    assert_eq!(wanted, [false, false, true]);
}
