//! One of the two clusters, with the points and the cluster backups that it is known to have.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use anyhow::{Context, bail, ensure};
use clusterctl::local::relay::Relay;
use proto::admin::VmBackupRequest;
use serde_json::Value;

use super::VM;
use super::model::{Hardware, State};
use super::points::Point;
use crate::lifecycle::advice::{Administrator, Choice, UNKNOWN_TOKEN};
use crate::lifecycle::client::{Client, CommandError, items, text};
use crate::lifecycle::cluster::Cluster;
use crate::lifecycle::export::Export;
use crate::lifecycle::guest;
use crate::lifecycle::model::Mismatch;
use crate::lifecycle::stored_file::{DEFINITIONS, StoredFile};
use crate::pair::NAMES;

pub struct Site {
    pub cluster: Cluster,
    relay: Relay,
    /// By name.
    pub points: BTreeMap<String, Point>,
    /// Oldest first. The first is older than the VM.
    pub backups: Vec<SavedState>,
}

/// A backup of the cluster's state.
#[derive(Clone)]
pub struct SavedState {
    pub file: String,
    /// The result of [`Site::disk_files`] at that time.
    pub disk_files: Vec<String>,
    pub is_of_replica: bool,
}

impl SavedState {
    /// Whether a restore finds the VM's present definition: on a volume that both lists of disks use.
    pub fn shares_volume_with(&self, files: &[String]) -> bool {
        let is_used = |own: &String| {
            let volume = own.split(':').next();
            files.iter().any(|it| it.split(':').next() == volume)
        };
        self.disk_files.iter().any(is_used)
    }
}

/// Pairs the sites, and lets each use the other's volumes.
pub fn pair(sites: &[Site; 2], volumes: &[&str]) -> anyhow::Result<()> {
    let ([east, west], volumes) = (NAMES, volumes.join(","));
    let invite = format!("remote add {west} --volume {volumes}");
    let invitation = sites[0].client().run(&invite)?;
    let token = text(&invitation, "token");
    let accept = format!("remote add {east} {token} --volume {volumes}");
    sites[1].client().query(&accept)?;
    for client in sites.iter().map(Site::client) {
        client.eventually(|| {
            let remotes = client.query("remote list")?;
            ensure!(remotes[0]["state"] == "online", "not online: {remotes}");
            Ok(())
        })?;
    }
    Ok(())
}

/// Returns the state that has the hardware in the output of `vm show`.
pub fn state_of<'s>(view: &Value, expected: &'s [State]) -> Result<&'s State, Mismatch> {
    let found = Hardware::of(view);
    let state = expected.iter().find(|it| it.hardware == found);
    state.ok_or_else(|| {
        let expected: Vec<&Hardware> = expected.iter().map(|it| &it.hardware).collect();
        let name = text(view, "name");
        Mismatch(format!("{name} has {found:?} instead of {expected:?}"))
    })
}

impl Site {
    /// Starts the site with this number in a subdirectory of `folder`.
    pub fn start(number: usize, programs: &Path, folder: &Path, nodes: u8) -> anyhow::Result<Site> {
        let folder = folder.join(NAMES[number]);
        fs::create_dir(&folder)?;
        let (mut cluster, relay) = Cluster::start_relayed(programs, &folder, nodes)?;
        cluster.client.label = format!("{}: ", NAMES[number]);
        // The run kills more often than a cluster tolerates by default.
        let tolerate = "cluster set losses_max=200 crashes_max=200";
        cluster.client.query(tolerate)?;
        Ok(Site {
            cluster,
            relay,
            points: BTreeMap::new(),
            backups: Vec::new(),
        })
    }

    pub fn client(&self) -> &Client {
        &self.cluster.client
    }

    /// The output of `vm show`.
    pub fn view(&self, vm: &str) -> anyhow::Result<Value> {
        self.client().query(&format!("vm show {vm}"))
    }

    /// The output of `vm show`, if the site has the replicated VM.
    pub fn find_vm(&self) -> anyhow::Result<Option<Value>> {
        let mut views = self.client().list("vm list")?.into_iter();
        Ok(views.find(|it| it["name"] == VM))
    }

    /// The output of `replica show`.
    pub fn replica(&self) -> anyhow::Result<Value> {
        self.client().query(&format!("replica show {VM}"))
    }

    /// The points that the site lists, oldest first.
    pub fn listed_points(&self) -> anyhow::Result<Vec<Value>> {
        let view = self.client().eventually(|| self.replica())?;
        Ok(items(&view, "points").to_vec())
    }

