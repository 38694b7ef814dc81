use std::collections::BTreeSet;
use std::path::Path;

use cluster_model::Settings;
use cluster_model::replicated::settings::Allowed;
use serde_json::json;

use super::*;

/// The codes that start a string literal, alone or after `error `, outside comments and inline test modules.
fn codes_in(source: &str) -> Vec<String> {
    let production = source.split("#[cfg(test)]\nmod tests {").next().unwrap();
    let lines = production
        .lines()
        .filter(|line| !line.trim_start().starts_with("//"));
    let after_quotes = lines.flat_map(|line| line.split('"').skip(1));
    let code = |text: &str| {
        let rest = text.trim_start_matches("error ").strip_prefix("E-")?;
        let name = rest.split(|c: char| !c.is_ascii_uppercase()).next()?;
        (!name.is_empty()).then(|| format!("E-{name}"))
    };
    after_quotes.filter_map(code).collect()
}

fn collect_codes(directory: &Path, codes: &mut BTreeSet<String>) {
    for entry in directory.read_dir().unwrap() {
        let entry = entry.unwrap();
        let (path, name) = (entry.path(), entry.file_name());
        let name = name.to_string_lossy();
        let is_skipped = name.starts_with('.')
            || ["target", "tests", "tests.rs"].contains(&&*name)
            || path.ends_with("commands/explain");
        if is_skipped {
            continue;
        }
        if entry.file_type().unwrap().is_dir() {
            collect_codes(&path, codes);
        } else if name.ends_with(".rs") {
            codes.extend(codes_in(&std::fs::read_to_string(path).unwrap()));
        }
    }
}

#[test]
fn explained_codes_match_the_sources() {
    let mut raised = BTreeSet::new();
    collect_codes(
        &Path::new(env!("CARGO_MANIFEST_DIR")).join(".."),
        &mut raised,
    );
    let explained: BTreeSet<String> = ERROR_CODES.iter().map(|it| it.name.to_owned()).collect();
    let missing: Vec<_> = raised.difference(&explained).collect();
    let unused: Vec<_> = explained.difference(&raised).collect();
    assert!(
        missing.is_empty() && unused.is_empty(),
        "in cli/src/commands/explain/errors/, add {missing:?} and remove {unused:?}"
    );
    assert!(ERROR_CODES.is_sorted_by(|a, b| a.name < b.name));
}

#[test]
fn the_scan_ignores_comments_and_tests() {
    let source = "f(\"E-ONE\");\n// \"E-NO\"\ng(\"error E-TWO: x\", \"LICENSE-MIT\");\n#[cfg(test)]\nmod tests {\n\"E-NO\"\n}";
    assert_eq!(codes_in(source), ["E-ONE", "E-TWO"]);
}

#[test]
fn exit_codes_are_those_of_the_client_errors() {
    let text = String::new;
    for error in [
        CliError::Address(text()),
        CliError::Broken(text()),
        CliError::NoToken(text()),
        CliError::Local(text()),
        CliError::Trust {
            server: text(),
            why: text(),
        },
    ] {
        let Some(Topic::Error(code)) = find(error.json()["error"]["code"].as_str().unwrap()) else {
            panic!("{error} is not explained");
        };
        assert_eq!(code.exit_code(), error.exit_code(), "{error}");
    }
}

#[test]
fn every_setting_is_explained() {
    // Serialization omits some fields, but the error for an unknown field lists them all.
    let error = serde_json::from_value::<Settings>(json!({ "?": 0 }))
        .unwrap_err()
        .to_string();
    let fields: BTreeSet<&str> = error.split('`').skip(3).step_by(2).collect();
    let retired = cluster_model::replicated::settings::RETIRED_SETTINGS;
    let rows = SETTINGS.iter().chain(retired);
    assert_eq!(fields, rows.map(|it| it.name).collect());
    for it in SETTINGS {
        let allowed = it.allowed.to_string();
        assert!(
            ![it.meaning, it.title, it.hint, &allowed].contains(&""),
            "{it:?}"
        );
    }
}

#[test]
fn allowed_values_match_validation() {
    for setting in SETTINGS {
        // Wide lease timeouts, so that they do not restrict `heartbeat_ms`.
        let accepts = |value: Value| {
            let mut all = json!({ "freeze_ms": 600_000, "lost_ms": 900_000 });
            all[setting.name] = value.clone();
            let settings = serde_json::from_value::<Settings>(all);
            settings.is_ok_and(|it| it.validate().is_ok() && (setting.read)(&it) == value)
        };
        match setting.allowed {
            Allowed::Range(min, max) => {
                assert!(accepts(min.into()) && accepts(max.into()), "{setting:?}");
                let mut outside = min.checked_sub(1).into_iter().chain(max.checked_add(1));
                assert!(!outside.any(|it| accepts(it.into())), "{setting:?}");
            }
            Allowed::OneOf(words) => {
                assert!(words.iter().all(|it| accepts(json!(it))), "{setting:?}");
            }
            Allowed::Boolean => assert!(accepts(true.into()) && accepts(false.into())),
            _ => {}
        }
    }
}

#[test]
fn a_topic_is_found_in_any_spelling() {
    for typed in ["E-ROOM", "e-room", "room", "[E-ROOM]", "E-ROOM:", "E_ROOM"] {
        assert_eq!(find(typed).map(Topic::name), Some("E-ROOM"), "{typed}");
    }
    for typed in ["downtime_max_ms", "downtime-max-ms", "--downtime-max-ms"] {
        assert_eq!(find(typed).map(Topic::name), Some("downtime_max_ms"));
    }
    assert!(topics().all(|it| find(it.name()).map(Topic::name) == Some(it.name())));
}

#[test]
fn near_matches_are_suggested() {
    assert_eq!(suggestions("E-ROMO"), ["E-ROOM"]);
    assert_eq!(suggestions("downtime"), ["downtime_max_ms"]);
    for typed in ["", "xyzzy", "é"] {
        assert!(find(typed).is_none() && suggestions(typed).is_empty());
    }
    assert_eq!(unknown("xyzzy").exit_code(), crate::client::exit::NOT_FOUND);
}

#[test]
fn json_has_the_kind_and_a_typed_default() {
    let view = |topic| json!(find(topic).unwrap().view());
    let (error, setting) = (view("notfound"), view("hot-guest"));
    assert_eq!(
        (&error["kind"], &error["name"]),
        (&json!("error"), &json!("E-NOTFOUND"))
    );
    assert_eq!(error["exit_code"], 3);
    assert_eq!(setting["kind"], "setting");
    assert_eq!(setting["default"], json!(Settings::default().hot_guest));
    assert!(view("lost_ms")["default"].is_u64());
}

#[test]
fn only_errors_with_an_explained_code_get_a_hint() {
    let refused = |code: &str| CliError::Refused {
        code: code.into(),
        message: "no".into(),
    };
    assert_eq!(
        hint(&refused("E-CPU")).unwrap(),
        "  help: clusterctl explain E-CPU"
    );
    assert_eq!(hint(&refused("E-FUTURE")), None);
    assert_eq!(hint(&CliError::local("no")), None);
}
