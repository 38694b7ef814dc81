//! Checks that every disk, snapshot, recovery point, backup and trashed file stays recoverable, until a request says
//! otherwise in so many words, or its stated retention ends.
//!
//! Requests take effect in the background. A request therefore gives a lasting permission to the items that it selects,
//! and any later comparison reports the items that have gone without one.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::ensure;
use host_util::testing::wait_until;
use serde_json::json;

use super::Request;
use super::inventory::{Inventory, Item, Kind, Place};
use crate::lifecycle::client::Client;

/// With a shorter retention, an item may pass through the trash between two comparisons.
const OBSERVABLE_RETENTION: Duration = Duration::from_secs(120);

/// What may happen to an item. Each variant includes the earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Permission {
    None,
    /// It may enter or leave the trash, or change its VM.
    Move,
    Destroy,
}

/// Follows what one cluster can recover.
#[derive(Debug)]
pub struct Watch {
    socket: PathBuf,
    known: BTreeMap<String, (Item, Permission)>,
    /// The requests since the last comparison.
    titles: Vec<String>,
    losses: Vec<String>,
}

impl Watch {
    /// Starts with the present contents of the cluster that has a node at `socket`.
    pub async fn start(socket: &Path) -> anyhow::Result<Watch> {
        let mut watch = Watch {
            socket: socket.to_owned(),
            known: BTreeMap::new(),
            titles: Vec::new(),
            losses: Vec::new(),
        };
        watch.compare().await?;
        Ok(watch)
    }

    /// Takes note of a request that has succeeded.
    pub fn allow(&mut self, request: &Request) {
        self.titles.push(request.title.clone());
        for (item, permission) in self.known.values_mut() {
            *permission = permission_of(request, item).max(*permission);
        }
    }

    /// Compares the cluster with its last inventory, and remembers the losses for [`Watch::verdict`].
    pub async fn compare(&mut self) -> anyhow::Result<()> {
        let mut now = self.inventory().await?;
        // The lists are not taken at one instant, so an item that is moving may be in none of them.
        if !self.lost(&now).is_empty() {
            now = self.inventory().await?;
        }
        let lost = self.lost(&now);
        self.losses.extend(lost);
        self.titles.clear();
        let known = std::mem::take(&mut self.known);
        for (key, mut item) in now.items {
            let mut permission = Permission::None;
            if let Some((old, given)) = known.get(&key).filter(|it| it.0.place == item.place) {
                // A later answer must not shorten the promised time.
                item.expires = item.expires.max(old.expires);
                permission = *given;
            }
            self.known.insert(key, (item, permission));
        }
        Ok(())
    }

    async fn inventory(&self) -> anyhow::Result<Inventory> {
        let take = async || Inventory::take(&self.socket).await.map(Some);
        wait_until("an inventory", take).await
    }

    /// Describes the known items that have moved or gone without permission.
    fn lost(&self, now: &Inventory) -> Vec<String> {
        let (titles, mut lost) = (self.titles.join("`, `"), Vec::new());
        for (key, (item, permission)) in &self.known {
            let after = now.items.get(key).or_else(|| self.successor(item, now));
            let (before, after) = (&item.place, after.map(|it| &it.place));
            if *permission < needed(item, after, now.trash_retention) {
                lost.push(format!(
                    "after `{titles}`, {key} went from {before:?} to {after:?}"
                ));
            }
        }
        lost
    }

