//! Tests the networks, VLANs, volumes and options that a team may use.

use super::names;
use super::site::{Site, spec_of, start};
use crate::operations::{NewVm, RestoreOptions, Task};
use crate::replicated::state::{StorageMove, Team, VlanSet};
use crate::testing::{World, disk, name, network, pc};
use crate::{Command, Desired, DiskSpec, DrainStrategy, MigrationCause, NicSpec, NodeId, VmSpec};

fn nic(bridge: &str, vlan: Option<u16>, trunks: &str) -> NicSpec {
    NicSpec {
        bridge: bridge.into(),
        mac: "52:54:00:00:00:01".into(),
        vlan,
        trunks: VlanSet::parse(trunks).unwrap(),
        ..NicSpec::default()
    }
}

fn create(team: &str, nics: Vec<NicSpec>, disks: Vec<DiskSpec>) -> Command {
    Command::CreateVm {
        name: name("new"),
        spec: VmSpec {
            nics,
            ..spec_of(team)
        },
        disks,
        desired: Desired::Stopped,
    }
}

/// Gives lists to `shop`, but not to `hr`.
fn site() -> Site {
    let mut site = Site::new();
    for (label, vlan) in [("front", Some(20)), ("storage", Some(9)), ("trunk", None)] {
        let (name, network) = (name(label), Some(network(vlan)));
        site.world.done(Command::SetNetwork { name, network });
    }
    let team = Some(Team {
        networks: names("front trunk"),
        vlans: VlanSet::parse("30-39").unwrap(),
        volumes: [site.world.volume()].into(),
    });
    let tag = name("shop");
    site.world.done(Command::SetTeam { tag, team });
    site
}

/// Expects a refusal that contains `expected`, or none if that is empty.
#[track_caller]
fn check(site: &mut Site, user: &str, command: Command, expected: &str) {
    match site
        .world
        .state
        .check_team_request(&site.caller(user), &command)
    {
        Ok(()) => assert_eq!(expected, "", "{command:?}"),
        Err(why) => {
            assert!(
                !expected.is_empty() && why.to_string().contains(expected),
                "{why}"
            );
            let denied = site.request(user, command).unwrap_err();
            assert!(denied.contains("may not call"), "{denied}");
        }
    }
}

#[test]
fn a_nic_needs_a_listed_network_and_vlan() {
    let mut site = site();
    for (nic, expected) in [
        (nic("front", None, ""), ""),
        (nic("trunk", Some(30), "31-39"), ""),
        (nic("storage", None, ""), "bridge storage"),
        (nic("br0", Some(30), ""), "bridge br0"),
        (nic("trunk", Some(9), ""), "VLAN 9"),
        (nic("trunk", Some(30), "31-4094"), "VLAN 40"),
        (nic("trunk", None, "31"), "need a VLAN"),
    ] {
        let command = create("shop", vec![nic], Vec::new());
        check(&mut site, "admin", command.clone(), "");
        check(&mut site, "shop", command, expected);
    }
    let front = create("shop", vec![nic("front", None, "")], Vec::new());
    site.world
        .done(create("hr", vec![nic("br0", Some(20), "")], Vec::new()));
    check(&mut site, "shop", front.clone(), "MAC address");
    let (name, network) = (name("front"), None);
    site.world.done(Command::SetNetwork { name, network });
    check(&mut site, "shop", front, "bridge front");
}

#[test]
fn a_team_without_lists_is_denied_only_in_a_new_cluster() {
    let mut site = site();
    let with_nic = create("hr", vec![nic("br0", None, "")], Vec::new());
    let with_disk = create("hr", Vec::new(), vec![disk("new")]);
    check(&mut site, "hr", with_nic.clone(), "");
    check(&mut site, "hr", with_disk.clone(), "");
    site.world.settings(|it| *it = it.clone().for_new_cluster());
    check(&mut site, "hr", with_nic, "bridge br0");
    check(&mut site, "hr", with_disk, "volume shared");
}

