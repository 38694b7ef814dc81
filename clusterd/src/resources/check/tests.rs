//! Tests of the rules that evaluate a host.

use super::*;

fn intel(model: &str) -> Cpu {
    Cpu {
        vendor: "GenuineIntel".into(),
        model: model.into(),
    }
}

fn check(what: &str, finding: &Finding, state: State, word: &str) {
    assert_eq!(finding.state, state, "{what}: {finding:?}");
    assert!(finding.detail.contains(word), "{what}: {finding:?}");
    let helps = state == State::Ok || !finding.advice.is_empty();
    assert!(
        helps || finding.detail.contains("only votes"),
        "{what}: {finding:?}"
    );
}

#[test]
fn missing_huge_pages_warn() {
    for (enabled, state, word) in [
        ("always [madvise] never\n", State::Ok, "enabled"),
        ("always madvise [never]\n", State::Warning, "disabled"),
        ("", State::Warning, "not supported"),
    ] {
        check(enabled, &huge_pages(enabled), state, word);
    }
}

#[test]
fn kvm_is_required_to_run_vms() {
    let none = Err("/dev/kvm: no such file".to_owned());
    check("there", &kvm(&Ok(12), true, false), State::Ok, "12");
    check("old", &kvm(&Ok(10), true, false), State::Failed, "10");
    check(
        "none",
        &kvm(&none, true, false),
        State::Failed,
        "no such file",
    );
    check(
        "a witness",
        &kvm(&none, false, false),
        State::Warning,
        "only votes",
    );
    check(
        "a trial",
        &kvm(&none, true, true),
        State::Warning,
        "user mode",
    );
}

#[test]
fn cpu_vendor_fails_and_model_warns() {
    let own = intel("Xeon 1");
    let amd = Cpu {
        vendor: "AuthenticAMD".into(),
        model: "EPYC".into(),
    };
    let other = |name: &str, cpu: &Cpu| (name.to_owned(), cpu.clone());
    check("alone", &cpu(&own, &[]), State::Ok, "no other node");
    check(
        "same",
        &cpu(&own, &[other("n1", &own)]),
        State::Ok,
        "1 other",
    );
    let models = [other("n1", &own), other("n2", &intel("Xeon 2"))];
    check("model", &cpu(&own, &models), State::Warning, "n2 (Xeon 2)");
    let vendors = [other("n1", &intel("Xeon 2")), other("n3", &amd)];
    check("vendor", &cpu(&own, &vendors), State::Failed, "n3 (EPYC)");
}

#[test]
fn the_host_keeps_some_memory_for_itself() {
    for (offered, committed, state) in [
        (30_000, None, State::Ok),
        (30_000, Some(29_000), State::Ok),
        (30_000, Some(31_000), State::Warning),
        (32_000, None, State::Warning),
        (40_000, None, State::Failed),
    ] {
        let found = memory(Some(32_768), offered, committed);
        check(&offered.to_string(), &found, state, "32768");
    }
    assert_eq!(memory(None, 1, None).state, State::Warning);
}

#[test]
fn log_needs_a_disk_with_free_space() {
    let room = |in_memory, remote, free_bytes| {
        Ok(DiskSpace {
            file_system: "some fs".into(),
            in_memory,
            remote,
            free_bytes,
        })
    };
    let found = |room| data_dir(Path::new("/d"), &room);
    check(
        "disk",
        &found(room(false, false, 1 << 40)),
        State::Ok,
        "some fs",
    );
    check(
        "tmpfs",
        &found(room(true, false, 1 << 40)),
        State::Failed,
        "restart",
    );
    check(
        "nfs",
        &found(room(false, true, 1 << 40)),
        State::Warning,
        "server",
    );
    check(
        "little",
        &found(room(false, false, 1 << 29)),
        State::Warning,
        "512",
    );
    check(
        "none",
        &found(room(false, false, 1 << 20)),
        State::Failed,
        "1 MiB",
    );
    check("no", &found(Err("denied".into())), State::Failed, "denied");
}

#[test]
fn mtus_must_match() {
    let link = |mtu| {
        Ok(Link {
            name: "eth0".into(),
            mtu,
        })
    };
    let others = [
        ("n1".to_owned(), 1_500),
        ("n2".to_owned(), 9_000),
        ("n3".to_owned(), 0),
    ];
    check("same", &mtu(&link(1_500), &others[..1]), State::Ok, "eth0");
    check(
        "unknown",
        &mtu(&link(1_500), &others[2..]),
        State::Ok,
        "1500",
    );
    check(
        "other",
        &mtu(&link(1_500), &others),
        State::Warning,
        "n2 has 9000",
    );
    check("tunnel", &mtu(&link(1_420), &[]), State::Warning, "1420");
    check("tiny", &mtu(&link(576), &[]), State::Failed, "576");
    check(
        "none",
        &mtu(&Err("no interface".into()), &[]),
        State::Warning,
        "no interface",
    );
}

#[test]
fn a_clock_may_differ_by_a_tenth_of_a_second() {
    for (ahead, state, word) in [
        (0, State::Ok, "the same"),
        (90, State::Ok, "90 ms behind n1"),
        (-90, State::Ok, "90 ms ahead of n1"),
        (101, State::Warning, "behind"),
        (-3_600_001, State::Failed, "certificates"),
    ] {
        check(&ahead.to_string(), &clock(Some(ahead), "n1"), state, word);
    }
    check(
        "alone",
        &clock(None, "no other node"),
        State::Ok,
        "no other node",
    );
}

#[test]
fn volume_must_be_ours_and_writable() {
    let probe = |change: fn(&mut VolumeProbe)| {
        let mut probe = VolumeProbe {
            reachable: true,
            owner_cluster_id: "c1".into(),
            writable: true,
            ..VolumeProbe::default()
        };
        change(&mut probe);
        volume("vol-a", "nfs://s/e", "c1", &Ok(probe))
    };
    check("good", &probe(|_| {}), State::Ok, "nfs://s/e");
    check(
        "away",
        &probe(|p| p.reachable = false),
        State::Failed,
        "unreachable",
    );
    check(
        "other",
        &probe(|p| p.owner_cluster_id = "c2".into()),
        State::Failed,
        "c2",
    );
    check(
        "empty",
        &probe(|p| p.owner_cluster_id.clear()),
        State::Failed,
        "no cluster",
    );
    check(
        "ro",
        &probe(|p| p.writable = false),
        State::Failed,
        "written",
    );
    let outdated = probe(|p| (p.reachable, p.error) = (false, "upgrade librbd1".into()));
    check("library", &outdated, State::Failed, "upgrade librbd1");
    assert!(outdated.advice.contains("librados2"));
    let silent = volume("vol-a", "nfs://s/e", "c1", &Err("no broker".into()));
    check("silent", &silent, State::Failed, "no broker");
}

#[test]
fn table_shows_advice_below_problems() {
    let findings = [
        Finding::ok("kvm", "opens"),
        Finding::failed("clock", "wrong", "set it"),
    ];
    assert_eq!(
        table(&findings),
        "ok       kvm    opens\nfailed   clock  wrong\n                try: set it"
    );
    assert!(any_failed(&findings) && !any_failed(&findings[..1]));
}