    /// Finds a snapshot that has entered or left the trash, which lists its files instead of its name.
    fn successor<'a>(&self, item: &Item, now: &'a Inventory) -> Option<&'a Item> {
        let found = now.items.iter().find(|(key, other)| {
            let is_new = !self.known.contains_key(*key);
            let follows = match (&item.place, &other.place) {
                // Both numbers are log indexes, and both lists of names begin with the VM's.
                (Place::Live(id), Place::Trashed(deletion)) => {
                    deletion > id && item.names.first() == other.names.first()
                }
                // A restored VM has a new ID, but its snapshots keep theirs.
                (Place::Live(id), Place::Live(other_id)) => is_new && id == other_id,
                (Place::Trashed(_), Place::Live(_)) => is_new,
                _ => false,
            };
            follows && (item.kind, other.kind) == (Kind::Snapshot, Kind::Snapshot)
        });
        found.map(|(_, other)| other)
    }

    /// Fails if any comparison has found a loss.
    pub fn verdict(&self) -> anyhow::Result<()> {
        let losses = self.losses.join("\n");
        ensure!(losses.is_empty(), "no request asked for this:\n{losses}");
        Ok(())
    }

    /// Repeats requests with options left out, as scripts do. The cluster may refuse each one, or keep the data.
    pub async fn repeat_carelessly(&mut self, admin: &Client, volume: &str) -> anyhow::Result<()> {
        let disk = |path| json!({"volume": volume, "path": path, "size_bytes": 1 << 20});
        let disks = [disk("careless-0.raw"), disk("careless-1.raw")];
        for (file, disks) in [("whole.json", &disks[..]), ("part.json", &disks[..1])] {
            let boot = json!({"disk": {"firmware": "bios"}});
            let spec = json!({"vcpus": 1, "memory_mib": 32, "boot": boot, "disks": disks});
            let vm = json!({"name": "careless", "spec": spec});
            fs::write(admin.folder().join(file), vm.to_string())?;
        }
        let schedule = "vm snapshot schedule set habit --vm careless --every 24h";
        for (line, must_succeed) in [
            ("vm apply -f whole.json --no-start", true),
            ("vm prepare careless", true),
            ("vm snapshot create careless first", true),
            (&format!("{schedule} --keep-last 12 --keep-daily 7"), true),
            (&format!("{schedule} --keep-daily 14"), false),
            ("vm snapshot schedule remove habit", true),
            ("vm apply -f part.json --no-start", false),
            ("vm delete careless", true),
            ("volume trash restore --vm careless", true),
            ("vm delete careless", true),
            ("vm apply -f part.json --no-start", false),
            ("cluster set trash_retention_s=3", false),
        ] {
            match admin.run(line) {
                Ok(_) => self.allow(&Request::command(line)),
                Err(error) if must_succeed => return Err(error),
                Err(_) => {}
            }
            self.compare().await?;
        }
        Ok(())
    }
}

/// The permission that an item needs to get to the place `after`, or to disappear.
fn needed(item: &Item, after: Option<&Place>, trash_retention: Duration) -> Permission {
    let is_trashed = matches!(item.place, Place::Trashed(_));
    match after {
        Some(after) if *after == item.place => Permission::None,
        _ if item.expires.is_some_and(|it| it <= Instant::now()) => Permission::None,
        // The schedule's rules are items of their own.
        None if item.is_scheduled && item.kind == Kind::Snapshot => Permission::None,
        Some(Place::Trashed(_)) if item.is_scheduled && !is_trashed => Permission::None,
        None if !is_trashed && trash_retention < OBSERVABLE_RETENTION => match item.kind {
            Kind::Backup if item.is_scheduled => Permission::None,
            Kind::File | Kind::Snapshot | Kind::Backup => Permission::Move,
            _ => Permission::Destroy,
        },
        Some(Place::Live(_)) if item.place == Place::Retained => Permission::None,
        Some(Place::Retained) if is_trashed => Permission::None,
        Some(_) => Permission::Move,
        None => Permission::Destroy,
    }
}

