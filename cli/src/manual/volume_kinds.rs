//! Generates the comparison of volume kinds from the capabilities that the cluster's rules use.

use std::fmt::Write;

use cluster_model::FenceClass;
use cluster_model::replicated::state::Capabilities;

use super::check_page;

/// Each kind's label, guide, address, best fence class, and whether a guest's discard frees space.
#[rustfmt::skip]
const KINDS: [(&str, &str, &str, FenceClass, &str); 7] = [
    ("NFS", "storage.md#add-an-nfs-export", "nfs://HOST/EXPORT", FenceClass::GidToken, "no"),
    ("SMB", "smb.md", "smb://SERVER/SHARE", FenceClass::SmbSession, "yes"),
    ("RBD", "ceph.md", "rbd:POOL", FenceClass::RbdBlocklist, "yes"),
    ("LUN", "san.md", "lun:/PATH", FenceClass::Reservation, "yes"),
    ("Directory", "storage.md#directories", "dir:/PATH", FenceClass::Time, "yes"),
    ("Device", "storage.md#block-devices", "dev:/PATH", FenceClass::None, "no"),
    ("Fenced device", "san.md#fence-a-whole-device", "dev:/PATH?fence=scsi-pr", FenceClass::Reservation, "no"),
];

type Feature = fn(Capabilities, FenceClass) -> bool;

const FEATURES: [(&str, Feature); 7] = [
    (
        "Fails over without a watchdog or fence agent",
        |_, fence| fence.is_enforced(),
    ),
    (
        "Many disks, images, snapshots, backups, resizing and trash",
        |it, _| it.has_files,
    ),
    ("Redirected I/O", |it, _| it.can_redirect),
    ("Shared between clusters", |it, _| it.can_share),
    ("`--on-lease-loss run-until-fenced`", |_, fence| {
        fence.stores_tokens()
    }),
    ("Needs credentials", |it, _| it.has_account),
    ("I/O passes through the storage broker", |it, _| {
        it.needs_broker
    }),
];

#[test]
fn the_volume_kinds_are_current() {
    let mut page = String::from(
        "The table assumes that the storage passes the test in `volume add`. See also [Choose storage](../how-to/storage.md#choose-storage).\n\n",
    );
    let mut row = |label: &str, cells: [String; KINDS.len()]| {
        writeln!(page, "| {label} | {} |", cells.join(" | ")).unwrap();
    };
    row(
        "",
        KINDS.map(|(name, guide, ..)| format!("[{name}](../how-to/{guide})")),
    );
    row("---", KINDS.map(|_| "---".into()));
    row("Address", KINDS.map(|(_, _, url, ..)| format!("`{url}`")));
    row(
        "Best fence class",
        KINDS.map(|(.., fence, _)| format!("`{}`", fence.as_str())),
    );
    for (label, has) in FEATURES {
        let cells = KINDS.map(|(_, _, url, fence, _)| has(Capabilities::of(url, fence), fence));
        row(label, cells.map(|it| if it { "yes" } else { "no" }.into()));
    }
    row(
        "Discard frees space",
        KINDS.map(|(.., discard)| discard.into()),
    );
    check_page(
        "docs/reference/volume-kinds.md",
        "Volume kinds",
        "cli/src/manual/volume_kinds.rs",
        &page,
    );
}
