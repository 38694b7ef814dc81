//! Tests of option parsing, defaults and validation.

use std::path::Path;

use clap::Parser;

use super::options::{DATA_DIR_BYTES_MAX, Options, host_alone};
use super::*;

#[test]
fn stream_versions_match_the_monitors() {
    assert_eq!(STREAM_VERSIONS, migration_core::STREAM_VERSIONS);
}

pub(crate) fn load(folder: &Path, file: &str, flags: &[&str]) -> Result<Config, ConfigError> {
    let path = folder.join("clusterd.toml");
    std::fs::write(&path, file).unwrap();
    let program = folder.join("program");
    std::fs::write(&program, "").unwrap();
    let program = program.to_str().unwrap();
    let mut all = vec!["clusterd", "--config", path.to_str().unwrap()];
    all.extend(["--vmm", program, "--broker", program]);
    all.extend(flags);
    Cli::try_parse_from(all).unwrap().load()
}

#[test]
fn a_generated_file_may_have_floats_quoted_numbers_and_lists() {
    let directory = tempfile::tempdir().unwrap();
    let file = "memory-mib = 512.0\ncpus = '1'\nmigration-listen = ['127.0.0.9']\n";
    let config = load(directory.path(), file, &["--name", "a"]).unwrap();
    assert_eq!((config.memory_mib, config.cpus), (512, 1));
    assert_eq!(config.migration_listen, [IpAddr::from([127, 0, 0, 9])]);
}

#[test]
fn flags_override_file_and_defaults() {
    let folder = tempfile::tempdir().unwrap();
    let file =
        "name = 'n7'\nlisten = '127.0.0.9:7000'\nmemory-mib = 512\nmigration-ports = '1000-1003'\n";
    let config = load(
        folder.path(),
        file,
        &["--memory-mib", "256", "--data-dir", "/tmp/x"],
    )
    .unwrap();
    assert_eq!(config.name.as_str(), "n7");
    assert_eq!(config.advertise, "127.0.0.9:7000");
    assert_eq!(config.memory_mib, 256);
    assert_eq!(config.migration_ports.ports(), 1000..=1003);
    assert_eq!(config.migration_listen, [IpAddr::from([127, 0, 0, 9])]);
    assert!(config.cpus >= 1);
}

#[test]
fn default_file_is_only_a_fallback() {
    let directory = tempfile::tempdir().unwrap();
    let default = directory.path().join("clusterd.toml");
    let file = |line: &str| {
        let cli = Cli::try_parse_from(line.split(' ')).unwrap();
        cli.with_default_file(&default).config
    };
    assert_eq!(file("clusterd join"), None);
    std::fs::write(&default, "").unwrap();
    for line in ["clusterd", "clusterd join", "clusterd check-config"] {
        assert_eq!(file(line).as_ref(), Some(&default), "{line}");
    }
    for line in ["clusterd --config x join", "clusterd join --config x"] {
        assert_eq!(file(line), Some("x".into()), "{line}");
    }
}

#[test]
fn memory_reserve_applies_to_new_nodes() {
    let directory = tempfile::tempdir().unwrap();
    let total = host_memory_mib().unwrap();
    let default = load(directory.path(), "", &["--name", "a"]).unwrap();
    assert!(default.memory_mib < total);
    assert_eq!(default.memory_offer_mib(0), default.memory_mib);
    assert_eq!(default.memory_offer_mib(total), total);
    let configured = load(directory.path(), "memory-mib = 64", &["--name", "a"]).unwrap();
    assert_eq!(configured.memory_offer_mib(total), 64);
}