    /// The VM's disks as `VOLUME:FILE`; none if the site lacks the VM.
    pub fn disk_files(&self) -> anyhow::Result<Vec<String>> {
        let view = self.find_vm()?.unwrap_or_default();
        let file = |disk: &Value| format!("{}:{}", text(disk, "volume"), text(disk, "path"));
        Ok(items(&view, "disks").iter().map(file).collect())
    }

    pub fn save_state(&mut self) -> anyhow::Result<()> {
        let file = format!("state-{:08x}", rand::random::<u32>());
        let create = format!("cluster backup create --to {file}");
        self.client().run(&create)?;
        let view = self.find_vm()?.unwrap_or_default();
        let state = SavedState {
            file,
            disk_files: self.disk_files()?,
            is_of_replica: view["replica_of"].is_string(),
        };
        self.backups.push(state);
        Ok(())
    }

    /// Loses every node, and restores a backup. The relay must not answer for the lost nodes, or the restore is refused.
    pub fn rebuild_from(&mut self, file: &str) -> anyhow::Result<()> {
        let local = &self.cluster.local;
        let mut lost = local.plan.relay_pairs(local.nodes.len() as u8);
        lost.retain(|(_, back)| local.nodes[1..].iter().any(|it| it.address == *back));
        for (front, _) in &lost {
            self.cluster.runtime.block_on(self.relay.close(*front));
        }
        self.cluster.restore_first_node(file)?;
        for (front, back) in lost {
            let _runtime = self.cluster.runtime.enter();
            self.relay.open(front, back)?;
        }
        self.cluster.join_other_nodes()
    }

    /// Cuts this site's end of the links to the other.
    pub fn cut_from(&self, other: &Site) {
        for own in &self.cluster.local.nodes {
            for other in &other.cluster.local.nodes {
                self.relay.cut(own.address.ip(), other.address.ip());
            }
        }
    }

    pub fn heal(&self) {
        self.relay.heal_all();
    }

    /// Starts or exports a VM. The first time after a recovery, that may hold it until its disks are accepted.
    pub fn claim_disks<T>(&self, claim: impl Fn() -> anyhow::Result<T>) -> anyhow::Result<T> {
        claim().or_else(|error| match error.downcast_ref() {
            Some(CommandError { message, .. }) if message.contains(UNKNOWN_TOKEN) => {
                Administrator::default().follow(self.client(), message, VM, Choice::KeepVm)?;
                claim()
            }
            _ => Err(error),
        })
    }

    /// Follows the advice of a restored site that cannot tell whether a reusable file name is still the VM's.
    pub fn accept_doubted_disks(&self, message: &str) -> anyhow::Result<()> {
        if message.contains("may have been given to another VM") {
            Administrator::default().follow(self.client(), message, VM, Choice::KeepVm)?;
        }
        Ok(())
    }

    /// Exports a stopped VM, which must be in one of the expected states, and returns that moment too.
    pub fn open(
        &self,
        vm: &str,
        expected: &[State],
        may_be_damaged: bool,
    ) -> anyhow::Result<(Export, State)> {
        let state = state_of(&self.view(vm)?, expected)?;
        let export = self.claim_disks(|| Export::open(&self.cluster, vm, state.disks.len()))?;
        let moment = state.compare(&export.read_all()?, may_be_damaged);
        Ok((export, moment.with_context(|| format!("VM {vm}"))?))
    }

    /// Reads from a VM's file how many writes its guest has made at least.
    pub fn guest_writes(&self, view: &Value) -> anyhow::Result<u64> {
        let disk = &view["disks"][Hardware::of(view).journal_disk()];
        guest::peek_writes(&self.cluster.disk_file(disk)?)
    }

    /// Waits until a VM runs with the hardware of one of the expected states, and its guest writes.
    pub fn wait_for_guest(&self, vm: &str, expected: &[State]) -> anyhow::Result<()> {
        let mut first_seen = None;
        let checked = self.client().eventually(|| {
            let view = self.view(vm)?;
            ensure!(view["state"] == "running", "{vm} does not run: {view}");
            let boots = state_of(&view, expected).map(State::boots);
            if matches!(boots, Ok(true)) {
                let now = self.guest_writes(&view)?;
                let has_written = *first_seen.get_or_insert(now) != now;
                ensure!(has_written, "the guest of {vm} does not write");
            }
            Ok(boots)
        });
        checked??;
        Ok(())
    }

