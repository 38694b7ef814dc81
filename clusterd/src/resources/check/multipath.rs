//! Checks the multipath settings of volumes that SCSI reservations fence.
//!
//! A fenced host must not register again before its queued writes have ended. With a `reservation_key`, multipathd
//! registers returning paths by itself, which would let such a write overwrite the new owner's data.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::{Finding, State};

const MAIN_FILE: &str = "/etc/multipath.conf";
const CONFIG_DIR: &str = "/etc/multipath/conf.d";
const PRKEYS_FILE: &str = "/etc/multipath/prkeys";
/// Precedes the WWID in the device-mapper UUID of a multipath map.
const MAP_PREFIX: &str = "mpath-";

/// Checks each volume, given as its name and the path of its device. Reads files, but does not open the devices.
pub(super) fn findings(devices: &[(String, PathBuf)]) -> Vec<Finding> {
    findings_below(Path::new("/"), devices)
}

/// Reads `/etc` and `/sys` below `root`.
fn findings_below(root: &Path, devices: &[(String, PathBuf)]) -> Vec<Finding> {
    if devices.is_empty() {
        return Vec::new();
    }
    let settings = Settings::read(root);
    let check = |(volume, path): &(String, PathBuf)| {
        let subject = format!("multipath {volume}");
        match (Device::read(root, path), &settings) {
            (Err(error), _) => Finding::warning(
                subject,
                format!("cannot examine {}: {error}", path.display()),
                "check that this host sees the LUN: multipath -ll",
            ),
            (Ok(Device::Plain), _) => Finding::ok(subject, "the device does not use multipath"),
            (Ok(Device::PathOf(map)), _) => Finding::failed(
                subject,
                format!(
                    "{} is only one path of the multipath map {}",
                    path.display(),
                    map.name
                ),
                format!(
                    "use the map as the volume's device: /dev/disk/by-id/dm-uuid-{MAP_PREFIX}{}",
                    map.wwid
                ),
            ),
            (Ok(Device::Map(map)), Ok(settings)) => match judge(&subject, &map, settings) {
                finding if finding.state == State::Ok && !settings.rechecks_wwid => {
                    Finding::warning(
                        subject,
                        "recheck_wwid is off, so multipathd would reuse a path that now leads to another LUN",
                        "set `recheck_wwid yes` in the defaults section; then: multipathd reconfigure",
                    )
                }
                finding => finding,
            },
            (Ok(Device::Map(_)), Err(error)) => Finding::warning(
                subject,
                format!("cannot tell whether reservation_key is set: {error}"),
                "make the multipath configuration readable for clusterd",
            ),
        }
    };
    devices.iter().map(check).collect()
}

fn judge(subject: &str, map: &Map, settings: &Settings) -> Finding {
    let (name, wwid) = (&map.name, &map.wwid);
    let danger =
        "so multipathd registers returning paths by itself, and a fenced host could write again";
    let remove = |place: &str| {
        format!(
            "remove reservation_key from {place}, or set it only in the multipath sections of other LUNs; then: multipathd reconfigure"
        )
    };
    match settings.key_of(wwid) {
        Some(Setting {
            key: Key::Fixed,
            place,
        }) => Finding::failed(
            subject,
            format!("{place} sets reservation_key for {name}, {danger}"),
            remove(place),
        ),
        Some(Setting {
            key: Key::File,
            place,
        }) if has_prkey(&settings.prkeys, wwid) => Finding::failed(
            subject,
            format!(
                "{place} sets reservation_key to `file`, and the prkeys file has a key for {name}, {danger}"
            ),
            format!("multipathd unsetprkey map {name}"),
        ),
        _ if settings.hasty_failover.is_some() => Finding::warning(
            subject,
            format!(
                "{} sets fast_io_fail_tmo below 2 s; if that applies to {name}, a write could be repeated on another path unnoticed",
                settings.hasty_failover.as_deref().unwrap_or_default()
            ),
            "set it to 2 or more; then: multipathd reconfigure",
        ),
        Some(Setting { key: Key::File, .. }) => Finding::ok(
            subject,
            format!("the prkeys file has no key for {name}; do not register one with mpathpersist"),
        ),
        Some(Setting { key: Key::Zero, .. }) | None => match &settings.overrides {
            // multipath-tools accepts the keyword only in `defaults` and `multipath`.
            Some(Setting {
                key: Key::Fixed | Key::File,
                place,
            }) => Finding::warning(
                subject,
                format!(
                    "{place} sets reservation_key in the overrides section; multipathd ignores it there, but elsewhere it would defeat the fence"
                ),
                remove(place),
            ),
            _ => Finding::ok(subject, format!("{name} has no reservation_key")),
        },
    }
}

