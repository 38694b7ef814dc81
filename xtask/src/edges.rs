//! Checks the source rules of ARCHITECTURE.md: which files may use generated or openraft types, create run permits, use
//! `unsafe`, and open or accept connections. Also checks that tests report skips with `host_util::skip!`.
//!
//! Each rule has an allowlist. An unlisted use is an error, and so is an unused entry.

use anyhow::bail;

use crate::sources::{self, code, is_test};

/// The crates that are boundaries as a whole, and may use generated types anywhere.
const BOUNDARY_CRATES: [&str; 3] = ["cli/src/", "clusterd/web/src/", "proto/src/"];

/// Modules of `proto` that are generated.
const GENERATED: [&str; 4] = ["admin", "broker", "monitor", "peer"];

/// The boundary modules, which convert between messages and the model's types.
const EDGES: &[&str] = &[
    "clusterd/src/api/admin/",
    "clusterd/src/tasks/agent/detour.rs", // probes the links to a source
    "clusterd/src/tasks/agent/executor/ownership.rs", // announces a re-key to a running monitor
    "clusterd/src/resources/net.rs",      // builds the large probe
    "clusterd/src/tasks/agent/handover.rs", // calls the destination and the local monitor
    "clusterd/src/tasks/agent/permit.rs", // the model's permit, on its way to a monitor
    "clusterd/src/tasks/agent/report.rs", // asks the source for its figures
    "clusterd/src/tasks/agent/view.rs",   // a monitor's status, as the model sees it
    "clusterd/src/resources/check/answer.rs",
    "clusterd/src/resources/check/join.rs", // asks members about a host that wants to join
    "clusterd/src/resources/check/links.rs", // probes the other nodes
    "clusterd/src/resources/check/node.rs", // asks the other nodes and the broker
    "clusterd/src/tasks/history/query.rs",  // asks the other nodes for their copies
    "clusterd/src/tasks/history/replication.rs",
    "clusterd/src/tasks/history/sampling.rs", // reads the monitors' counters
    "clusterd/src/api/mail.rs",               // pings the other voters
    "clusterd/src/resources/host/accounts.rs", // describes accounts for the broker, and asks for their keys
    "clusterd/src/resources/host/broker.rs",
    "clusterd/src/resources/host/broker/",
    "clusterd/src/resources/host/certify.rs", // requests fence tests
    "clusterd/src/resources/host/luns.rs",    // the broker's link to the log
    "clusterd/src/resources/host/monitors/",
    "clusterd/src/resources/host/volumes.rs", // asks the broker what it reaches
    "clusterd/src/resources/host/relays.rs",  // configures relays in the broker and machine files
    "clusterd/src/resources/host/storage_paths.rs", // from the log to brokers, monitors and other nodes
    "clusterd/src/subcommands/host_stop.rs",        // a client of its own daemon
    "clusterd/src/subcommands/host_stop/storage.rs",
    "clusterd/src/subcommands/join.rs",
    "clusterd/src/resources/lease/announcement.rs", // calls the peers of a node that has moved
    "clusterd/src/resources/lease/heartbeat.rs",
    "clusterd/src/resources/lease/isolation.rs", // reads heartbeats through other nodes
    "clusterd/src/resources/lease/leader.rs", // a heartbeat becomes the model's, its grant the reply
    "clusterd/src/resources/lease/removal.rs", // calls the voters
    "clusterd/src/resources/lease/report_store.rs", // keeps the monitors' statuses
    "clusterd/src/resources/lease/storage.rs", // lists the running monitors
    "clusterd/src/tasks/load/link_test.rs",   // sends test data to another node
    "clusterd/src/tasks/load/sharing.rs",     // exchanges CPU histories with the leader
    "clusterd/src/member/ceph.rs",            // asks Ceph through other nodes
    "clusterd/src/member/handle.rs",          // asks the leader for what nodes report
    "clusterd/src/node/networks/probes.rs",   // pings the other nodes
    "clusterd/src/node/predecessor.rs",       // asks the broker for a volume's former cluster
    "clusterd/src/tasks/operations/snapshot_reader.rs", // turns the broker's pieces into extents
    "clusterd/src/tasks/operations/source.rs", // reads through another node
    "clusterd/src/resources/host/volume_files.rs", // the client of the broker's file service
    "clusterd/src/resources/host/volume_files/",
    "clusterd/src/subcommands/local_client.rs", // connects to the local daemon
    "clusterd/src/api/peer_service.rs",
    "clusterd/raft/src/",
    "clusterd/src/subcommands/recover.rs", // a client of its own daemon
    "clusterd/src/subcommands/recover/quorum.rs", // asks the other survivors
    "clusterd/src/tasks/remote/",
    "clusterd/src/api/remote_service.rs",
    "clusterd/src/tasks/replica/blocks.rs", // the broker's and the remote's streams of blocks
    "clusterd/src/tasks/replica/differences.rs",
    "clusterd/src/tasks/replica/checksums.rs",
    "clusterd/src/tasks/replica/verifier.rs",
    "clusterd/src/tasks/replica/pass.rs",
    "clusterd/src/tasks/replica/receiver.rs",
    "clusterd/src/resources/trust/exchange.rs",
    "clusterd/src/resources/trust/renewal.rs", // calls the signing nodes
    "monitor-core/src/control.rs",
    "monitor-core/src/control/fill.rs",
    "monitor-core/src/control/send_request.rs",
    "monitor-core/src/monitor/status.rs",
    "storage-broker/src/copies.rs",
    "storage-broker/src/daemon.rs",
    "storage-broker/src/daemon/",
    "storage-broker/src/files.rs",
    "storage-broker/src/fuzzing.rs",
    "storage-broker/src/heartbeats.rs",
    "storage-broker/src/images.rs", // RPCs that carry disk contents
    "storage-broker/src/luns.rs",
    "storage-broker/src/luns/",
    "storage-broker/src/offline/credentials.rs", // makes an account
    "storage-broker/src/sessions.rs",            // takes an account
    "storage-broker/src/sessions/volume.rs",     // answers probes and adoptions
    "storage-broker/src/parse.rs",               // validates requests
    "storage-broker/src/snapshots.rs",           // RPCs that carry snapshot contents
    "storage-broker/src/snapshots/blocks.rs",
];