    /// Reads the disks of a point, without the zeroes at their ends. Returns `None` if it has expired meanwhile.
    pub fn read_point(&self, point: &str) -> anyhow::Result<Option<Vec<Vec<u8>>>> {
        // A new fencing token or a restarting broker interrupts the stream.
        self.client().eventually(|| {
            let read = async {
                tokio::time::timeout(self.client().patience, self.stream_point(point)).await?
            };
            let read = self.cluster.runtime.block_on(read);
            let is_other = |it: &Value| it["name"] != point;
            if read.is_err() && self.listed_points()?.iter().all(is_other) {
                return Ok(None);
            }
            read.map(Some)
                .with_context(|| format!("cannot read {point}"))
        })
    }

    async fn stream_point(&self, point: &str) -> anyhow::Result<Vec<Vec<u8>>> {
        let mut api = self.cluster.local.connect_socket(0).await?.api;
        let mut disks = Vec::new();
        loop {
            let request = VmBackupRequest {
                name: VM.into(),
                snapshot: point.into(),
                disk: disks.len() as u32,
                ..VmBackupRequest::default()
            };
            let mut parts = match api.vm_backup(request).await {
                Ok(parts) => parts.into_inner(),
                Err(status) if status.message().contains("has no disk") => return Ok(disks),
                Err(status) => bail!(status),
            };
            let mut data: Vec<u8> = Vec::new();
            loop {
                let part = parts.message().await?.context("the stream has no end")?;
                if part.end {
                    break;
                }
                let gap_bytes = (part.offset as usize).saturating_sub(data.len());
                data.extend_from_slice(&vec![0; gap_bytes]);
                data.extend_from_slice(&part.data);
            }
            disks.push(data);
        }
    }

    /// Deletes the points of the chosen kinds.
    pub fn delete_points(&mut self, is_chosen: fn(&str) -> bool) -> anyhow::Result<()> {
        for point in self.listed_points()? {
            let name = text(&point, "name");
            if is_chosen(text(&point, "kind")) {
                let delete = format!("vm snapshot delete {VM} {name}");
                self.client().run(&delete)?;
                self.points.remove(name);
            }
        }
        Ok(())
    }

    pub fn wait_for_merges(&self) -> anyhow::Result<()> {
        let (client, list) = (self.client(), format!("vm snapshot list {VM} --all"));
        client.eventually(|| {
            let mut snapshots = client.list(&list)?;
            snapshots.retain(|it| it["deleting"] == true);
            ensure!(snapshots.is_empty(), "{VM} is merging {snapshots:?}");
            Ok(())
        })
    }

    /// Waits until the definition on each of the VM's volumes has its disks, role and points. Unless a merge is being held,
    /// it must name no other point.
    pub fn wait_for_definitions(&self, is_merging: bool) -> anyhow::Result<()> {
        let disks = |it: &Value| -> Vec<[Value; 2]> {
            let disks = items(&it["spec"], "disks").iter();
            let file = |it: &Value| [it["path"].clone(), it["size_bytes"].clone()];
            disks.map(file).collect()
        };
        let is_point = |word: &&str| {
            let prefixes = ["point-", "unreplicated-", "unverified-"];
            prefixes.iter().any(|it| word.starts_with(it))
        };
        self.client().eventually(|| {
            let (view, replica) = (self.view(VM)?, self.replica()?);
            let (points, newest) = (items(&replica, "points"), text(&replica, "newest_point_at"));
            let listed: BTreeSet<&str> = points.iter().map(|it| text(it, "name")).collect();
            for disk in items(&view, "disks") {
                let file = StoredFile {
                    name: format!("{DEFINITIONS}{}.json", text(&view["spec"], "uuid")),
                    ..self.cluster.disk_file(disk)?
                };
                let stored = String::from_utf8(file.read()?)?;
                let named: BTreeSet<&str> = stored.split('"').filter(is_point).collect();
                let parsed: Value = serde_json::from_str(&stored)?;
                // Older builds store no role.
                let record = &parsed["role"]["replicated"]["record"];
                let stored_at = proto::instant::utc(record["point_at_ms"].as_u64().unwrap_or(0));
                ensure!(
                    disks(&parsed) == disks(&view)
                        && (record.is_null()
                            || newest.starts_with(stored_at.trim_end_matches('Z')))
                        && (named == listed || (is_merging && named.is_superset(&listed))),
                    "{file} lacks the present disks and role, or the points {listed:?}: {stored}"
                );
            }
            Ok(())
        })
    }

    /// Waits until every file on the volumes belongs to a VM.
    pub fn check_leaks(&self) -> anyhow::Result<()> {
        for volume in self.cluster.stores().into_keys() {
            self.client().eventually(|| {
                let mut files = self.client().list(&format!("volume files {volume}"))?;
                files.retain(|it| it["state"] != "disk");
                ensure!(files.is_empty(), "{volume} keeps {}", Value::from(files));
                Ok(())
            })?;
        }
        Ok(())
    }
}
