use super::*;
use crate::replicated::command::Command;
use crate::replicated::rejection::Rejection;
use crate::testing::{World, name};

#[test]
fn longest_settle_time_applies() {
    let mut world = World::new(1, 1024);
    let vm = world.create("a", 64);
    let settle = |world: &World, us| world.state.settle(world.vm(vm), us);
    assert_eq!(settle(&world, 0).ms, 1_000);

    world.settings(|settings| settings.settle_ms_min = 300_000);
    assert_eq!(
        settle(&world, 0).ms,
        300_000,
        "an operator's word is waited in full"
    );
    assert_eq!(settle(&world, 90_000_000).ms, 300_000);

    world.settings(|settings| settings.settle_ms_min = 1_000);
    for volume in world.state.volumes.values_mut() {
        volume.settle_ms = 450_000;
    }
    assert_eq!(
        settle(&world, 0).ms,
        450_000,
        "a certificate is waited in full"
    );

    for volume in world.state.volumes.values_mut() {
        volume.settle_ms = 0;
    }
    assert_eq!(settle(&world, 250_001).ms, 2_501, "ten times the p99.9");
}

#[test]
fn measured_time_is_capped_at_two_minutes() {
    let mut world = World::new(1, 1024);
    let vm = world.create("a", 64);
    let settle = world.state.settle(world.vm(vm), 12_000_000);
    assert_eq!((settle.ms, settle.is_bounded()), (120_000, false));
    for us in [12_000_001, 600_000_000, u64::MAX] {
        let settle = world.state.settle(world.vm(vm), us);
        assert_eq!((settle.ms, settle.is_bounded()), (120_000, true), "{us}");
    }
    world.settings(|settings| settings.settle_ms_min = 300_000);
    let settle = world.state.settle(world.vm(vm), 20_000_000);
    assert_eq!((settle.ms, settle.is_bounded()), (300_000, false));
}

#[test]
fn excessive_settle_time_is_not_certified() {
    assert_eq!(certified_ms(0), Ok(1_000));
    assert_eq!(certified_ms(108_000), Ok(1_080));
    assert_eq!(certified_ms(60_000_000), Ok(600_000));
    assert_eq!(certified_ms(60_000_001), Err(600_001));
    assert!(certified_ms(u64::MAX).is_err());
}

#[test]
fn setting_and_volume_share_one_maximum() {
    let mut world = World::new(1, 1024);
    let add = |settle_ms| Command::AddVolume {
        name: name("slow"),
        url: "nfs://10.0.0.9/slow".into(),
        uuid: "uuid-slow".into(),
        fence: crate::replicated::state::FenceClass::GidToken,
        settle_ms,
        size_bytes: 1 << 30,
        nodes: std::collections::BTreeSet::new(),
        tls_ca: None,
    };
    let refused = world.refused(add(SETTLE_MS_MAX + 1));
    assert!(matches!(refused, Rejection::TooLarge { .. }), "{refused}");
    world.done(add(SETTLE_MS_MAX));

    let set = |settle_ms_min| Settings {
        settle_ms_min,
        ..Settings::default()
    };
    for ms in [SETTLE_MS_MIN, SETTLE_MS_MAX] {
        assert_eq!(set(ms).validate(), Ok(()));
    }
    for ms in [SETTLE_MS_MIN - 1, SETTLE_MS_MAX + 1] {
        let error = set(ms).validate().unwrap_err();
        assert_eq!(error.setting, "settle_ms_min");
    }
}

#[test]
fn slow_write_counts_only_where_a_claim_does_not_drain() {
    use crate::replicated::state::FenceClass;

    for (url, fence, expected_ms) in [
        ("nfs://server/vms", FenceClass::GidToken, 120_000),
        ("smb://server/vms", FenceClass::None, 120_000),
        ("smb://server/vms", FenceClass::SmbSession, 1_000),
        ("rbd:vms", FenceClass::RbdBlocklist, 1_000),
        ("lun:/dev/sdb", FenceClass::Reservation, 1_000),
    ] {
        let mut world = World::new(1, 1024);
        let vm = world.create("a", 64);
        for volume in world.state.volumes.values_mut() {
            (volume.url, volume.fence) = (url.into(), fence);
        }
        let settle = world.state.settle(world.vm(vm), 12_000_000);
        assert_eq!(settle.ms, expected_ms, "{url}");
        let to_start = world.state.settle_to_start(world.vm(vm), 12_000_000);
        assert!(to_start.ms >= u64::from(storage_lease::WAIT_MS), "{url}");
    }
}