/// Other modules that may use generated types.
const GENERATED_INSIDE: &[&str] = &[
    // These use a monitor's measurements unchanged; separate types would have the same fields.
    "clusterd/src/member/measurements.rs",
    "clusterd/src/tasks/agent/summary.rs",
    "clusterd/src/resources/lease/report.rs",
    // These evaluate the findings of the broker and monitors, field by field.
    "clusterd/src/resources/check.rs",
    "clusterd/src/resources/check/bridges.rs",
    "clusterd/src/resources/check/confinement.rs",
];

/// An operation that only listed files may perform.
struct Confined {
    /// Describes a file that contains one of the marks.
    does: &'static str,
    marks: &'static [&'static str],
    /// Files, and directories with a trailing `/`.
    places: &'static [&'static str],
}

const CONFINED: [Confined; 5] = [
    Confined {
        does: "names openraft's types",
        marks: &["openraft::"],
        places: &["clusterd/raft/src/"],
    },
    Confined {
        does: "makes a run permit",
        marks: &["RunPermit::new("],
        places: &[
            "cluster-model/src/node/flow/proofs.rs", // a node's, out of claim, confirm and the applied entry
            "monitor-core/src/monitor/run.rs",       // a monitor's, out of what its node sent
        ],
    },
    Confined {
        does: "allows `unsafe`",
        marks: &["allow(unsafe_code"],
        places: &[
            "clusterd/src/resources/check/kvm.rs", // one ioctl of /dev/kvm
            "clusterd/src/resources/host/reserved_ports/peer_lock.rs", // SO_LOCK_FILTER
            "clusterd/src/base/watchdog_device.rs", // watchdog ioctls
            "migration-core/rdma/src/verbs.rs",    // libibverbs, and all below it
            "migration-core/src/socket_options.rs", // TCP_INFO and two setters, generated by nix
            "storage/disk/src/aio.rs",             // Linux AIO, below it
            "storage/disk/src/lun/buffers.rs",     // shared memory
            "storage/lun-server/src/scsi.rs",      // SG_IO and BLKDISCARD, below it
            "storage/rbd/src/ffi.rs",              // librados and librbd, and all below it
            "vmm/src/confine/privileges.rs",       // capabilities, descriptors
            "vmm/src/tap.rs",                      // a tap's ioctls, and bpf(2) below it
            "vmm/src/async_fd.rs",                 // descriptors that the runtime watches
            "vmm/src/builtin/kvm.rs",              // KVM's ioctls, and all below it
            "vmm/src/builtin/memory.rs",           // `madvise` on the guest's memory
            "vmm/src/builtin/userfault.rs",        // userfaultfd's system calls
            "vmm/src/builtin/usermode.rs", // a guest's code on threads of this process, and all below it
        ],
    },
    Confined {
        does: "makes connections",
        marks: &[
            "TcpStream::connect",
            "TcpSocket::new",
            "UdpSocket::bind",
            "UnixStream::connect",
            "Endpoint::from",
            "connect_timeout(",
        ],
        places: &[
            "clusterd/src/clients/ldap/server.rs", // to directory servers
            "clusterd/src/resources/host/monitors/snapshots.rs", // hands a monitor its files
            "clusterd/src/resources/host/reserved_ports.rs", // hands a monitor its storage connections
            "clusterd/src/resources/host/watchdog/holder.rs", // to the watchdog holder
            "clusterd/src/subcommands/local_client.rs",      // the daemon of this host
            "clusterd/src/resources/net.rs",                 // between nodes
            "migration-core/src/net.rs",                     // memory channels
            "migration-core/src/tls/kernel.rs",              // tests kernel TLS on loopback
            "proto/src/unix.rs",                             // to a socket of the same host
            "storage/disk/src/dialer.rs",                    // to storage
            "storage/smb/src/socket.rs",                     // to SMB and Kerberos servers
            "vmm/src/passed_files.rs",                       // passes a monitor its taps
            "vmm/src/tap/relay.rs", // to the NAT network of a local cluster
            "clusterd/web/src/download.rs", // to image servers
            "cli/src/",             // a client
        ],
    },
    Confined {
        does: "listens for connections, or accepts them",
        marks: &["Listener::bind", "Listener::from_std", "listener.accept()"],
        places: &[
            "clusterd/src/resources/host/networks.rs", // only tests whether an address can be bound
            "clusterd/src/resources/host/migration_ports.rs", // probes for a free port
            "clusterd/src/tasks/file_restore/appliance.rs", // a backup's disks, for the disposable VM
            "clusterd/src/api/metrics.rs",                  // the metrics port
            "clusterd/src/node/networks.rs",                // binds it on further cluster networks
            "clusterd/src/node/start.rs",                   // binds the node's port
            "clusterd/src/resources/net/tls_listener.rs",   // accepts on the node's port
            "migration-core/src/net.rs",                    // memory channels
            "migration-core/src/tls/kernel.rs",             // tests kernel TLS on loopback
            "monitor-core/src/monitor/migration/listeners.rs", // their ports
            "proto/src/unix.rs",                            // sockets for the same host
            "storage/disk/src/nfs/scripted_server.rs",      // for tests
            "storage/nfs-server/src/lib.rs",                // NFS
            "storage-broker/src/export/listener.rs",        // NBD
            "storage-broker/src/relay.rs",                  // redirected storage I/O
            "vmm/src/qemu_process/sockets.rs", // QEMU's multifd channels, inside its sandbox
            "cli/src/",                        // local clusters and the screen proxy
        ],
    },
];

