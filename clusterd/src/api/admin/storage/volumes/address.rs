//! The API call that changes a volume's address or credentials.

use cluster_model::{ClusterState, Command, FenceClass, Outcome, Volume, VolumeKind};
use proto::admin::{VolumeSetRequest, VolumeView};
use proto::broker::ProbeVolumeRequest;
use storage_disk::volume::{NfsTls, VolumeAddress};
use tonic::{Code, Status};

use super::definition_files::{FileSizes, file_sizes};
use super::luns;
use super::{broker_failed, check_probe};
use crate::api::admin::error::{invalid, rejected, status};
use crate::api::admin::principal::Principal;
use crate::api::admin::service::{AdminService, ChangeRequest, parse_change, volume_named};
use crate::api::admin::storage::credentials;
use crate::api::admin::storage::volume_security::Security;
use crate::api::admin::{consent, views};
use crate::resources::host::broker::Broker;
use crate::resources::host::certify::{USUAL, certify};

fn refuse(message: String) -> Status {
    status(Code::FailedPrecondition, "E-VOLUME", message)
}

impl AdminService {
    /// Checks that the new address leads to the whole volume, tests its fence there, and records it.
    pub(in crate::api::admin) async fn volume_set(
        &self,
        principal: &Principal,
        mut request: VolumeSetRequest,
    ) -> Result<VolumeView, Status> {
        let change = parse_change(principal, request.change.clone())?;
        let state = self.cluster_state()?;
        let known = volume_named(&state, &request.name)?;
        if let Some((_, Outcome::Volume(_))) = self.answered(&change)? {
            if request.credentials.is_some()
                && let Some(account) = credentials::parse(&known.url, request.credentials)?
            {
                self.record_account(&change, known.id, &account).await?;
            }
            return Ok(views::volume(&state, known));
        }
        if request.protected_cache.is_some() || request.compresses.is_some() {
            return self.declare(&change, known, request).await;
        }
        if request.external || !request.served_by.is_empty() {
            return self.set_servers(&change, known, request).await;
        }
        if request.all_nodes || !request.nodes.is_empty() {
            return self.set_nodes(&change, (&state, known), request).await;
        }
        if request.url.is_empty() && (request.mount_in_clear || !request.tls_ca.is_empty()) {
            request.url.clone_from(&known.url);
        }
        if request.url.is_empty() {
            return self.replace_credentials(&change, known, request).await;
        }
        let security = new_security(known, &request)?.at_level(state.level);
        let is_same =
            security.url == known.url || user_text::volume::url(&request.url) == known.url;
        if is_same && request.credentials.is_some() {
            return self.replace_credentials(&change, known, request).await;
        }
        let relocatable = state.check_new_address(known, &security.url);
        relocatable.map_err(|rejection| rejected(&state, &rejection))?;

        let (mut broker, owner) = (self.backend.broker()?, state.volume_owner(known.id));
        // The stored secret is never shown to another address.
        let given = credentials::parse(&security.url, request.credentials.clone())?;
        if let Some(account) = &given {
            let signed_in = credentials::sign_in(&broker, &security.url, account, true).await?;
            broker = broker.with_route(known.id, signed_in.relay.unwrap_or_default());
        }
        let probe = ProbeVolumeRequest {
            url: security.url.clone(),
            cluster_id: owner.cluster.clone(),
            broker_uid: owner.broker_uid,
            tls_ca: security.authority.clone().unwrap_or_default(),
            ask_tls: false,
            root_in_clear: request.mount_in_clear,
        };
        let probe = broker.probe_volume(probe).await;
        let probe = probe.map_err(|error| broker_failed(&error))?;
        let is_block = luns::device_of(&known.url).is_some();
        if probe.reachable && !known.is_device() && is_block && probe.volume_uuid != known.uuid {
            return Err(refuse(format!(
                "{} is not volume {}: its label is missing or belongs to another volume",
                security.url, known.name
            )));
        }
        if probe.reachable && !is_block && probe.volume_uuid != known.uuid {
            return Err(refuse(format!(
                "{} is not volume {}: its .baton-volume.json is missing or belongs to another volume; check the address, and copy hidden files too",
                security.url, known.name
            )));
        }
        check_probe(&security.url, &owner.cluster, owner.broker_uid, &probe)?;
        // The probe has added the device's identifier.
        if let Some(problem) = state.passed_lun_conflict(&probe.url) {
            return Err(invalid(cluster_model::worded(&problem)));
        }
        let moved = Volume {
            url: if request.mount_in_clear || is_block {
                probe.url
            } else {
                security.url
            },
            tls_ca: security.authority,
            redirected: Default::default(),
            ..known.clone()
        };
        if !known.is_device() {
            let files = if is_block {
                luns::scan_moved(&broker, &state, &moved).await?
            } else {
                let files = file_sizes(&broker, &state, &moved).await;
                files.map_err(|error| refuse(format!("cannot list {}: {error}", moved.url)))?
            };
            // A listing can take minutes, in which the old address may have gained files.
            let state = self.state();
            check_complete(&state, &moved, &files)?;
            if !request.abandon_missing_files {
                check_unused_files(&state, &moved, &files)?;
            }
        }
        let (fence, settle_ms, report) = if is_block {
            luns::certify_moved(&broker, &state, (known, &moved)).await?
        } else {
            certify_copy(&broker, &state, &moved).await?
        };
        let command = Command::RelocateVolume {
            volume: moved.id,
            url: moved.url,
            tls_ca: moved.tls_ca,
            fence,
            settle_ms,
        };
        self.propose(&change, command).await?;
        if let Some(account) = given {
            self.record_account(&change, known.id, &account).await?;
        }
        let state = self.cluster_state()?;
        let view = VolumeView {
            report,
            ..views::volume(&state, volume_named(&state, &request.name)?)
        };
        Ok(self.with_new_key(view).await)
    }