/// A multipath map.
struct Map {
    name: String,
    wwid: String,
}

impl Map {
    /// Reads a block device's directory in sysfs. Returns `None` for any other kind of device.
    fn read(directory: &Path) -> io::Result<Option<Map>> {
        let uuid = read_if_present(&directory.join("dm/uuid"))?;
        let Some(wwid) = uuid.trim_end().strip_prefix(MAP_PREFIX) else {
            return Ok(None);
        };
        let name = read_if_present(&directory.join("dm/name"))?;
        Ok(Some(Map {
            name: name.trim_end().to_owned(),
            wwid: wwid.to_owned(),
        }))
    }
}

/// How a block device relates to multipath.
enum Device {
    Plain,
    Map(Map),
    PathOf(Map),
}

impl Device {
    fn read(root: &Path, path: &Path) -> io::Result<Device> {
        let directory = sysfs_directory(root, path)?;
        if let Some(map) = Map::read(&directory)? {
            return Ok(Device::Map(map));
        }
        for holder in fs::read_dir(directory.join("holders"))? {
            if let Some(map) = Map::read(&holder?.path())? {
                return Ok(Device::PathOf(map));
            }
        }
        Ok(Device::Plain)
    }
}

/// Finds a device by its number, because a node in `/dev/mapper` need not have the kernel's name.
fn sysfs_directory(root: &Path, device: &Path) -> io::Result<PathBuf> {
    let number = fs::metadata(device)?.rdev();
    let (major, minor) = (libc::major(number), libc::minor(number));
    Ok(root.join(format!("sys/dev/block/{major}:{minor}")))
}

/// The value of `reservation_key`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Key {
    /// Registers nothing, but takes precedence like any other value.
    Zero,
    Fixed,
    /// The key is in the prkeys file.
    File,
}

impl Key {
    /// Returns `None` for a value that multipathd rejects.
    fn parse(value: &str) -> Option<Key> {
        if value == "file" {
            return Some(Key::File);
        }
        let number = value
            .split_once(':')
            .map_or(value, |(number, _flags)| number);
        // multipathd strips the two characters of the prefix separately, and thus rejects a plain `0`.
        let digits = number.strip_prefix('0').unwrap_or(number);
        let digits = digits.strip_prefix(['x', 'X']).unwrap_or(digits);
        if !(1..=16).contains(&digits.len()) || !digits.bytes().all(|byte| byte.is_ascii_hexdigit())
        {
            return None;
        }
        let is_zero = digits.bytes().all(|byte| byte == b'0');
        Some(if is_zero { Key::Zero } else { Key::Fixed })
    }
}

#[derive(Debug)]
struct Setting {
    key: Key,
    /// The file and the line number.
    place: String,
}

/// The parts of multipathd's configuration that concern reservations.
#[derive(Debug, Default)]
struct Settings {
    defaults: Option<Setting>,
    overrides: Option<Setting>,
    by_wwid: BTreeMap<String, Setting>,
    /// The place of a `fast_io_fail_tmo` that is shorter than the broker assumes.
    hasty_failover: Option<String>,
    /// Whether the last `recheck_wwid` is on. Device sections are not matched against the map.
    rechecks_wwid: bool,
    config_dir: Option<String>,
    prkeys_file: Option<String>,
    /// The contents of the prkeys files.
    prkeys: String,
}

impl Settings {
    /// Recent versions ignore `config_dir` and `prkeys_file`, so the standard locations are always read too.
    fn read(root: &Path) -> io::Result<Settings> {
        let below = |path: &str| root.join(path.trim_start_matches('/'));
        let mut settings = Settings::default();
        settings.parse(MAIN_FILE, &read_if_present(&below(MAIN_FILE))?);
        let custom = settings.config_dir.take();
        for directory in [Some(CONFIG_DIR), custom.as_deref()].into_iter().flatten() {
            for name in config_names(&below(directory))? {
                let file = format!("{}/{name}", directory.trim_end_matches('/'));
                settings.parse(&file, &read_if_present(&below(&file))?);
            }
        }
        // Only root can read these files, so an error matters only if they are in use.
        let mut keys = settings.defaults.iter().chain(settings.by_wwid.values());
        if keys.any(|setting| setting.key == Key::File) {
            let custom = settings.prkeys_file.take();
            for file in [Some(PRKEYS_FILE), custom.as_deref()].into_iter().flatten() {
                settings.prkeys.push_str(&read_if_present(&below(file))?);
                settings.prkeys.push('\n');
            }
        }
        Ok(settings)
    }

