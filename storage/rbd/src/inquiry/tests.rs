//! Replays trimmed answers of Ceph 16.2 and 18.2.
//!
//! The hosts n1 to n3 each have a monitor and an OSD. n3 is down, and has `noout`. OSD 3 has never started, and OSD 4 is destroyed.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use cluster_model::ceph::{
    CephAnswer, CephDaemon, CephPool, CephRecovery, CephReport, CephRequest, CephTopic,
};
use serde_json::{Value, json};

use super::monitors::{CommandError, Monitors, Result};
use super::observer::Observer;
use crate::ffi::{Errno, Explained};

struct Replay {
    outputs: Value,
    errors: BTreeMap<&'static str, i32>,
    patience: Duration,
    /// The commands of the last request.
    sent: Vec<Value>,
    observer: Observer,
}

fn releases() -> [Replay; 2] {
    [
        include_str!("tests/ceph-16.json"),
        include_str!("tests/ceph-18.json"),
    ]
    .map(|text| Replay {
        outputs: serde_json::from_str(text).unwrap(),
        errors: BTreeMap::new(),
        patience: Duration::from_secs(3600),
        sent: Vec::new(),
        observer: Observer::new("vms"),
    })
}

impl Replay {
    fn ask(&mut self, request: CephRequest) -> Result<CephAnswer> {
        let (sent, outputs, errors) = (RefCell::new(Vec::new()), &self.outputs, &self.errors);
        let send = |command: &Value| -> Explained<Vec<u8>> {
            sent.borrow_mut().push(command.clone());
            let name = command["prefix"].as_str().unwrap();
            match errors.get(name) {
                Some(code) => Err((Errno(*code), "reason".into())),
                None => Ok(outputs[name]
                    .to_string()
                    .replace("\"inf\"", "inf")
                    .into_bytes()),
            }
        };
        let monitors = Monitors {
            send: &send,
            deadline: Instant::now() + self.patience,
        };
        let answer = self.observer.answer(&monitors, &request);
        self.sent = sent.take();
        answer
    }

    fn report(&mut self) -> CephReport {
        match self.ask(CephRequest::Report) {
            Ok(CephAnswer::Report(report)) => *report,
            other => panic!("{other:?}"),
        }
    }

    fn may_stop(&mut self, monitors: &[&str], osds: &[u32]) -> Result<CephAnswer> {
        self.ask(CephRequest::MayStop {
            monitors: monitors.iter().copied().map(String::from).collect(),
            osds: osds.iter().copied().collect(),
        })
    }

    fn noout(&mut self, host: &str, set: bool) -> Result<CephAnswer> {
        self.ask(CephRequest::Noout {
            crush_host: host.into(),
            set,
        })
    }

    /// Lists one argument of each such command of the last request.
    fn arguments(&self, command: &str, name: &str) -> Vec<Value> {
        let matching = self.sent.iter().filter(|it| it["prefix"] == command);
        matching.map(|it| it[name].clone()).collect()
    }
}

fn daemon(host: &str, addresses: &[&str], is_up: bool) -> CephDaemon {
    CephDaemon {
        host: Some(host.into()),
        addresses: addresses.iter().map(|it| it.parse().unwrap()).collect(),
        is_up,
    }
}

fn pool(failure_domain: &str, osds: &[u32]) -> CephPool {
    CephPool {
        size: 3,
        min_size: 2,
        failure_domain: Some(failure_domain.into()),
        osds: Some(osds.iter().copied().collect()),
    }
}

#[test]
fn a_report_includes_the_host_that_is_down() {
    for mut ceph in releases() {
        let report = ceph.report();
        assert_eq!(report.fsid, "6261746f-6e00-4000-8000-000000000009");
        let (monitors, osds) = (report.monitors.unwrap(), report.osds.unwrap());
        assert_eq!(monitors["a"], daemon("n1", &["10.9.0.11"], true));
        assert_eq!(monitors["c"], daemon("n3", &["10.9.0.13"], false));
        let managers = report.managers.unwrap();
        assert_eq!(managers["b"].addresses.len(), 1);
        assert_eq!(osds.len(), 4);
        assert_eq!(osds[&0].memory_target_mib, Some(1024));
        assert_eq!(
            osds[&2].daemon,
            daemon("n3", &["10.8.0.13", "10.9.0.13"], false)
        );
        assert_eq!(osds[&2].crush_host.as_deref(), Some("n3"));
        assert_eq!(osds[&3].daemon, CephDaemon::default());
        assert!(osds[&2].is_in && report.denied.is_empty());
        assert_eq!(Vec::from_iter(report.noout_hosts), ["n3"]);
        assert_eq!(report.pool, Some(pool("host", &[0, 1, 2])));
        let health = report.health.unwrap();
        assert_eq!(health.status, "HEALTH_WARN");
        assert_eq!(health.checks["OSD_DOWN"], "1 osds down");
        assert!(!health.checks.contains_key("MGR_MODULE_ERROR"));
        let recovery = CephRecovery {
            groups: 8,
            degraded_groups: 8,
            degraded_objects: 16,
            ..CephRecovery::default()
        };
        assert_eq!(report.recovery, Some(recovery));
    }
}

