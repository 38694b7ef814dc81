use serde_json::json;

use super::*;

fn block() -> Block {
    let attributes = vec![
        attribute("size", Kind::Bytes, "")
            .required()
            .at("/size_bytes"),
        attribute("iops", Kind::Number, "").at("/limits/iops"),
        attribute("tags", Kind::Set, "").at("/tags"),
        attribute("on", Kind::Bool, "").default(true).at("/on"),
        attribute("mac", Kind::Mac, "").chosen().at("/mac"),
    ];
    Block::new("", attributes)
}

#[test]
fn every_spelling_survives_a_round_trip() {
    for (kind, written, field) in [
        (Kind::Bytes, json!("1.5 G"), json!(3 << 29)),
        (Kind::Bytes, json!("1GB"), json!(1_000_000_000)),
        (Kind::Mib, json!("2048"), json!(2048)),
        (Kind::Rate, json!("100Mbit/s"), json!(12_500_000)),
        (Kind::Rate, json!("100 Mbps"), json!(12_500_000)),
        (Kind::Rate, json!("100Mb/s"), json!(100_000_000)),
        (Kind::Seconds, json!("1h30m"), json!(5400)),
        (Kind::Seconds, json!("0"), json!(0)),
        (
            Kind::Mac,
            json!("52-54-00-AB-00-01"),
            json!("52:54:00:ab:00:01"),
        ),
        (
            Kind::SshKeys,
            json!(["# ann\r\na 1\r\n\nb 2\n"]),
            json!(["a 1", "b 2"]),
        ),
        (Kind::Vlans, json!([21, 10, 20, 22]), json!("10,20-22")),
    ] {
        assert_eq!(kind.to_api(&written).as_ref(), Ok(&field));
        assert!(kind.is_same(&written, &kind.of_api(&field)), "{written}");
    }
}

#[test]
fn an_invalid_value_names_its_attribute() {
    for (config, name) in [
        (json!({"size": "big"}), "size"),
        (json!({"iops": -1}), "iops"),
    ] {
        let error = block().validate(&config).unwrap_err();
        assert!(error.to_string().starts_with(name), "{error}");
    }
    block().validate(&json!({"size": unknown()})).unwrap();
}

#[test]
fn an_imported_object_needs_no_change() {
    let object = json!({"size_bytes": 1 << 30, "limits": {"iops": 0}, "tags": ["a", "b"], "on": true, "mac": "m"});
    let imported = block().read(&Value::Null, &object);
    let config = json!({"size": "1024MiB", "tags": ["b", "a"]});
    assert_eq!(block().plan(&imported, &config), imported);
}

#[test]
fn only_changed_attributes_are_written() {
    let prior = json!({"size": "1GiB", "iops": 5, "on": true, "mac": "m"});
    let planned = block().plan(&prior, &json!({"size": "2GiB"}));
    let mut object = json!({"size_bytes": 1 << 30, "limits": {"iops": 5}, "on": false, "other": 1});
    block().write(&prior, &planned, &mut object).unwrap();
    assert_eq!(
        object,
        json!({"size_bytes": 2_u64 << 30, "limits": {"iops": ""}, "on": false, "other": 1})
    );
}

#[test]
fn a_read_keeps_spellings_and_shows_drift() {
    let prior = json!({"size": "1G", "iops": 5, "tags": [], "on": true, "mac": "M"});
    let object = json!({"size_bytes": 1 << 30, "limits": null, "tags": [], "on": null, "mac": "m"});
    let expected = json!({"size": "1G", "iops": null, "tags": [], "on": false, "mac": "M"});
    assert_eq!(block().read(&prior, &object), expected);
}