    /// Adds a file, whose settings replace earlier ones.
    ///
    /// As in multipathd, a known keyword opens a section even without a brace, an unknown one opens none, and only the
    /// first two words of a line count.
    fn parse(&mut self, file: &str, text: &str) {
        let mut sections: Vec<&str> = Vec::new();
        // The current `multipath` section, in which the WWID may follow the key.
        let mut entry: (Option<&str>, Option<Setting>) = (None, None);
        for (index, line) in text.lines().enumerate() {
            let Some((keyword, rest)) = next_word(line) else {
                continue;
            };
            let value = next_word(rest).map(|(value, _)| value);
            let setting = value.and_then(Key::parse).map(|key| Setting {
                key,
                place: format!("{file}:{}", index + 1),
            });
            match (sections.last().copied(), keyword) {
                (_, "}") => {
                    sections.pop();
                    self.add_entry(std::mem::take(&mut entry));
                }
                (
                    None,
                    "defaults"
                    | "blacklist"
                    | "blacklist_exceptions"
                    | "devices"
                    | "multipaths"
                    | "overrides",
                )
                | (Some("blacklist" | "blacklist_exceptions" | "devices"), "device")
                | (Some("multipaths"), "multipath")
                | (Some("overrides"), "protocol") => sections.push(keyword),
                (Some("defaults"), "reservation_key") if setting.is_some() => {
                    self.defaults = setting
                }
                (Some("overrides"), "reservation_key") if setting.is_some() => {
                    self.overrides = setting
                }
                (Some("multipath"), "reservation_key") if setting.is_some() => entry.1 = setting,
                (Some("multipath"), "wwid") if value.is_some() => entry.0 = value,
                (Some(_), "fast_io_fail_tmo") if matches!(value, Some("0" | "1")) => {
                    self.hasty_failover = Some(format!("{file}:{}", index + 1));
                }
                (Some("defaults" | "device" | "overrides"), "recheck_wwid") => {
                    self.rechecks_wwid = matches!(value, Some("yes" | "1"));
                }
                (Some("defaults"), "config_dir") => self.config_dir = value.map(str::to_owned),
                (Some("defaults"), "prkeys_file") => self.prkeys_file = value.map(str::to_owned),
                _ => {}
            }
        }
        // multipathd accepts a file that lacks its closing braces.
        self.add_entry(entry);
    }

    fn add_entry(&mut self, entry: (Option<&str>, Option<Setting>)) {
        if let (Some(wwid), Some(setting)) = entry {
            self.by_wwid.insert(wwid.to_owned(), setting);
        }
    }

    /// The setting that applies to a map.
    fn key_of(&self, wwid: &str) -> Option<&Setting> {
        self.by_wwid.get(wwid).or(self.defaults.as_ref())
    }
}

/// Splits off a line's first word, brace or quoted string. Returns `None` at a comment or at the end.
///
/// A doubled quote stays doubled, which affects no key or WWID.
fn next_word(line: &str) -> Option<(&str, &str)> {
    let is_space = |c: char| c.is_whitespace() || !c.is_ascii();
    let line = line.trim_start_matches(is_space);
    match line.chars().next()? {
        '#' | '!' => None,
        '{' | '}' => Some(line.split_at(1)),
        '"' => {
            let text = &line[1..];
            let mut end = 0;
            while let Some(at) = text[end..].find('"') {
                end += at;
                if !text[end..].starts_with("\"\"") {
                    return Some((&text[..end], &text[end + 1..]));
                }
                end += 2;
            }
            Some((text, ""))
        }
        _ => {
            let end = line.find(|c: char| is_space(c) || "#!{}\"".contains(c));
            Some(line.split_at(end.unwrap_or(line.len())))
        }
    }
}