/// Checks all rules.
pub fn run() -> anyhow::Result<()> {
    let files = sources::production()?.into_iter();
    let files = files.filter(|(path, _)| !is_test(path));
    let sources = Vec::from_iter(files.map(|(path, text)| (path, code(&text))));
    let doing = |does: &dyn Fn(&str) -> bool| -> Vec<&str> {
        let found = sources.iter().filter(|(_, text)| does(text));
        found.map(|(path, _)| path.as_str()).collect()
    };
    let mut naming = doing(&names_generated);
    naming.retain(|path| !BOUNDARY_CRATES.iter().any(|it| path.starts_with(it)));
    let mut wrong = compare(
        &naming,
        &[EDGES, GENERATED_INSIDE].concat(),
        "names generated types",
    );
    for rule in &CONFINED {
        let found = doing(&|text| rule.marks.iter().any(|mark| text.contains(mark)));
        wrong.extend(compare(&found, rule.places, rule.does));
    }
    wrong.extend(skips()?);
    if wrong.is_empty() {
        println!(
            "edges: {} files outside the boundary use generated types; {} allowlists match",
            GENERATED_INSIDE.len(),
            CONFINED.len()
        );
        return Ok(());
    }
    bail!("{}", wrong.join("\n"))
}

/// Reports unlisted uses and unused list entries.
fn compare(found: &[&str], known: &[&str], does: &str) -> Vec<String> {
    let new = found
        .iter()
        .filter(|path| !known.iter().any(|place| path.starts_with(place)))
        .map(|path| format!("{path} {does} but is not in the allowlist; see xtask/src/edges.rs"));
    let gone = known
        .iter()
        .filter(|place| !found.iter().any(|path| path.starts_with(*place)))
        .map(|place| {
            format!(
                "{place} is listed in xtask/src/edges.rs but no longer {does}; remove the entry"
            )
        });
    new.chain(gone).collect()
}