#[test]
fn every_write_needs_a_listed_volume() {
    let mut site = site();
    let vm = site.running("web", spec_of("shop"), 1);
    let to = site.world.add_local_volume("other", NodeId(2));
    let disks = vec![DiskSpec::new(name("other"), String::new(), 1 << 20)];
    let target = || NewVm {
        name: name("new"),
        spec: spec_of("shop"),
        disks: disks.clone(),
        desired: Desired::Stopped,
    };
    let restore = |replaces| Task::Restore {
        backup: String::new(),
        from: None,
        target: target(),
        options: RestoreOptions {
            replaces,
            ..Default::default()
        },
    };
    let mut migrate = World::queue_command(vm, NodeId(2), MigrationCause::Asked);
    if let Command::QueueMigration { options, .. } = &mut migrate {
        options.storage = Some(StorageMove {
            volume: Some(to),
            in_place: false,
        });
    }
    let commands = [
        create("shop", Vec::new(), disks.clone()),
        site.change(vm, |_, disk| disk.volume = name("other")),
        migrate,
        start(Task::MoveDisks { vm, to }),
        start(Task::Backup {
            vm,
            to: Some(to),
            full: false,
        }),
        start(Task::Clone {
            source: vm,
            target: target(),
        }),
        start(Task::ImportVm { target: target() }),
        start(Task::Apply {
            existing: None,
            target: target(),
            sizes: Vec::new(),
        }),
        start(restore(None)),
        start(restore(Some(vm))),
    ];
    for command in commands {
        check(&mut site, "shop", command, "volume other");
    }
}

#[test]
fn a_team_keeps_but_cannot_make_the_choices_of_an_admin() {
    let mut site = site();
    let spec = VmSpec {
        tags: names("shop"),
        nics: vec![nic("front", None, "")],
        ..pc(|_| {})
    };
    let vm = site.stopped("web", spec);
    let limit = site.change(vm, |spec, disk| {
        spec.nics[0].rate_bytes_s = Some(1 << 20);
        disk.limits.iops = 100;
    });
    site.request("shop", limit).unwrap();
    let edits: [fn(&mut VmSpec, &mut DiskSpec); 7] = [
        |_, disk| disk.limits.iops = 101,
        |_, disk| disk.limits.iops = 0,
        |spec, _| spec.nics[0].rate_bytes_s = None,
        |spec, _| spec.nics[0].bridge = "storage".into(),
        |spec, _| spec.scheduling.auto_migrate = false,
        |spec, _| spec.scheduling.drain = DrainStrategy::Stay,
        |spec, _| spec.scheduling.drain = DrainStrategy::WithStorage,
    ];
    for (number, edit) in edits.into_iter().enumerate() {
        let results =
            ["shop", "admin", "shop"].map(|user| site.request(user, site.change(vm, edit)));
        assert!(
            matches!(results, [Err(_), Ok(_), Ok(_)]),
            "{number}: {results:?}"
        );
    }
}

#[test]
fn a_team_cannot_hold_up_a_planned_migration() {
    let mut site = site();
    let vm = site.running("web", spec_of("shop"), 1);
    for (cause, expected) in [
        (MigrationCause::Asked, ""),
        (MigrationCause::Repair, "planned"),
    ] {
        let migration = site.world.queue(vm, NodeId(2), cause);
        let limit = Command::LimitMigration {
            migration,
            bandwidth_max_bytes_s: 1,
        };
        check(&mut site, "shop", limit, expected);
        site.world.abort(migration);
    }
}

#[test]
fn an_upgrade_takes_no_option_from_a_team_without_lists() {
    let mut site = site();
    let spec = VmSpec {
        tags: names("hr"),
        ..pc(|_| {})
    };
    let vm = site.stopped("payroll", spec);
    let edits: [fn(&mut VmSpec, &mut DiskSpec); 4] = [
        |_, disk| disk.limits.iops = 100,
        |_, disk| disk.limits.iops = 0,
        |spec, _| spec.scheduling.auto_migrate = false,
        |spec, _| spec.scheduling.drain = DrainStrategy::Stay,
    ];
    for edit in edits {
        site.request("hr", site.change(vm, edit)).unwrap();
    }
    let vm = site.running("ledger", spec_of("hr"), 1);
    let migration = site.world.queue(vm, NodeId(2), MigrationCause::Repair);
    let reason = String::new();
    check(
        &mut site,
        "hr",
        Command::AbortMigration { migration, reason },
        "",
    );
}

#[test]
fn a_vm_can_be_unlinked_on_an_unlisted_volume() {
    let mut site = site();
    site.world.settings(|it| it.restrict_teams = true);
    let (vm, to) = (site.stopped("payroll", spec_of("hr")), site.world.volume());
    check(&mut site, "hr", start(Task::MoveDisks { vm, to }), "");
}

#[test]
fn a_vm_in_the_trash_keeps_its_mac_address_from_other_teams() {
    for (owner, expected) in [("hr", "MAC address"), ("shop", "")] {
        let (mut site, mut spec) = (site(), spec_of(owner));
        site.world.settings(|it| it.trash_retention_s = 1_000);
        spec.nics = vec![nic("front", None, "")];
        let command = create("shop", spec.nics.clone(), Vec::new());
        let (vm, keep_disks) = (site.stopped("old", spec), false);
        site.world.done(Command::DeleteVm { vm, keep_disks });
        check(&mut site, "shop", command, expected);
    }
}