/// Whether a prkeys file has a key for the WWID. multipathd removes a key by turning its line into a comment.
fn has_prkey(prkeys: &str, wwid: &str) -> bool {
    let mut entries = prkeys.lines().filter_map(|line| line.split_once(' '));
    entries.any(|(key, owner)| owner == wwid && Key::parse(key) == Some(Key::Fixed))
}

/// The files that multipathd reads from a configuration directory, in its order.
fn config_names(directory: &Path) -> io::Result<Vec<String>> {
    let entries = match fs::read_dir(directory) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(naming(directory, &error)),
    };
    let mut names = Vec::new();
    for entry in entries {
        names.push(entry?.file_name().to_string_lossy().into_owned());
    }
    names.retain(|name| name.ends_with(".conf"));
    names.sort();
    Ok(names)
}

/// Reads a file that need not be UTF-8. A missing file counts as empty.
fn read_if_present(path: &Path) -> io::Result<String> {
    match fs::read(path) {
        Ok(bytes) => Ok(String::from_utf8_lossy(&bytes).into_owned()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
        Err(error) => Err(naming(path, &error)),
    }
}

fn naming(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const RECHECK_FILE: &str = "/etc/multipath/conf.d/recheck.conf";
    const WWID: &str = "36001405aa";
    /// A regular file stands for the device, and has the device number 0:0.
    const MAP: [(&str, &str); 2] = [
        ("sys/dev/block/0:0/dm/uuid", "mpath-36001405aa\n"),
        ("sys/dev/block/0:0/dm/name", "mpatha\n"),
    ];

    fn key_in(text: &str) -> Option<Key> {
        let mut settings = Settings::default();
        settings.parse("test.conf", text);
        settings.key_of(WWID).map(|setting| setting.key)
    }

    fn defaults(line: &str) -> String {
        format!("defaults {{\n{line}\n}}\n")
    }

    fn multipath(wwid: &str, key: &str) -> String {
        format!("multipaths {{\nmultipath {{\nreservation_key {key}\nwwid {wwid}\n}}\n}}\n")
    }

    fn check(sysfs: &[(&str, &str)], etc: &[(&str, &str)]) -> Finding {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir_all(root.path().join("sys/dev/block/0:0/holders")).unwrap();
        let recommended = [(RECHECK_FILE, "defaults {\nrecheck_wwid yes\n}")];
        for (name, text) in recommended.iter().chain(sysfs).chain(etc) {
            let path = root.path().join(name.trim_start_matches('/'));
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        let device = root.path().join("device");
        fs::write(&device, "").unwrap();
        findings_below(root.path(), &[("san".to_owned(), device)]).remove(0)
    }

    #[test]
    fn recheck_wwid_is_recommended() {
        for line in ["", "recheck_wwid no"] {
            let finding = check(&MAP, &[(RECHECK_FILE, &defaults(line))]);
            assert!(finding.advice.contains("recheck_wwid yes"), "{finding:?}");
        }
    }

    #[test]
    fn a_hasty_failover_is_reported() {
        for (seconds, expected) in [(1, State::Warning), (5, State::Ok)] {
            let text = defaults(&format!("fast_io_fail_tmo {seconds}"));
            assert_eq!(check(&MAP, &[(MAIN_FILE, &text)]).state, expected);
        }
    }

    #[test]
    fn values_are_read_as_multipathd_reads_them() {
        for (line, expected) in [
            ("reservation_key 0x1a", Some(Key::Fixed)),
            (
                "\treservation_key \"0X1A:aptpl\" # comment",
                Some(Key::Fixed),
            ),
            ("reservation_key 12!comment", Some(Key::Fixed)),
            ("reservation_key\u{a0}\"file", Some(Key::File)),
            ("reservation_key 0x0", Some(Key::Zero)),
            ("reservation_key 0", None),
            ("reservation_key 0x11112222333344445", None),
            ("reservation_key yes", None),
            ("reservation_key \"\"", None),
            ("reservation_key \"1\"\"\"", None),
            ("reservation_key", None),
            ("# reservation_key 0x1", None),
            ("! reservation_key 0x1", None),
            (
                "reservation_key file\nreservation_key wrong",
                Some(Key::File),
            ),
        ] {
            assert_eq!(key_in(&defaults(line)), expected, "{line}");
        }
    }

    #[test]
    fn sections_are_read_as_multipathd_reads_them() {
        for (text, expected) in [
            ("defaults{\r\nreservation_key 1\r\n}\r\n", Some(Key::Fixed)),
            ("defaults\n{\nreservation_key 1", Some(Key::Fixed)),
            ("unknown {\ndefaults {\nreservation_key 1", Some(Key::Fixed)),
            (
                "}\nblacklist {\ndevice {\n}\nprotocol x\n}\ndefaults {\nreservation_key 1",
                Some(Key::Fixed),
            ),
            (
                "multipaths {\nmultipath {\nwwid 36001405aa\nreservation_key 1",
                Some(Key::Fixed),
            ),
            ("defaults {\n}\nreservation_key 1", None),
            ("devices {\ndevice {\nreservation_key 1\n}\n}", None),
        ] {
            assert_eq!(key_in(text), expected, "{text}");
        }
    }

    #[test]
    fn only_the_maps_own_section_replaces_the_default() {
        let default = defaults("reservation_key 0x1");
        assert_eq!(key_in(&multipath("other", "0x1")), None);
        assert_eq!(key_in(&multipath(WWID, "0x1")), Some(Key::Fixed));
        assert_eq!(
            key_in(&(multipath(WWID, "0x0") + &default)),
            Some(Key::Zero)
        );
        assert_eq!(
            key_in(&(multipath("other", "0x0") + &default)),
            Some(Key::Fixed)
        );
    }

    #[test]
    fn a_fixed_key_fails_and_names_its_place() {
        assert_eq!(check(&MAP, &[]).state, State::Ok);
        let (zero, key) = (
            defaults("reservation_key 0x0"),
            defaults("reservation_key 0x1"),
        );
        let files = [
            (MAIN_FILE, zero.as_str()),
            ("/etc/multipath/conf.d/a.conf", zero.as_str()),
            ("/etc/multipath/conf.d/b.conf", key.as_str()),
            ("/etc/multipath/conf.d/c.conf.old", zero.as_str()),
        ];
        let finding = check(&MAP, &files);
        assert_eq!(finding.state, State::Failed);
        assert!(
            finding
                .detail
                .starts_with("/etc/multipath/conf.d/b.conf:2 ")
        );
        assert_eq!(check(&[], &files).state, State::Ok);
    }

    #[test]
    fn a_custom_directory_is_read() {
        let (main, key) = (
            defaults("config_dir \"/etc/my #1\""),
            multipath(WWID, "0x1"),
        );
        let files = [
            (MAIN_FILE, main.as_str()),
            ("/etc/my #1/a.conf", key.as_str()),
        ];
        assert_eq!(check(&MAP, &files).state, State::Failed);
    }

    #[test]
    fn the_value_file_fails_only_with_an_entry() {
        let main = defaults("reservation_key file");
        for (prkeys, expected) in [
            ("0x0000000000000001 36001405aa\n", State::Failed),
            ("0X0000000000000001 36001405aa\n", State::Failed),
            ("#x0000000000000001 36001405aa\n", State::Ok),
            ("0x0000000000000001 36001405aab\n", State::Ok),
        ] {
            let files = [(MAIN_FILE, main.as_str()), (PRKEYS_FILE, prkeys)];
            assert_eq!(check(&MAP, &files).state, expected, "{prkeys}");
        }
    }

    #[test]
    fn a_key_in_overrides_warns() {
        let main = "overrides {\nprotocol {\n}\nreservation_key 0x1\n}";
        assert_eq!(check(&MAP, &[(MAIN_FILE, main)]).state, State::Warning);
    }

    #[test]
    fn a_single_path_fails_and_names_its_map() {
        let holder = [(
            "sys/dev/block/0:0/holders/dm-3/dm/uuid",
            "mpath-36001405aa\n",
        )];
        let finding = check(&holder, &[]);
        assert_eq!(finding.state, State::Failed);
        assert!(finding.advice.ends_with("/dm-uuid-mpath-36001405aa"));
    }

    #[test]
    fn unreadable_settings_and_missing_devices_warn() {
        let directory = [("/etc/multipath.conf/file", "")];
        assert_eq!(check(&MAP, &directory).state, State::Warning);
        let root = tempfile::tempdir().unwrap();
        let devices = [("san".to_owned(), root.path().join("missing"))];
        assert_eq!(
            findings_below(root.path(), &devices)[0].state,
            State::Warning
        );
    }
}