/// Reports tests that print a skip message without the macro, whose format the test runner counts.
fn skips() -> anyhow::Result<Vec<String>> {
    let mut files = sources::read(sources::production_crates().chain(["tests"]))?;
    // This file defines the macro.
    files.remove("support/host-util/src/testing.rs");
    let by_hand = files.iter().filter(|(_, text)| text.contains("\"SKIPPED"));
    Ok(by_hand
        .map(|(path, _)| format!("{path} prints its own skip message; use `host_util::skip!`"))
        .collect())
}

/// Whether the text names a generated module such as `proto::admin`, also inside an import group.
fn names_generated(text: &str) -> bool {
    let is_generated = |path: &str| {
        let first = sources::words(path).next();
        first.is_some_and(|module| GENERATED.contains(&module))
    };
    text.match_indices("proto::").any(|(at, found)| {
        let whole = text[..at]
            .chars()
            .next_back()
            .is_none_or(|before| !before.is_alphanumeric() && before != '_');
        let rest = &text[at + found.len()..];
        whole
            && match rest.strip_prefix('{') {
                Some(group) => in_braces(group).into_iter().any(is_generated),
                None => is_generated(rest),
            }
    })
}

/// Splits an import group at its top-level commas.
fn in_braces(group: &str) -> Vec<&str> {
    let (mut depth, mut from, mut parts) = (0, 0, Vec::new());
    for (at, c) in group.char_indices() {
        match c {
            '{' => depth += 1,
            '}' if depth == 0 => {
                parts.push(&group[from..at]);
                break;
            }
            '}' => depth -= 1,
            ',' if depth == 0 => {
                parts.push(&group[from..at]);
                from = at + 1;
            }
            _ => {}
        }
    }
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_modules_are_found_in_any_import() {
        assert!(names_generated("use proto::admin::VmView;"));
        assert!(names_generated("use proto::{clock, peer::{A, B}, tls};"));
        assert!(names_generated("let x: proto::monitor::Phase;"));
        assert!(names_generated("use proto::broker as b;"));
        assert!(!names_generated(
            "use host_util::clock; use proto::{tls::{self}, token};"
        ));
        assert!(!names_generated("use cluster_proto::admin;"));
        assert!(!names_generated("use proto::monitored;"));
        assert!(!names_generated("use proto::tls::{peer, admin};"));
    }

    #[test]
    fn tests_and_comments_are_ignored() {
        let text = "//! proto::admin\nfn a() {}\n    // proto::peer\n#[cfg(test)]\nmod tests {\n use proto::admin;\n}\n";
        assert_eq!(code(text), "fn a() {}");
        let text = "#[cfg(test)]\nmod tests;\nuse proto::admin;\n#[cfg(test)]\nmod tests {\n}\n";
        assert!(names_generated(&code(text)));
    }

    #[test]
    fn a_list_can_only_shrink() {
        assert!(compare(&["a.rs", "b/c.rs"], &["a.rs", "b/"], "breaks it").is_empty());
        let new = compare(&["a.rs", "b/c.rs"], &["a.rs"], "breaks it");
        assert!(new[0].starts_with("b/c.rs breaks it"), "{new:?}");
        let gone = compare(&["a.rs"], &["a.rs", "b/"], "breaks it");
        assert!(gone[0].starts_with("b/ is listed"), "{gone:?}");
    }
}
