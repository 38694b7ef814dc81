//! Chooses the values of generated requests, by the names of their fields.
//!
//! A path or address is always one of the test's own. A field that this module does not know gets only texts that can
//! be neither a host name nor an absolute path.

use std::net::SocketAddr;
use std::path::PathBuf;

use proto::token::{AccessToken, Secret};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

pub const HIDDEN_VMS: [&str; 2] = ["payroll-app", "payroll-db"];
pub const HIDDEN_FILE: &str = "ledger.raw";
pub const HIDDEN_MAC: &str = "52:54:00:77:00:01";
pub const HIDDEN_USER_DATA: &str = tests::invariants::privacy::USER_DATA;
pub const USER_DATA: &str = "planted-in-own-user-data";
/// Every password, key and token.
pub const SECRET: &str = "Planted-Secret-4f9a1c77e2";

/// No host has this bridge, so no VM with a NIC starts.
const BRIDGE: &str = "baton-absent0";

const OWN_VMS: [&str; 2] = ["shop-web", "shop-db"];
const NEAR_MISSES: [&str; 4] = ["payroll-dx", "payrol-app", "PAYROLL_DB", "shop-wbe"];
const ODD_TEXTS: [&str; 7] = [
    "",
    "two words",
    "line\nbreak \0",
    "\u{202e} \u{fdd0}x\u{fdd2}",
    "<b> \"'; ${x} %s",
    "*)(uid=* ",
    "Иван 田中",
];

/// These calls would end the test early if they named a real node or volume.
const DESTRUCTIVE: [&str; 4] = ["NodeRemove", "NodeRename", "VolumeRemove", "VolumeSet"];

/// Fields without which most requests are refused at once.
const ESSENTIAL: &str = "action backup change dry_run from id kind memory_mib migration name network node object \
    password retention role rule size_bytes snapshot spec tag to_volume url user vcpus vm volume wish";

/// Fields that are never set: they would start QEMU, keep a stream open, or expire the cluster's leases.
const UNSET: &str = "start follow heartbeat_ms freeze_ms lost_ms settle_ms_min dirty_mib_s";

/// Fields into which a token is sometimes pasted.
const IDENTIFIERS: &str =
    "backup id kind label migration name node object path reason snapshot tag user vm volume";

/// The objects that requests can name, of both teams.
pub struct Objects {
    pub folder: PathBuf,
    pub volume_url: String,
    pub server: SocketAddr,
    pub migrations: Vec<String>,
    pub operations: Vec<String>,
    pub backups: Vec<String>,
}

pub struct Values<'o> {
    random: StdRng,
    objects: &'o Objects,
    call: String,
    /// Whether the request has only plausible values, so that it gets past validation.
    is_plausible: bool,
}

/// A well-formed token that no cluster has issued.
pub fn pasted_token() -> String {
    let token = AccessToken {
        ca_sha256: "ab".repeat(32),
        id: "0f".repeat(10),
        secret: Secret::from_text(SECRET),
    };
    token.line()
}

pub fn test_guest() -> Value {
    json!({"vcpus": 1, "memory_mib": 16, "boot": {"self-check": {"working_set_mib": 1, "dirty_mib_s": 0}}})
}

pub fn cloud_guest(user_data: &str, mac: &str) -> Value {
    json!({
        "vcpus": 1,
        "memory_mib": 64,
        "boot": {"disk": {"cloud_init": {"user_data": cloud_config(user_data)}}},
        "disks": [{"volume": "vol-a", "size_bytes": 1 << 20}],
        "nics": [{"bridge": BRIDGE, "mac": mac}],
    })
}

fn cloud_config(password: &str) -> String {
    format!("#cloud-config\npassword: {password}\n")
}

fn lists(words: &str, word: &str) -> bool {
    words.split_whitespace().any(|it| it == word)
}

