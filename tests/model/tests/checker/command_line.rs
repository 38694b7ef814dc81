//! Tests the output of `protocol-model`.

use std::process::{Command, Output};

use protocol_model::Mutant;

fn protocol_model(args: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_protocol-model"))
        .args(args)
        .output()
        .expect("protocol-model starts")
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

#[test]
fn unknown_mutant_lists_the_valid_ones() {
    let output = protocol_model(&["--mutants", "NoSuch"]);
    assert_eq!(output.status.code(), Some(2));
    let said = text(&output.stderr);
    assert!(
        said.contains("NoSuch") && said.contains("NoSettle"),
        "{said}"
    );
}

#[test]
fn counterexample_names_its_property() {
    let output = protocol_model(&["--mutants", "nosettle"]);
    assert!(output.status.success());
    let said = text(&output.stdout);
    let last: Vec<&str> = said.lines().rev().take(2).collect();
    assert_eq!(last[0], "NoSettle is caught in 12 steps");
    assert!(last[1].contains("broken: no write lands after"), "{said}");
}

/// A target checks the path's registration and not the key under which a write was queued.
#[test]
fn new_registration_admits_a_queued_write() {
    let output = protocol_model(&["--reservations", "DrainBeforeRegister"]);
    assert!(output.status.success());
    let said = text(&output.stdout);
    let mut lines = said.lines();
    for step in [
        "vm0 on h0 queues a write",
        "h0 sends REGISTER",
        "accepts the write of vm0 on h0",
        "broken: no write lands after",
    ] {
        assert!(lines.any(|line| line.contains(step)), "{step}: {said}");
    }
}

#[test]
fn late_flush_reply_cuts_a_replay_short() {
    let output = protocol_model(&["--sessions", "RepeatFlushAfterRekey"]);
    assert!(output.status.success());
    let said = text(&output.stdout);
    assert!(said.contains("h0 replays write 1"), "{said}");
    assert!(said.contains("broken: a guest reads its"), "{said}");
}

#[test]
fn probe_in_flight_resumes_a_quiet_source() {
    let output = protocol_model(&["--storage-leases", "QuietVoidsPermit"]);
    assert!(output.status.success());
    let said = text(&output.stdout);
    let mut lines = said.lines();
    for step in [
        "h0: sends probes",
        "h0: reports quiet",
        "h0: receives the replies",
        "broken: two copies never execute",
    ] {
        assert!(lines.any(|line| line.contains(step)), "{step}: {said}");
    }
}

#[test]
fn restored_log_forgets_a_change_of_roles() {
    let output = protocol_model(&["--replicas", "RestoreReadsRecord"]);
    assert!(output.status.success());
    let said = text(&output.stdout);
    assert!(said.contains("restores its log"), "{said}");
    assert!(said.contains("broken: a restore undoes no role"), "{said}");
}

#[test]
fn recovered_log_runs_a_second_or_half_written_copy() {
    for (rule, harm) in [
        ("RecoveryFindsReplica", "only a disk of one instant"),
        ("PeerNamesPrimary", "two copies run only"),
    ] {
        let output = protocol_model(&["--replicas", rule]);
        assert!(output.status.success());
        let said = text(&output.stdout);
        assert!(said.contains(&format!("broken: {harm}")), "{said}");
    }
}

#[test]
fn verification_raises_a_false_alarm_or_repairs_nothing() {
    for (rule, harm) in [
        ("SkipWrittenBlocks", "only damage causes a mismatch"),
        ("MismatchDropsBase", "a point equals the sender's disk"),
    ] {
        let output = protocol_model(&["--replicas", rule]);
        assert!(output.status.success());
        let said = text(&output.stdout);
        assert!(said.contains(&format!("broken: {harm}")), "{said}");
    }
}

/// The longest expected counterexample.
const STEPS_MAX: u64 = 30;

/// Checks the mutants and the output together, because the search is slow.
#[test]
fn all_mutants_are_caught_and_reported() {
    let output = protocol_model(&["--mutants", "--json"]);
    assert!(output.status.success());
    let table = text(&output.stderr);
    assert_eq!(table.lines().last(), Some("28 of 28 mutants caught"));
    let said: serde_json::Value = serde_json::from_slice(&output.stdout).expect("one object");
    let figures = said["figures"].as_array().expect("figures");
    let caught = figures
        .iter()
        .find(|figure| figure["name"] == "mutants_caught");
    assert_eq!(caught.map(|figure| &figure["value"]), Some(&28.into()));
    let mutants = said["mutants"].as_array().expect("mutants");
    assert_eq!(mutants.len(), Mutant::ALL.len());
    for (rule, said) in Mutant::ALL.into_iter().zip(mutants) {
        assert_eq!(said["mutant"], format!("{rule:?}"));
        let found = &said["counterexample"];
        assert_eq!(found["property"], rule.harm(), "{rule:?}");
        let length = found["length"].as_u64().expect("a length");
        assert!((1..=STEPS_MAX).contains(&length), "{rule:?}: {length}");
    }
}

#[test]
fn deep_bounds_are_not_for_mutants() {
    let output = protocol_model(&["--deep", "--mutants"]);
    assert_eq!(output.status.code(), Some(2));
    assert!(text(&output.stderr).contains("cannot be used with"));
}
