//! Reads the lines of a Proxmox VE configuration, which has neither includes nor continued lines.

use super::super::error::ImportError;
use super::super::settings::{self, SETTINGS_MAX, Setting};
use super::{BUSES, decode};

/// The keys other than drives whose values are lists of options, without their numbers.
const WITH_OPTIONS: [&str; 10] = [
    "net", "efidisk", "tpmstate", "smbios", "ipconfig", "agent", "cpu", "machine", "memory", "boot",
];
/// Options of one key. A disk, which has the most, has about 50 to choose from.
const OPTIONS_MAX: usize = 64;
/// Without one of these, a file with malformed lines is probably of another format.
const TYPICAL: [&str; 5] = ["memory:", "cores:", "ostype:", "scsihw:", "smbios1:"];

/// Reads `lines`, which are those of `text` before its first section. Also returns a report line for each one that
/// Proxmox VE skips, because the original VM ran without it.
pub(super) fn read(
    text: &str,
    lines: &[(usize, &str)],
) -> Result<(Setting, Vec<String>), ImportError> {
    if lines.len() > SETTINGS_MAX {
        return Err(ImportError::TooMany {
            what: "settings",
            limit: SETTINGS_MAX,
        });
    }
    let is_typical = lines
        .iter()
        .any(|(_, line)| TYPICAL.iter().any(|key| line.starts_with(key)));
    let indents: Vec<usize> = text
        .lines()
        .map(|line| line.len() - line.trim_start().len())
        .collect();
    // A pasted configuration may be indented as a whole.
    let margin = lines.iter().map(|(number, _)| indents[number - 1]).min();
    let (mut valid, mut skipped) = (Vec::new(), Vec::new());
    for &(number, line) in lines {
        let is_valid = is_setting(line) && Some(indents[number - 1]) == margin;
        if is_typical && !is_valid {
            // The value may be a secret.
            let start = line.split([':', '=', ' ', '\t']).next().unwrap_or_default();
            skipped.push(format!("line {number} ({start:.40}), which Proxmox VE skips too: it is indented or not `key: value`"));
        } else if !line.starts_with("description:") {
            valid.push((number, line));
        }
    }
    Ok((read_keys(&valid)?, skipped))
}

/// Returns the notes, which are comments in the file and a `description` in the output of `qm config`.
pub(super) fn notes(text: &str) -> String {
    let mut notes = String::new();
    for line in text
        .lines()
        .map(str::trim_start)
        .take_while(|line| !line.starts_with('['))
    {
        let is_from_backup = line.starts_with("#qmdump#") || line.starts_with("#vzdump#");
        if let Some(comment) = line.strip_prefix('#').filter(|_| !is_from_backup) {
            notes.extend([comment, "\n"]);
        } else if let Some(description) = line.strip_prefix("description:") {
            notes.push_str(description.trim());
        }
    }
    decode(&notes)
}

fn is_setting(line: &str) -> bool {
    line.split_once(':').is_some_and(|(key, value)| {
        let kind = key.trim_end_matches(|c: char| c.is_ascii_digit());
        !value.is_empty()
            && kind.starts_with(|c: char| c.is_ascii_lowercase())
            && kind
                .chars()
                .all(|c| c.is_ascii_lowercase() || "_-".contains(c))
    })
}

fn read_keys(lines: &[(usize, &str)]) -> Result<Setting, ImportError> {
    let is_key = |key: &str| {
        !key.is_empty()
            && key
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || "_-".contains(c))
    };
    let mut config = Setting::default();
    for (key, value) in settings::pairs(lines, ':', is_key)? {
        // Of a key and its alias, too, the last one counts.
        let key = if key == "cdrom" {
            "ide2".to_owned()
        } else {
            key
        };
        let quoted = value.strip_prefix('"').and_then(|it| it.strip_suffix('"'));
        let value = quoted.unwrap_or(&value);
        let kind = key.trim_end_matches(|c: char| c.is_ascii_digit());
        let has_options = BUSES.contains(&kind) || WITH_OPTIONS.contains(&kind);
        let mut setting = Setting::new(&key, if has_options { "" } else { value });
        for part in value
            .split(',')
            .filter(|part| has_options && !part.is_empty())
        {
            if setting.children.len() == OPTIONS_MAX {
                return Err(ImportError::TooMany {
                    what: "options in one line",
                    limit: OPTIONS_MAX,
                });
            }
            match part.split_once('=') {
                Some((name, value)) => setting
                    .children
                    .push(Setting::new(name.trim(), value.trim())),
                None if setting.value.is_empty() => setting.value = part.trim().to_owned(),
                None => setting.children.push(Setting::new(part.trim(), "")),
            }
        }
        if key == "ide2" {
            config.children.retain(|earlier| earlier.name != key);
        }
        config.children.push(setting);
    }
    if config.children.is_empty() {
        Err(ImportError::Missing("settings"))
    } else {
        Ok(config)
    }
}