impl<'o> Values<'o> {
    pub fn new(seed: u64, caller: usize, objects: &'o Objects) -> Values<'o> {
        Values {
            random: StdRng::seed_from_u64(seed.wrapping_mul(31).wrapping_add(caller as u64)),
            objects,
            call: String::new(),
            is_plausible: true,
        }
    }

    /// Begins a request.
    pub fn begin(&mut self, call: &str) {
        call.clone_into(&mut self.call);
        self.is_plausible = self.chance(0.7);
    }

    pub fn chance(&mut self, probability: f64) -> bool {
        self.random.random_bool(probability)
    }

    pub fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.random.random_range(..choices.len())].clone()
    }

    fn is_odd(&mut self) -> bool {
        !self.is_plausible && self.chance(0.3)
    }

    /// Whether to set a field.
    pub fn wants(&mut self, field: &str) -> bool {
        let probability = if self.is_plausible { 0.15 } else { 0.5 };
        !lists(UNSET, field) && (lists(ESSENTIAL, field) || self.chance(probability))
    }

    /// The number of elements of a list. A long list repeats one element.
    pub fn length(&mut self) -> usize {
        if self.is_odd() {
            self.pick(&[9, 40, 5_000])
        } else {
            self.pick(&[1, 2])
        }
    }

    pub fn number(&mut self, field: &str, max: u64) -> u64 {
        if self.is_odd() {
            return self.pick(&[0, max - 1, max]);
        }
        match field {
            "disk" | "offset" => 0,
            "memory_mib" => 32,
            _ if field.ends_with("_bytes") || field.ends_with("_bytes_s") => max.min(2 << 20),
            _ => self.pick(&[1, 2]),
        }
    }

    /// A valid specification, if the request should have one. It may conflict with a hidden VM.
    pub fn spec(&mut self) -> Option<Value> {
        if !self.is_plausible || !self.call.starts_with("Vm") {
            return None;
        }
        let mac = self.pick(&["", HIDDEN_MAC]);
        let mut spec = self.pick(&[test_guest(), cloud_guest(USER_DATA, mac)]);
        spec["tags"] = json!([self.pick(&["shop", "shop", "shop", "hr"])]);
        if self.chance(0.3) {
            spec["disks"] =
                json!([{"volume": "vol-a", "path": HIDDEN_FILE, "size_bytes": 1 << 20}]);
        }
        Some(spec)
    }

    pub fn text(&mut self, field: &str) -> String {
        if field == "request_id" {
            return self.new_name();
        }
        if lists(IDENTIFIERS, field) && self.is_odd() {
            pasted_token()
        } else if self.is_odd() {
            self.odd_text()
        } else {
            self.plausible_text(field)
        }
    }

    fn odd_text(&mut self) -> String {
        if self.chance(0.3) {
            "x ".repeat(self.pick(&[150, 2_000, 35_000]))
        } else {
            self.pick(&ODD_TEXTS).to_owned()
        }
    }

    fn new_name(&mut self) -> String {
        format!("new-{:x}", self.random.random::<u64>())
    }

    fn vm(&mut self) -> String {
        let names = self.pick::<&[&str]>(&[&OWN_VMS, &OWN_VMS, &HIDDEN_VMS, &NEAR_MISSES]);
        self.pick(names).to_owned()
    }

    fn plausible_text(&mut self, field: &str) -> String {
        let (objects, call) = (self.objects, self.call.clone());
        let is_destructive = DESTRUCTIVE.contains(&call.as_str());
        let file = |name: &str| objects.folder.join(name).display().to_string();
        let creates_vm = lists("VmCreate VmImport VmClone VmRestore VmApply", &call);
        let choices: &[&str] = match field {
            "name" | "node" | "volume" if is_destructive => &["n9", "vol-z"],
            "name" if creates_vm && self.chance(0.7) => return self.new_name(),
            "name" if call.starts_with("Vm") => return self.vm(),
            "name" if call.starts_with("Volume") && call != "VolumeAdd" => &["vol-a", "vol-b"],
            "name" | "new_name" | "user" | "client_key" => return self.new_name(),
            "vm" | "vms" => return self.vm(),
            "object" => return format!("{}{}", self.pick(&["vm/", ""]), self.vm()),
            // Both are refused, so the test's VMs keep their names.
            "rename" => &HIDDEN_VMS,
            "migration" => return self.pick(&objects.migrations),
            "id" if self.chance(0.3) => return self.pick(&objects.migrations),
            "id" => return self.pick(&objects.operations),
            "backup" => return self.pick(&objects.backups),
            "node" | "nodes" | "other_nodes" | "to" | "not_on" => &["n1", "n2", "n3"],
            "volume" | "volumes" | "to_volume" | "from" => &["vol-a"],
            "snapshot" | "rule" | "schedule" | "network" | "remote" | "label" => {
                &["first", "second"]
            }
            "tag" | "tags" => &["shop", "hr"],
            "role" => &["viewer", "operator", "learner"],
            "severity" => &["info", "warn"],
            "bridge" => &[BRIDGE],
            "mac" => &[HIDDEN_MAC, ":"],
            "user_data" => return cloud_config(USER_DATA),
            "password" | "bind_password" | "client_secret" | "keytab" | "keyring" | "token"
            | "recovery_key" => &[SECRET],
            "path" if call.starts_with("Vm") => &[HIDDEN_FILE],
            "path" | "kernel" | "initrd" | "witness" | "directories" => return file("missing"),
            "url" | "takes_over_url" if self.chance(0.5) => return objects.volume_url.clone(),
            "url" | "takes_over_url" => return format!("dir:{}", file("missing")),
            "servers" => return format!("ldaps://{}", objects.server),
            "issuer" => return format!("https://{}", objects.server),
            _ => &["", "two words"],
        };
        self.pick(choices).to_owned()
    }
}