    /// Records new credentials, once they have written to the volume.
    async fn replace_credentials(
        &self,
        change: &ChangeRequest<'_>,
        known: &Volume,
        request: VolumeSetRequest,
    ) -> Result<VolumeView, Status> {
        let given = request
            .credentials
            .map(|it| credentials::parse(&known.url, Some(it)));
        let Some(account) = given.transpose()?.flatten() else {
            return Err(invalid("specify a new address (--url) or new credentials"));
        };
        let broker = self.backend.broker()?;
        let signed_in = credentials::sign_in(&broker, &known.url, &account, true).await?;
        if signed_in
            .probe
            .is_none_or(|it| it.volume_uuid != known.uuid)
        {
            return Err(refuse(format!(
                "this account does not find volume {} at {}",
                known.name, known.url
            )));
        }
        self.record_account(change, known.id, &account).await?;
        let view = VolumeView {
            report: "the nodes now sign in with the new credentials\n".into(),
            ..views::volume(&self.state(), known)
        };
        Ok(self.with_new_key(view).await)
    }
}

/// Returns a volume's fence class, settle time and report at its new address.
async fn certify_copy(
    broker: &Broker,
    state: &ClusterState,
    moved: &Volume,
) -> Result<(FenceClass, u32, String), Status> {
    let tried = certify(broker, state, moved, USUAL).await;
    let tried = tried.map_err(|error| broker_failed(&error))?;
    let settle_ms = match tried.command {
        Some(Command::CertifyVolume { settle_ms, .. }) => settle_ms,
        _ => moved.settle_ms,
    };
    Ok((tried.fence, settle_ms, tried.report))
}

