//! Reads the file of `vm apply`: one VM for each document, or for each element of a list.

use proto::admin::vm_spec::Boot;
use proto::admin::{VmSpec, VmView};
use proto::cloud_init::ssh_keys;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use user_text::mac;

use crate::commands::vm::changes;
use crate::yaml::{self, Fault, KeyPath, Step};

/// The name and the specification of a VM.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, expecting = "a mapping with `name` and `spec`")]
pub struct Document {
    pub(super) name: String,
    pub(super) spec: VmSpec,
    /// The fields of `spec` that the file has. An existing VM keeps the others.
    #[serde(skip)]
    pub(super) mentioned: Vec<String>,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum FileError {
    #[error(transparent)]
    Yaml(#[from] yaml::YamlError),
    #[error("it defines no VM")]
    Empty,
    #[error("{key}{}: {problem}", line.map(|line| format!(" at line {line}")).unwrap_or_default())]
    Value {
        key: KeyPath,
        line: Option<usize>,
        problem: String,
    },
}

impl Document {
    /// Describes an existing VM, including its pending changes.
    pub fn of(vm: &VmView) -> Document {
        Document {
            name: vm.name.clone(),
            spec: changes::desired_spec(vm),
            mentioned: Vec::new(),
        }
    }

    /// Reads every document that is not empty.
    pub(crate) fn parse_all(text: &str) -> Result<Vec<Document>, FileError> {
        let mut documents = Vec::new();
        let values = yaml::documents(text)?.into_iter().enumerate();
        for (index, value) in values.filter(|(_, value)| !value.is_null()) {
            let list = value.as_array().map(Vec::as_slice);
            for (position, vm) in list
                .unwrap_or(std::slice::from_ref(&value))
                .iter()
                .enumerate()
            {
                let checked = Document::from_value(vm).and_then(|document| {
                    let conflict = documents.iter().find_map(|it| document.conflict(it));
                    conflict.map_or(Ok(document), Err)
                });
                documents.push(checked.map_err(|(mut key, problem)| {
                    if list.is_some() {
                        key.0.insert(0, Step::Index(position));
                    }
                    let line = key.line(text, index);
                    FileError::Value { key, line, problem }
                })?);
            }
        }
        if documents.is_empty() {
            return Err(FileError::Empty);
        }
        Ok(documents)
    }

    fn from_value(value: &Value) -> Result<Document, Fault> {
        let mut value = value.clone();
        let mentioned = value.get_mut("spec").map(proto::update::mentioned_fields);
        let mut document: Document = yaml::convert(&value)?;
        document.mentioned = mentioned.unwrap_or_default();
        for nic in &mut document.spec.nics {
            nic.mac = mac::with_colons(&nic.mac);
        }
        if let Some(Boot::Disk(boot)) = &mut document.spec.boot
            && let Some(options) = boot.cloud_init.as_mut().and_then(|it| it.options.as_mut())
        {
            for (index, text) in std::mem::take(&mut options.ssh_keys).iter().enumerate() {
                let key = element("spec.boot.disk.cloud_init.options.ssh_keys", index);
                let keys = ssh_keys::parse(text).map_err(|error| (key, error.to_string()))?;
                options.ssh_keys.extend(keys);
            }
        }
        Ok(document)
    }

    /// Finds what the server cannot, because it validates each VM of a file alone.
    fn conflict(&self, earlier: &Document) -> Option<Fault> {
        let (ours, theirs) = (&self.spec, &earlier.spec);
        if self.name == earlier.name {
            let problem = format!("the file defines {} twice", self.name);
            return Some((KeyPath::of("name"), problem));
        }
        let nic = ours.nics.iter().position(|nic| {
            let mut neighbors = theirs.nics.iter().filter(|it| it.bridge == nic.bridge);
            !nic.mac.is_empty() && neighbors.any(|it| it.mac.eq_ignore_ascii_case(&nic.mac))
        });
        let disk = ours.disks.iter().position(|disk| {
            let mut files = theirs
                .disks
                .iter()
                .map(|other| (&other.volume, &other.path));
            !disk.path.is_empty() && files.any(|file| file == (&disk.volume, &disk.path))
        });
        let nic = nic.map(|index| (element("spec.nics", index), "MAC address"));
        let (key, what) = nic.or(disk.map(|index| (element("spec.disks", index), "file")))?;
        Some((key, format!("{} has the same {what}", earlier.name)))
    }
}

fn element(list: &str, index: usize) -> KeyPath {
    let mut path = KeyPath::of(list);
    path.0.push(Step::Index(index));
    path
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;
    use crate::output;

    const WEB: &str = "\
name: web
spec:
  vcpus: 2
  memory_mib: 2Gi
  boot: {disk: {firmware: uefi, shutdown_timeout_s: 1m30s}}
  disks:
    - {volume: a, size_bytes: 100MB}
    - {volume: a, path: kept.raw}
  nics: [{bridge: lan, mac: 00-15-5D-AB-CD-EF}]
  failover: false
  tags: [shop]
";

    fn refusal(text: &str) -> String {
        Document::parse_all(text).unwrap_err().to_string()
    }

    #[test]
    fn values_are_written_as_on_the_command_line() {
        let spec = Document::parse_all(WEB).unwrap().remove(0).spec;
        assert_eq!(spec.memory_mib, 2_048);
        assert_eq!(spec.disks[0].size_bytes, 100_000_256);
        assert_eq!(spec.nics[0].mac, "00:15:5d:ab:cd:ef");
        assert!(matches!(spec.boot, Some(Boot::Disk(it)) if it.shutdown_timeout_s == Some(90)));
    }

    #[test]
    fn files_are_read_as_libraries_write_them() {
        let read = |spec: &str| {
            let text = format!(r#"{{"name": "a", "spec": {{{spec}}}}}"#);
            Document::parse_all(&text).expect(spec).remove(0).spec
        };
        for (written, meant) in [
            (r#""notes": "\ud83d\ude00""#, r#""notes": "😀""#),
            ("\"notes\": \"\u{7f}\u{85}\"", r#""notes": "\u007f\u0085""#),
            (r#""vcpus": 2.0, "tags": null"#, r#""vcpus": 2"#),
            (r#""vcpus": "2""#, r#""vcpus": 2"#),
            ("vcpus: 0x10", r#""vcpus": 16"#),
            ("memory_mib: 1048576.0", r#""memory_mib": 1048576"#),
            ("failover: No", r#""failover": false"#),
            (
                "tags: [no, 7, 12e3, 1.10]",
                r#""tags": ["no", "7", "12e3", "1.10"]"#,
            ),
            ("boot: {disk: ~}", r#""boot": {"disk": {}}"#),
            ("boot: {linux: ~, disk: {}}", r#""boot": {"disk": {}}"#),
            ("nics: [{vlan: off, mtu: none}]", r#""nics": [{}]"#),
            (
                "nics: [&a {vlan: 1, mtu: 2}, {vlan: 3, <<: [*a, {mtu: 4}]}]",
                r#""nics": [{"vlan": 1, "mtu": 2}, {"vlan": 3, "mtu": 2}]"#,
            ),
            (
                "disks: [{limits: {bytes_s: 100MB/s, iops: off}}]",
                r#""disks": [{"limits": {"bytes_s": 100000000, "iops": 0}}]"#,
            ),
        ] {
            let meant: VmSpec = serde_json::from_str(&format!("{{{meant}}}")).unwrap();
            assert_eq!(read(written), meant, "{written}");
        }
        let brackets = "[".repeat(300);
        assert_eq!(read(&format!(r#""notes": "{brackets}""#)).notes(), brackets);
        for spec in ["vcpus: 1.5", "priority: .inf", "cpus: null", "<<: 1"] {
            assert!(
                refusal(&format!("name: a\nspec: {{{spec}}}")).contains("line 2"),
                "{spec}"
            );
        }
    }

    #[test]
    fn json_may_list_several_vms() {
        let a = r#"{"name": "a", "spec": {"notes": "\ud83d\ude00"}}"#;
        let b = r#"{"name": "b", "spec": {"vcpus": 1}}"#;
        for text in [
            format!("[\n{a},\n{b}]"),
            format!("{a}\n\n{b}"),
            format!("{a}\r\n---\r\n{b}"),
        ] {
            assert_eq!(Document::parse_all(&text).unwrap().len(), 2);
            let error = refusal(&text.replace('1', "-1"));
            assert!(error.contains("spec.vcpus at line 3"), "{error}");
        }
    }

    #[test]
    fn errors_name_the_key_and_the_line() {
        let keys = "cloud_init: {options: {ssh_keys: [ssh-rsa AAAA]}}";
        for (right, wrong, place, advice) in [
            ("vcpus", "cpus", "spec.cpus at line 3", "unknown field"),
            ("2Gi", "lots", "spec.memory_mib at line 4", "a size"),
            ("uefi", "efi", "spec.boot.disk.firmware at line 5", "uefi"),
            ("firmware: uefi", keys, "ssh_keys[0] at line 5", "truncated"),
            ("kept.raw", "true", "spec.disks[1].path at line 8", "quotes"),
            (
                "false",
                "maybe",
                "spec.failover at line 10",
                "true or false",
            ),
            ("[shop]", "shop", "spec.tags at line 11", "[]"),
            ("name: web\n", "", "the document at line 1", "`name`"),
        ] {
            let error = refusal(&WEB.replace(right, wrong));
            assert!(error.contains(place) && error.contains(advice), "{error}");
        }
    }

    #[test]
    fn a_file_may_have_several_documents() {
        let db = "name: db\nspec: {vcpus: 1}\n";
        let read = Document::parse_all(&format!("---\n{WEB}---\n# none\n---\n{db}---\n")).unwrap();
        assert_eq!(
            Vec::from_iter(read.iter().map(|it| &*it.name)),
            ["web", "db"]
        );
        let copy = WEB.replace("web", "db");
        for (second, expected) in [
            (db.replace('1', "x"), "spec.vcpus at line 14"),
            (
                WEB.to_owned(),
                "name at line 13: the file defines web twice",
            ),
            (
                copy.clone(),
                "spec.nics[0] at line 21: web has the same MAC",
            ),
            (copy.replace("EF", "00"), "spec.disks[1] at line 20"),
        ] {
            let error = refusal(&format!("{WEB}---\n{second}"));
            assert!(error.contains(expected), "{error}");
        }
        assert_eq!(refusal("# nothing\n"), "it defines no VM");
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: RngSeed::Fixed(1),
            failure_persistence: None,
            ..ProptestConfig::with_cases(64)
        })]

        #[test]
        fn printed_yaml_reads_as_the_same_vm(memory_mib: u64, text: Vec<char>, tag in "no|null|1e3|0x1|007|[a-z]+") {
            let mut documents = Document::parse_all(WEB).unwrap();
            let spec = &mut documents[0].spec;
            (spec.memory_mib, spec.witness, spec.tags) = (memory_mib, Some(String::from_iter(text)).filter(|it| !it.is_empty()), vec![tag]);
            let printed = output::yaml(&documents[0]).unwrap();
            prop_assert_eq!(&Document::parse_all(&printed).unwrap()[0].spec, &documents[0].spec);
        }
    }
}