#[test]
fn unusual_values_are_understood() {
    for mut ceph in releases() {
        let map = &mut ceph.outputs["osd dump"];
        map["pools"][0]["read_balance"] = json!({"score_acting": "inf"});
        map["osds"][0]["public_addr"] = json!("[fd00::1]:6800/7");
        map["osds"][0]["cluster_addr"] = json!("0.0.0.0:0/0");
        ceph.outputs["osd crush rule dump"][0]["steps"][2] =
            json!({"op": "choose_firstn", "num": 1, "type": "osd"});
        let states = ["active+clean+scrubbing", "stale+active+clean", "unknown"];
        let states = states.map(|it| json!({"state_name": it, "count": 1}));
        ceph.outputs["status"]["pgmap"]["pgs_by_state"] = json!(states);
        let report = ceph.report();
        assert_eq!(
            report.osds.unwrap()[&0].daemon,
            daemon("n1", &["fd00::1"], true)
        );
        assert_eq!(report.pool, Some(pool("host", &[0, 1, 2])));
        let recovery = report.recovery.unwrap();
        assert_eq!((recovery.clean_groups, recovery.inactive_groups), (1, 2));
    }
}

#[test]
fn maps_are_read_again_only_after_a_change() {
    for mut ceph in releases() {
        let first = ceph.report();
        assert_eq!(ceph.report(), first);
        assert_eq!(ceph.sent.len(), 1);
        ceph.outputs["osd dump"]["pools"][0]["crush_rule"] = json!(1);
        ceph.outputs["status"]["osdmap"]["epoch"] = json!(100);
        assert_eq!(ceph.report().pool, Some(pool("osd", &[1])));
    }
}

#[test]
fn a_stop_counts_down_osds_and_omits_unknown_monitors() {
    for mut ceph in releases() {
        assert_eq!(ceph.may_stop(&["b", "gone"], &[1]), Ok(CephAnswer::Yes));
        assert_eq!(ceph.arguments("mon ok-to-stop", "ids"), [json!(["b"])]);
        assert_eq!(
            ceph.arguments("osd ok-to-stop", "ids"),
            [json!(["1", "2", "3"])]
        );
        for command in ["mon ok-to-stop", "osd ok-to-stop"] {
            ceph.errors = BTreeMap::from([(command, libc::EBUSY)]);
            assert_eq!(
                ceph.may_stop(&["b"], &[1]),
                Ok(CephAnswer::No("reason".into()))
            );
            ceph.errors = BTreeMap::from([(command, libc::EAGAIN)]);
            assert!(ceph.may_stop(&["b"], &[1]).is_err());
        }
        assert_eq!(ceph.may_stop(&["c"], &[2]), Ok(CephAnswer::Yes));
    }
}

#[test]
fn silence_is_never_a_yes() {
    for mut ceph in releases() {
        ceph.outputs["status"]["mgrmap"]["available"] = json!(false);
        assert_eq!(ceph.report().recovery, None);
        assert_eq!(ceph.may_stop(&[], &[1]), Err(CommandError::NoManager));

        ceph.outputs["status"]["mgrmap"]["available"] = json!(true);
        ceph.errors =
            BTreeMap::from(["config show", "osd ok-to-stop"].map(|it| (it, libc::ETIMEDOUT)));
        assert_eq!(ceph.report().osds.unwrap()[&0].memory_target_mib, None);
        assert_eq!(ceph.may_stop(&[], &[1]), Err(CommandError::NoManager));

        ceph.outputs["status"]["quorum_names"] = json!([]);
        assert_eq!(ceph.ask(CephRequest::Report), Err(CommandError::NoQuorum));
    }
}

#[test]
fn a_key_that_cannot_clear_noout_does_not_set_it() {
    for mut ceph in releases() {
        ceph.errors.insert("osd unset-group", libc::EACCES);
        assert_eq!(ceph.noout("n1", true), Ok(CephAnswer::NotPermitted));
        assert_eq!(ceph.arguments("osd set-group", "who"), [json!([])]);
        assert_eq!(ceph.report().denied, BTreeSet::from([CephTopic::Noout]));
    }
}

#[test]
fn noout_is_sent_only_for_a_host_and_in_time() {
    for mut ceph in releases() {
        ceph.report();
        assert!(matches!(ceph.noout("default", true), Ok(CephAnswer::No(_))));
        assert_eq!(ceph.noout("gone", false), Ok(CephAnswer::Yes));
        assert_eq!(ceph.sent.len(), 1);
        ceph.patience = Duration::ZERO;
        assert_eq!(ceph.noout("n1", true), Err(CommandError::Timeout));
        assert_eq!(ceph.sent.len(), 1);
    }
}