/// Parses the new address. A volume that requires TLS keeps its CA, unless the request replaces it or turns TLS off.
fn new_security(known: &Volume, request: &VolumeSetRequest) -> Result<Security, Status> {
    let mut url = user_text::volume::url(&request.url);
    // A device keeps its identifier, so that the probe refuses any other device.
    if let Some(id) = luns::device_of(&known.url).and_then(|it| it.id)
        && known.is_device()
        && luns::device_of(&url).is_some_and(|it| it.id.is_none())
    {
        url = match url.split_once('?') {
            Some((path, options)) => format!("{path}?id={id}&{options}"),
            None => format!("{url}?id={id}"),
        };
    }
    let parsed = url.parse::<VolumeAddress>();
    let parsed = parsed.map_err(|error| invalid(error.to_string()))?;
    // Each kind of volume stores fencing tokens in its own format, but a device can turn its reservations on or off.
    let kind = |address: &VolumeAddress| match address.kind() {
        VolumeKind::ReservedDevice => VolumeKind::Device,
        kind => kind,
    };
    if known.url.parse().ok().as_ref().map(kind) != Some(kind(&parsed)) {
        return Err(invalid(format!(
            "{url} is another kind of storage than {}; add it as a new volume, then run: clusterctl vm move-storage",
            known.url
        )));
    }
    let is_off = matches!(&parsed, VolumeAddress::Nfs(nfs) if nfs.tls == Some(NfsTls::Off));
    let authority = match &known.tls_ca {
        Some(current) if request.tls_ca.is_empty() && !is_off => current,
        _ => &request.tls_ca,
    };
    let security = Security::settle(url, authority).map_err(|error| invalid(error.to_string()))?;
    if request.mount_in_clear && security.authority.is_none() {
        return Err(invalid("mount-in-clear requires TLS (`--tls-ca`)"));
    }
    Ok(security)
}

/// Refuses a copy that lacks part of a backed disk's image, or that was made before a fill ended.
fn check_fills(state: &ClusterState, volume: &Volume, files: &FileSizes) -> Result<(), Status> {
    let maps = files.keys().filter_map(|map| {
        let (disk, _) = cluster_model::replicated::state::split_map_path(map)?;
        Some((disk, map))
    });
    let maps: std::collections::BTreeMap<_, _> = maps.collect();
    for disk in state.vms.records().flat_map(|vm| vm.reserved_disks()) {
        let Some(backing) = &disk.backing else {
            if let Some(map) = maps.get(&*disk.path).filter(|_| disk.volume == volume.id) {
                return Err(refuse(format!(
                    "{} at {} may be older than the end of its fill; update the copy, and remove {map} from it",
                    disk.path, volume.url
                )));
            }
            continue;
        };
        let image = state.images.get(&backing.image);
        if let Some(image) = image.filter(|it| it.volume == volume.id)
            && files.get(&image.path) < Some(&backing.image_bytes)
        {
            return Err(refuse(format!(
                "the image {}, which disks still read, is missing or incomplete at {}; finish the copy",
                backing.image, volume.url
            )));
        }
    }
    Ok(())
}

/// Refuses an unfinished copy, in which a disk is missing or short, or a snapshot's file is missing.
fn check_complete(state: &ClusterState, volume: &Volume, files: &FileSizes) -> Result<(), Status> {
    check_fills(state, volume, files)?;
    for vm in state.vms.records() {
        let disks = vm.held_disks().map(|disk| (disk, disk.size_bytes));
        let snapshots = vm.snapshots.iter().filter(|it| !it.deleted);
        let snapshots = snapshots.flat_map(|it| &it.files).map(|file| (file, 0));
        for (file, bytes_min) in disks.chain(snapshots) {
            let is_whole = files
                .get(&file.path)
                .is_some_and(|bytes| *bytes >= bytes_min);
            if file.volume == volume.id && file.made && !is_whole {
                return Err(refuse(format!(
                    "{} of {} is missing or incomplete at {}; finish the copy, keeping each file's owner and group",
                    file.path, vm.name, volume.url
                )));
            }
        }
    }
    Ok(())
}

