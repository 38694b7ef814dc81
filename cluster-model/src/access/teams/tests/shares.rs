//! Tests each team's share of the tables, the histories and the start queue.

use std::collections::BTreeSet;

use super::names;
use super::site::{Site, spec_of, start};
use crate::cluster::alert;
use crate::operations::{ENDED_MAX, NewVm, OperationCommand, Task};
use crate::scheduling::failover;
use crate::testing::{name, pc};
use crate::{Command, Desired, DiskSpec, Name, Observed, Outcome, Role, VmId, VmSpec};

/// Opens an operation that waits for its client.
pub(super) fn upload(site: &Site, team: &str) -> Command {
    let target = NewVm {
        name: name(&format!("upload-{}", site.world.state.applied.0)),
        spec: spec_of(team),
        disks: vec![DiskSpec::new(name("shared"), String::new(), 1 << 20)],
        desired: Desired::Stopped,
    };
    start(Task::ImportVm { target })
}

fn fill(site: &mut Site, user: &str) -> usize {
    std::iter::from_fn(|| site.request(user, upload(site, user)).ok()).count()
}

#[test]
fn teams_leave_room_for_each_other_and_for_admins() {
    let mut site = Site::new();
    let has_alert = |site: &Site| {
        alert::tests::of_state(&site.world.state)
            .iter()
            .any(|it| it.kind == "table-full")
    };
    assert!(!has_alert(&site));
    assert_eq!(fill(&mut site, "shop"), 96);
    assert!(has_alert(&site));
    let refusal = site.request("shop", upload(&site, "shop")).unwrap_err();
    assert!(refusal.contains("share of operations"), "{refusal}");
    assert_eq!(fill(&mut site, "hr"), 48);
    assert_eq!(fill(&mut site, "admin"), 112);

    let mut old = Site::new();
    old.world.state.level = 4;
    assert_eq!(fill(&mut old, "shop"), 256);
}

#[test]
fn a_full_share_alerts_no_other_team() {
    struct Member(BTreeSet<Name>);
    impl alert::Reader for Member {
        fn has_role(&self, role: Role) -> bool {
            role == Role::Viewer
        }

        fn tags(&self) -> Option<&BTreeSet<Name>> {
            Some(&self.0)
        }

        fn quote(&self, stored: &str) -> String {
            stored.to_owned()
        }
    }
    let mut site = Site::new();
    fill(&mut site, "shop");
    for (team, expected) in [("shop", true), ("hr", false)] {
        let alerts = alert::for_reader(&site.world.state, &Member(names(team)), 0);
        assert_eq!(alerts.iter().any(|it| it.kind == "table-full"), expected);
    }
}

#[test]
fn a_shutdown_joins_an_identical_one_and_cancels_none() {
    for (level, expected) in [(4, 3), (5, 2)] {
        let mut site = Site::new();
        let vm = site.running(
            "stuck",
            VmSpec {
                tags: names("shop"),
                ..pc(|_| {})
            },
            1,
        );
        site.world.state.level = level;
        let [first, repeated, longer] = [60, 60, 90].map(|timeout_s| {
            let task = Task::Shutdown {
                vm,
                timeout_s,
                force: false,
            };
            site.request("shop", start(task)).unwrap()
        });
        assert_eq!((first == repeated, first == longer), (level == 5, false));
        assert_eq!(site.world.state.open_operations().count(), expected);
    }
}

#[test]
fn a_team_displaces_only_its_own_history() {
    let mut site = Site::new();
    for team in ["hr"].into_iter().chain(["shop"; ENDED_MAX]) {
        let Ok(Outcome::Operation(id)) = site.request(team, upload(&site, team)) else {
            panic!("no operation");
        };
        site.world
            .done(Command::Operation(Box::new(OperationCommand::Cancel {
                id,
            })));
    }
    let records = &site.world.state.operations.records;
    assert_eq!(records.len(), ENDED_MAX);
    assert!(records.values().any(|it| it.actor == "hr"));
}

fn starts(site: &Site, vm: VmId) -> bool {
    let plan = failover::plan(&site.world.state, &Observed::default());
    plan.iter()
        .any(|it| matches!(it, Command::StartVm { vm: id, .. } if *id == vm))
}

#[test]
fn the_start_order_of_a_team_delays_only_that_team() {
    for (first, second, waits) in [
        ("shop", "shop", true),
        ("prod", "hr", true),
        ("shop", "hr", false),
        ("shop", "", false),
        ("shop hr", "hr", false),
    ] {
        let mut site = Site::new();
        let [_, later] = [(first, 1), (second, 2)].map(|(team, order)| {
            let mut spec = spec_of(team);
            spec.scheduling.start_order = order;
            site.world.create_with(&format!("app{order}"), spec)
        });
        assert_eq!(starts(&site, later), !waits, "{first}, {second}");
    }
}

#[test]
fn teams_take_turns_at_starting() {
    let mut site = Site::new();
    site.world.settings(|it| it.starts_max = 2);
    for number in 0..30 {
        site.world
            .create_with(&format!("web{number}"), spec_of("shop"));
    }
    let payroll = site.world.create_with("payroll", spec_of("hr"));
    assert!(starts(&site, payroll));
}