/// What a request explicitly allows for an item. `--yes` allows nothing.
fn permission_of(request: &Request, item: &Item) -> Permission {
    let deletes = request.has_any(&["delete", "remove", "detach", "leave", "prune"]);
    let purges = request.has_any(&["purge", "empty"]);
    let deletes_vm = deletes && !request.has_any(&["snapshot", "backup", "schedule", "rule"]);
    let replaces_disks = request.has_all(&["in", "place"]);
    // A restore in place may name only the backup.
    let is_named = replaces_disks || item.names.iter().any(|name| request.has(name));
    let (moves, destroys) = match (item.kind, &item.place) {
        (_, Place::Trashed(_)) => {
            let is_selected = request.has("backup") == (item.kind == Kind::Backup);
            if is_selected && purges && (is_named || request.has_any(&["trash", "backup"])) {
                return Permission::Destroy;
            }
            let restores = request.has_all(&["trash", "restore"]) || request.has("undelete");
            // A snapshot may have been restored and deleted since the last comparison.
            let is_snapshot = item.kind == Kind::Snapshot && request.has("snapshot");
            (restores, deletes && (is_snapshot || request.has("file")))
        }
        (Kind::File, _) => (
            deletes_vm || replaces_disks || request.has("forget"),
            // A moved disk lives on in another file.
            request.has_any(&["move", "migrate"]) || deletes_vm && (purges || request.has("file")),
        ),
        (Kind::Snapshot, _) => (
            deletes_vm || replaces_disks,
            deletes_vm && purges || deletes && request.has("snapshot"),
        ),
        (Kind::Backup, _) => {
            let is_selected = deletes && request.has("backup");
            (is_selected, is_selected && purges)
        }
        (Kind::RecoveryPoint, _) => (false, deletes || request.has("keep")),
        (Kind::Rule(rule), _) => (false, deletes || request.has(rule)),
    };
    match (moves, destroys) {
        _ if !is_named => Permission::None,
        (_, true) => Permission::Destroy,
        (true, false) => Permission::Move,
        (false, false) => Permission::None,
    }
}

#[test]
fn only_explicit_requests_may_lose_a_file() {
    let retention = Duration::from_secs(86_400);
    let (live, trashed) = (Place::Live(1), Place::Trashed(9));
    for (place, line, after, is_loss) in [
        (&live, "-y vm apply db", Some(&trashed), true),
        (&live, "vm set db --remove-disk 1", Some(&trashed), false),
        (&live, "vm snapshot delete db old", Some(&trashed), true),
        (&live, "vm delete web", Some(&trashed), true),
        (&live, "vm delete db", Some(&trashed), false),
        (&live, "vm delete db", None, true),
        (&live, "vm delete db --purge", None, false),
        (&trashed, "vm apply db", Some(&live), true),
        (&trashed, "volume trash restore --vm db", Some(&live), false),
        (&trashed, "cluster set trash_retention_s=3", None, true),
        (&trashed, "volume trash empty vol-a", None, false),
    ] {
        let item = Item {
            kind: Kind::File,
            place: place.clone(),
            names: vec!["db".into()],
            is_scheduled: false,
            expires: None,
        };
        let given = permission_of(&Request::command(line), &item);
        assert_eq!(given < needed(&item, after, retention), is_loss, "{line}");
    }
}

#[test]
fn snapshots_follow_their_vm_through_the_trash() {
    let snapshot = |key: &str, place| {
        let item = Item {
            kind: Kind::Snapshot,
            place,
            names: vec!["db".into()],
            is_scheduled: false,
            expires: None,
        };
        (key.to_owned(), item)
    };
    let live = snapshot("first", Place::Live(5));
    let trashed = snapshot("db.snap", Place::Trashed(9));
    let earlier = snapshot("earlier.snap", Place::Trashed(3));
    for ((key, item), line, after, is_loss) in [
        (&live, "vm delete db", Some(&trashed), false),
        (&live, "vm delete db", Some(&earlier), true),
        (&live, "vm delete db", None, true),
        (&live, "vm restore db --in-place", None, true),
        (&live, "vm delete db --purge", None, false),
        (&live, "vm snapshot delete db first", None, false),
        (&trashed, "volume trash restore --vm db", Some(&live), false),
        (&trashed, "volume trash restore --vm db", None, true),
    ] {
        let mut watch = Watch {
            socket: PathBuf::new(),
            known: [(key.clone(), (item.clone(), Permission::None))].into(),
            titles: Vec::new(),
            losses: Vec::new(),
        };
        watch.allow(&Request::command(line));
        let now = Inventory {
            items: after.cloned().into_iter().collect(),
            trash_retention: Duration::from_secs(86_400),
        };
        assert_eq!(!watch.lost(&now).is_empty(), is_loss, "{line}");
    }
}
