//! Reads the file of `vm apply`: one VM for each YAML document.

use proto::admin::vm_spec::Boot;
use proto::admin::{VmSpec, VmView};
use proto::cloud_init::ssh_keys;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use user_text::{mac, quantity};

use crate::commands::vm::changes;
use crate::yaml::{self, KeyPath, Step};

/// The name and the specification of a VM.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, expecting = "a mapping with `name` and `spec`")]
pub struct Document {
    pub(super) name: String,
    pub(super) spec: VmSpec,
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

/// A problem with the value at a key.
type Fault = (KeyPath, String);

impl Document {
    /// Describes an existing VM, including its pending changes.
    pub fn of(vm: &VmView) -> Document {
        Document {
            name: vm.name.clone(),
            spec: changes::desired_spec(vm),
        }
    }

    /// Reads every document that is not empty.
    pub(crate) fn parse_all(text: &str) -> Result<Vec<Document>, FileError> {
        let mut documents = Vec::new();
        let values = yaml::documents(text)?.into_iter().enumerate();
        for (index, value) in values.filter(|(_, value)| !value.is_null()) {
            let checked = Document::from_value(value).and_then(|document| {
                let conflict = documents.iter().find_map(|it| document.conflict(it));
                conflict.map_or(Ok(document), Err)
            });
            documents.push(checked.map_err(|(key, problem)| FileError::Value {
                line: key.line(text, index),
                key,
                problem,
            })?);
        }
        if documents.is_empty() {
            return Err(FileError::Empty);
        }
        Ok(documents)
    }

    fn from_value(mut value: Value) -> Result<Document, Fault> {
        convert_units(&mut value, &mut KeyPath::default())?;
        let mut document: Document = serde_path_to_error::deserialize(value)
            .map_err(|error| (error.path().into(), reword(&error.inner().to_string())))?;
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

/// Replaces sizes and durations such as `4GiB` with numbers in the unit that their key names.
fn convert_units(value: &mut Value, path: &mut KeyPath) -> Result<(), Fault> {
    let children: Vec<(Step, &mut Value)> = match value {
        Value::Array(list) => (0..).map(Step::Index).zip(list).collect(),
        Value::Object(map) => {
            let entries = map.iter_mut();
            entries
                .map(|(key, it)| (Step::Key(key.clone()), it))
                .collect()
        }
        Value::String(text) => {
            if let Some(Step::Key(key)) = path.0.last()
                && let Some(number) = quantity::for_key(key, text)
            {
                let number = number.map_err(|error| (path.clone(), error.to_string()))?;
                *value = number.into();
            }
            return Ok(());
        }
        _ => return Ok(()),
    };
    for (step, child) in children {
        path.0.push(step);
        convert_units(child, path)?;
        path.0.pop();
    }
    Ok(())
}

/// Replaces the Rust types in serde's messages with what to write.
fn reword(message: &str) -> String {
    let Some((found, expected)) = message.rsplit_once(", expected ") else {
        return message.to_owned();
    };
    let expected = match expected {
        "a boolean" => "true or false",
        "u32" => "a whole number from 0 to 4294967295",
        "u64" => "a whole number that is not negative",
        "a sequence" => "a list, or [] for an empty one",
        "a string" => "a string, in quotes if it looks like a number",
        "map with a single key" => "exactly one of `disk`, `linux` and `self-check`",
        _ if expected.starts_with("struct ") => "a mapping",
        _ => expected,
    };
    format!("{found}, expected {expected}")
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
    fn errors_name_the_key_and_the_line() {
        let keys = "cloud_init: {options: {ssh_keys: [ssh-rsa AAAA]}}";
        for (right, wrong, place, advice) in [
            ("vcpus", "cpus", "spec.cpus at line 3", "unknown field"),
            ("2Gi", "lots", "spec.memory_mib at line 4", "not a size"),
            ("uefi", "efi", "spec.boot.disk.firmware at line 5", "uefi"),
            ("firmware: uefi", keys, "ssh_keys[0] at line 5", "truncated"),
            ("kept.raw", "7", "spec.disks[1].path at line 8", "quotes"),
            ("false", "no", "spec.failover at line 10", "true or false"),
            ("[shop]", "", "spec.tags at line 11", "[]"),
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
            (spec.memory_mib, spec.witness, spec.tags) = (memory_mib, Some(String::from_iter(text)), vec![tag]);
            let printed = output::yaml(&documents[0]).unwrap();
            prop_assert_eq!(Document::parse_all(&printed).unwrap(), documents);
        }
    }
}