/// Refuses a copy that lacks an image or an unused file. They can be given up, so that VMs run if the old server is gone.
fn check_unused_files(
    state: &ClusterState,
    volume: &Volume,
    files: &FileSizes,
) -> Result<(), Status> {
    const NAMED_MAX: usize = 10;
    let images = state.images.values();
    let images = images.filter(|it| it.content.is_some() && it.fault.is_none());
    let images = images.map(|it| (it.volume, &it.path, it.size_bytes));
    let kept = state.leftovers.values().filter(|it| it.keep);
    let missing: Vec<&str> = images
        .chain(kept.map(|it| (it.volume, &it.path, 0)))
        .filter(|(id, path, bytes_min)| *id == volume.id && files.get(*path) < Some(bytes_min))
        .map(|(_, path, _)| path.as_str())
        .collect();
    if missing.is_empty() {
        return Ok(());
    }
    Err(consent::required(format!(
        "{} lacks {} of the images, kept files and files in the trash, such as {}; finish the copy, or give them up with --abandon-missing-files",
        volume.url,
        missing.len(),
        missing[..missing.len().min(NAMED_MAX)].join(", ")
    )))
}

#[cfg(test)]
mod tests {
    use cluster_model::replicated::level::GUEST_ANNOUNCES;
    use cluster_model::replicated::state::{Backing, Image};
    use cluster_model::{Desired, DiskSpec, Envelope, LogIndex, Name, NodeId, RequestId, Token};
    use serde_json::json;

    use super::*;

    const MIB: u64 = 1 << 20;

    fn name(text: &str) -> Name {
        Name::new(text).unwrap()
    }

    /// A cluster with one volume, and one VM whose disk is `db.raw`.
    fn state() -> ClusterState {
        let spec = json!({
            "memory_mib": 64, "vcpus": 1, "priority": 500, "nics": [],
            "boot": {"self-check": {"working_set_mib": 16, "dirty_mib_s": 0}},
        });
        let commands = [
            Command::InitCluster {
                id: "c".into(),
                name: name("c"),
                broker_uid: 60_000,
                node_name: name("n1"),
                address: "127.0.0.1:1".into(),
                level: GUEST_ANNOUNCES,
            },
            Command::AddVolume {
                name: name("vol"),
                url: "nfs://127.0.0.1/export".into(),
                uuid: "v".into(),
                fence: FenceClass::GidToken,
                settle_ms: 0,
                size_bytes: 1 << 50,
                nodes: Default::default(),
                tls_ca: None,
            },
            Command::CreateVm {
                name: name("db"),
                spec: serde_json::from_value(spec).unwrap(),
                disks: vec![DiskSpec::new(name("vol"), "db.raw".into(), 16 * MIB)],
                desired: Desired::Running,
            },
        ];
        let mut state = ClusterState::default();
        for (index, command) in (1..).zip(commands) {
            let envelope = Envelope {
                request: RequestId(format!("{index}")),
                actor: "test".into(),
                at_ms: 1,
                asked: None,
                command,
            };
            state.apply(LogIndex(index), &envelope);
        }
        state
    }

    #[test]
    fn copy_with_a_stale_map_or_a_short_image_is_refused() {
        let mut state = state();
        let volume = state.volumes.values().next().unwrap().clone();
        let check = |state: &ClusterState, path: &str, bytes| {
            let files = [("db.raw".to_owned(), 16 * MIB), (path.to_owned(), bytes)];
            check_complete(state, &volume, &files.into()).map_err(|it| it.message().to_owned())
        };
        let stale = check(&state, "db.raw.0123456789abcdef.fill", 1 << 16).unwrap_err();
        assert!(stale.contains("older than the end of its fill"), "{stale}");

        let image = Image {
            kind: Default::default(),
            volume: volume.id,
            path: "image.raw".into(),
            size_bytes: MIB,
            token: Token(1),
            through: NodeId(1),
            at_ms: 1,
            content: None,
            fault: None,
        };
        state.images.insert(name("base"), image);
        state.vms.values_mut().next().unwrap().disks[0].backing = Some(Box::new(Backing {
            image: name("base"),
            image_bytes: MIB,
            digest: "0123456789abcdef".into(),
            linked: false,
        }));
        let short = check(&state, "image.raw", MIB / 2).unwrap_err();
        assert!(short.contains("the image base"), "{short}");
        assert_eq!(check(&state, "image.raw", MIB), Ok(()));
    }
}
