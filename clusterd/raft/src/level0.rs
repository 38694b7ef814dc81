//! Reads log entries and snapshots that were written before format levels existed (level 0).
//!
//! The JSON is converted in memory each time it is read. No file is rewritten, so a crash cannot leave a node half
//! converted; the old data disappears with normal log compaction. Every function returns `None` for other input.

use cluster_model::{ClusterState, DiskId, Envelope, Issuing, LogIndex, Sha256, json};
use serde_json::{Value, json};

/// The size of an uncompressed P-256 point, which ends a certificate's `subjectPublicKeyInfo`.
const PUBLIC_KEY_BYTES: usize = 65;

/// Converts one of the commands whose format has changed.
pub(crate) fn envelope(json: &[u8]) -> Option<Envelope> {
    let mut envelope: Value = json::decode(json).ok()?;
    let command = envelope.get_mut("command")?.as_object_mut()?;
    let (name, fields) = command.iter_mut().next()?;
    match name.as_str() {
        "init-cluster" => add(fields, "level", json!(0)),
        "register-node" => facts(fields),
        "create-vm" => create_vm(fields),
        "found-trust" => authority(fields.get_mut("authority")?),
        "rotate-authority" => authority(fields),
        _ => None,
    }?;
    json::decode_value(&envelope).ok()
}

/// Converts the state in a snapshot.
pub(crate) fn state(json: &[u8]) -> Option<ClusterState> {
    let mut state: Value = json::decode(json).ok()?;
    add(&mut state, "level", json!(0))?;
    // Replay detects duplicate requests by `answer_order` alone.
    *state.get_mut("answers")? = json!({});
    for node in state.get_mut("nodes")?.as_object_mut()?.values_mut() {
        facts(node)?;
        if let Some(duration_ms) = take(node, "absent_ms")?.as_u64() {
            add(
                node,
                "absence",
                json!({ "since": 0, "duration_ms": duration_ms }),
            )?;
        }
    }
    let volumes = state.get("volumes")?.clone();
    for vm in state.get_mut("vms")?.as_object_mut()?.values_mut() {
        vm_disks(vm, &volumes)?;
    }
    authority(state.pointer_mut("/trust/authority")?)?;
    json::decode_value(&state).ok()
}

/// Converts the level 0 description of an issuing CA, which held its certificate instead of its key's hash.
pub fn level0_issuing(mut issuing: Value) -> Option<Issuing> {
    let certificate = Certificate::parse(take(&mut issuing, "certificate_pem")?.as_str()?)?;
    add(&mut issuing, "key", json!(certificate.key))?;
    json::decode_value(&issuing).ok()
}

fn facts(node: &mut Value) -> Option<()> {
    add(
        node.get_mut("facts")?,
        "levels",
        json!({ "oldest": 0, "newest": 0 }),
    )
}

fn create_vm(fields: &mut Value) -> Option<()> {
    let mut disks = take(fields.get_mut("spec")?, "disks")?;
    for (number, image) in take(fields, "images")?.as_object()? {
        match disks.get_mut(number.parse::<usize>().ok()?) {
            Some(disk) => add(disk, "source", json!({ "image": image }))?,
            // The old release rejected an image without a disk. An invalid disk keeps that outcome.
            None => disks
                .as_array_mut()?
                .push(json!({ "volume": "none", "path": "", "size_bytes": 0 })),
        }
    }
    add(fields, "disks", disks)
}

/// Moves a VM's disks from its spec into records of their own.
fn vm_disks(vm: &mut Value, volumes: &Value) -> Option<()> {
    let created = LogIndex(vm["id"].as_u64()?);
    let (made, images) = (take(vm, "disks_made")?, take(vm, "images")?);
    let since = take(vm, "first_token")?;
    let mut disks = take(vm.get_mut("spec")?, "disks")?;
    for (number, disk) in disks.as_array_mut()?.iter_mut().enumerate() {
        let mut volumes = volumes.as_object()?.values();
        let volume = volumes.find(|volume| volume["name"] == disk["volume"])?;
        *disk = json!({
            "id": DiskId::of(created, number),
            "volume": volume["id"],
            "path": disk["path"],
            "size_bytes": disk["size_bytes"],
            "made": made,
            "image": images[number.to_string()],
            "since": since,
        });
    }
    add(vm, "disks", disks)
}

fn authority(authority: &mut Value) -> Option<()> {
    for root in authority.get_mut("roots")?.as_array_mut()? {
        let certificate = Certificate::parse(root["certificate_pem"].as_str()?)?;
        add(root, "ends_at_ms", json!(certificate.expires_at_ms))?;
    }
    let issuing = level0_issuing(take(authority, "issuing")?)?;
    add(authority, "issuing", json!(issuing))
}

/// Adds a field that level 0 did not have.
fn add(object: &mut Value, key: &str, value: Value) -> Option<()> {
    let replaced = object.as_object_mut()?.insert(key.to_owned(), value);
    replaced.is_none().then_some(())
}

fn take(object: &mut Value, key: &str) -> Option<Value> {
    object.as_object_mut()?.remove(key)
}

/// The values that level 0 stored only inside a CA certificate.
struct Certificate {
    key: Sha256,
    expires_at_ms: u64,
}

impl Certificate {
    /// Reads `validity` and `subjectPublicKeyInfo` (RFC 5280, section 4.1).
    fn parse(pem: &str) -> Option<Certificate> {
        let chain = proto::tls::certificates(pem).ok()?;
        let fields = sequence(sequence(chain.first()?)?.first()?)?;
        let [
            _version,
            _serial,
            _signature,
            _issuer,
            validity,
            _subject,
            key,
            ..,
        ] = &fields[..]
        else {
            return None;
        };
        let not_after = yasna::parse_der(sequence(validity)?.last()?, |time| time.read_utctime());
        let seconds = not_after.ok()?.datetime().unix_timestamp();
        Some(Certificate {
            key: Sha256(proto::tls::sha256(key.last_chunk::<PUBLIC_KEY_BYTES>()?)),
            expires_at_ms: u64::try_from(seconds).ok()? * 1_000,
        })
    }
}

/// Splits a DER sequence into its encoded elements.
fn sequence(der: &[u8]) -> Option<Vec<Vec<u8>>> {
    yasna::parse_der(der, |all| all.collect_sequence_of(|one| one.read_der())).ok()
}