#[test]
fn errors_name_the_invalid_option() {
    let folder = tempfile::tempdir().unwrap();
    let cases: [(&str, &[&str], &str); 11] = [
        ("migration-listen = '10.0.0.1,n2'", &["--name", "a"], "`n2`"),
        (
            "migration-listen = '10.0.0.1,10.0.1.1'",
            &["--name", "a", "--migration-advertise", "h"],
            "--migration-advertise",
        ),
        (
            "migration-transport = 'pigeon'",
            &["--name", "a"],
            "migration-transport",
        ),
        ("nmae = 'n1'", &[], "nmae"),
        ("memory-mib = 'much'", &[], "memory-mib"),
        ("name = 'N 1'", &[], "--name"),
        ("", &["--name", "a", "--listen", "0.0.0.0:1"], "--advertise"),
        ("", &["--name", "a", "--memory-mib", "0"], "--memory-mib"),
        ("", &["--name", "a", "--vmm", "/nowhere/vmm"], "--vmm"),
        (
            "migration-ports = '9-1'",
            &["--name", "a"],
            "migration-ports",
        ),
        ("monitor-uids = '0-100'", &["--name", "a"], "monitor-uids"),
    ];
    for (file, flags, word) in cases {
        let flags: Vec<&str> = flags.to_vec();
        let error = if flags.contains(&"--vmm") {
            Cli::try_parse_from(["clusterd"].iter().chain(flags.iter()))
                .unwrap()
                .load()
                .unwrap_err()
        } else {
            load(folder.path(), file, &flags).unwrap_err()
        };
        assert!(
            error.to_string().contains(word),
            "{word} is not in: {error}"
        );
    }
}

#[test]
fn migration_host_has_no_port() {
    for (text, host) in [
        ("10.0.0.1", "10.0.0.1"),
        ("::1", "[::1]"),
        ("[::1]", "[::1]"),
        ("n1.example.org", "n1.example.org"),
    ] {
        assert_eq!(host_alone(text).unwrap(), host);
    }
    for bad in ["", "10.0.0.1:7450", "[::1]:7450", "a b"] {
        assert!(host_alone(bad).is_err(), "{bad}");
    }
}

#[test]
fn overlong_data_directory_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    let long = format!("/tmp/{}", "x".repeat(DATA_DIR_BYTES_MAX));
    let error = load(folder.path(), "", &["--name", "a", "--data-dir", &long]).unwrap_err();
    assert!(error.to_string().contains("--data-dir"), "{error}");
}

#[test]
fn sample_file_covers_every_key() {
    let sample = include_str!("../../../../deploy/clusterd.toml");
    let is_example = |line: &&str| {
        let key = line.split_once(" = ").map(|(key, _)| key);
        line.starts_with('[') || key.is_some_and(|key| !key.contains(' '))
    };
    let lines = sample.lines().map(|line| line.trim_start_matches("# "));
    let examples = lines.filter(is_example).collect::<Vec<_>>().join("\n");
    toml::from_str::<Options>(&examples).unwrap();
    let documented: toml::Table = toml::from_str(&examples).unwrap();

    // The error for an unknown key lists the known ones, including those that have no flag.
    let error = toml::from_str::<Options>("unknown = 1").unwrap_err();
    let (_, known) = error.message().split_once("expected one of").unwrap();
    let mut known: Vec<&str> = known.split('`').skip(1).step_by(2).collect();
    let mut documented: Vec<&str> = documented.keys().map(String::as_str).collect();
    known.sort_unstable();
    documented.sort_unstable();
    assert_eq!(documented, known, "update deploy/clusterd.toml");
}

#[test]
fn errors_name_the_line_and_repeat_no_secret() {
    let directory = tempfile::tempdir().unwrap();
    for file in [
        "[alert-webhook]\nurl = https://a/hunter2",
        "[alert-webhook]\nurl = 'https://a/hunter2",
        "[alert-webhook]\nulr = 'https://a/hunter2'",
        "\nalert-webhook = 'https://a/, expected hunter2'",
        "[fence.n2]\noptions = { password = hunter2 }",
        "\nfence.n2 = { agnet = 'a', options = { password = 'hunter2' } }",
    ] {
        let error = load(directory.path(), file, &[]).unwrap_err().to_string();
        assert!(error.contains("line 2: "), "{error}");
        assert!(!error.contains("hunter2"), "{error}");
    }
}

#[test]
fn an_expired_certificate_or_a_missing_agent_fails_only_the_check() {
    let directory = tempfile::tempdir().unwrap();
    let (chain, key) = crate::base::faults::tests::certificate(2020, 2021);
    let pem = directory.path().join("pair");
    std::fs::write(&pem, chain + &key).unwrap();
    let expired = format!("web-certificate = {pem:?}\nweb-key = {pem:?}");
    for (file, cause) in [
        (
            &*expired,
            "--web-certificate: the certificate expired at 2021",
        ),
        ("fence.n2.command = []", "[fence]: the table of n2"),
    ] {
        let config = load(directory.path(), file, &["--name", "a"]).unwrap();
        let error = config.check_optional().unwrap_err().to_string();
        assert!(error.starts_with(cause), "{error}");
    }
}
