//! Claims a VM's files for a fencing token, and verifies the claims.
//!
//! A *claim* sets the token on a file, after which an NFS server rejects writes under older tokens. The node agent
//! claims all of a VM's files through the storage broker before the guest may run. A claim that is not acknowledged may
//! still take effect later, so it is never retried: its token is *burnt*, and the agent needs a new one.

use std::time::Duration;

use cluster_model::{ClusterState, Disk, Leftover, Token, Vm, VmId, Volume};
use proto::broker as wire;

use super::error::BrokerError;
use super::requests::{file, files, volume, wire_files};
use super::{Broker, PROBE_TIMEOUT};

/// A claim that takes longer burns its token.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(5);
/// A claim on a brokered volume may also have to evict the host that holds the file.
const EVICTION_TIMEOUT: Duration = Duration::from_secs(6);
/// Verifying and committing flushes what the lost owner left in the server.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(30);

impl Broker {
    /// Loads the large maps of a VM's disks and their images, so that this counts against the timeout of neither a claim
    /// nor a monitor's call. Waits while the load advances. Those steps report any problem with a file.
    pub(crate) async fn load_maps(&self, state: &ClusterState, vm: VmId, disks: Vec<&Disk>) {
        let mut files = Vec::new();
        for (id, path, _) in state.large_maps(&disks) {
            files.push(wire::File {
                volume: Some(volume(state, &state.volumes[&id], &self.relays)),
                path: path.to_owned(),
            });
        }
        if files.is_empty() {
            return;
        }
        let request = wire::MeasureFilesRequest {
            files: files.clone(),
        };
        let outage = async {
            loop {
                tokio::time::sleep(PROBE_TIMEOUT / 2).await;
                if self.stat(files.clone()).await.is_err() {
                    break;
                }
                tracing::info!(%vm, "loading the block maps of the VM's disks");
            }
        };
        let mut client = self.client.clone();
        tokio::select! {
            _ = client.measure_files(request) => {}
            () = outage => {}
        }
    }

    /// Claims every file that a VM writes, without retries.
    ///
    /// # Errors
    /// [`BrokerError::Burnt`] or [`BrokerError::ClaimRefused`] for anything but an acknowledgement by every
    /// file: the token must not be claimed again.
    pub async fn claim(
        &self,
        state: &ClusterState,
        vm: &Vm,
        token: Token,
    ) -> Result<(), BrokerError> {
        let maps = vm.map_files();
        self.claim_files(state, vm.id, vm.written().chain(&maps).collect(), token)
            .await
    }

    /// Like [`Broker::claim`], for some of a VM's files.
    pub async fn claim_files(
        &self,
        state: &ClusterState,
        vm: VmId,
        files: Vec<&Disk>,
        token: Token,
    ) -> Result<(), BrokerError> {
        let volumes = files
            .iter()
            .filter_map(|file| state.volumes.get(&file.volume));
        let luns = volumes.filter(|volume| volume.kind().needs_broker());
        let settle_ms = luns.map(|lun| lun.late_write_ms(&state.settings)).max();
        let eviction = settle_ms.map(|ms| EVICTION_TIMEOUT + Duration::from_millis(ms.into()));
        let within = CLAIM_TIMEOUT + eviction.unwrap_or_default();
        let files = wire_files(state, vm, files, &self.relays)?;
        if files.is_empty() {
            return Ok(());
        }
        let request = wire::ClaimRequest {
            files,
            token: token.0,
        };
        let reply = self.call("claim", within, |mut client| async move {
            client.claim(request).await
        });
        match reply.await {
            Ok(reply) if reply.acknowledged && !reply.refused => Ok(()),
            Ok(reply) => Err(claim_error(vm, token, reply.refused, reply.error)),
            Err(error) => Err(claim_error(vm, token, false, error.to_string())),
        }
    }

    /// Claims a file of no VM under its newest token. Nothing runs under that token, so this may be repeated.
    pub(crate) async fn claim_leftover(
        &self,
        state: &ClusterState,
        file: &Leftover,
    ) -> Result<wire::ClaimReply, BrokerError> {
        let files = state.volumes.get(&file.volume).map(|known| wire::File {
            volume: Some(volume(state, known, &self.relays)),
            path: file.path.clone(),
        });
        let request = wire::ClaimRequest {
            files: files.into_iter().collect(),
            token: file.token.0,
        };
        self.ensure().await?;
        let reply = self.call("claim", CLAIM_TIMEOUT, |mut client| async move {
            client.claim(request).await
        });
        reply.await
    }

    /// Checks that the storage responds for all of a VM's files, and returns their newest token. Changes nothing.
    pub async fn look_at_disks(
        &self,
        state: &ClusterState,
        vm: &Vm,
    ) -> Result<Option<Token>, BrokerError> {
        let files = files(state, vm, &self.relays)?;
        if files.is_empty() {
            return Ok(None);
        }
        let stats = self.stat(files).await?;
        let found = stats.iter().filter(|stat| stat.found);
        Ok(found.filter_map(|stat| Token::from_gid(stat.gid)).max())
    }

    /// Returns the first file that the VM writes or reverts from, and that is recorded as created, but does not exist.
    pub(crate) async fn missing_file(
        &self,
        state: &ClusterState,
        vm: &Vm,
    ) -> Result<Option<Disk>, BrokerError> {
        let maps = vm.map_files();
        let layers = vm.reverts_to.and_then(|snapshot| vm.read_through(snapshot));
        let read = layers.into_iter().flatten().flat_map(|it| &it.files);
        let made: Vec<&Disk> = (vm.written().chain(read).chain(&maps))
            .filter(|file| file.made)
            .collect();
        // All snapshots together can exceed the broker's limit for one request.
        for batch in made.chunks(vm.disks.len().max(1)) {
            let files = wire_files(state, vm.id, batch.to_vec(), &self.relays)?;
            let mut stats = batch.iter().zip(self.stat(files).await?);
            if let Some((file, _)) = stats.find(|(_, stat)| !stat.found) {
                return Ok(Some((*file).clone()));
            }
        }
        Ok(None)
    }

    /// The token that a file is under, if it exists and has one.
    pub async fn token_of(
        &self,
        state: &ClusterState,
        vm: VmId,
        disk: &Disk,
    ) -> Result<Option<Token>, BrokerError> {
        let stats = self
            .stat(vec![file(state, vm, disk, &self.relays)?])
            .await?;
        Ok(stats.first().and_then(|stat| Token::from_gid(stat.gid)))
    }

    /// Returns the size of a file that exists, but has never been claimed.
    pub(crate) async fn size_without_token(
        &self,
        state: &ClusterState,
        known: &Volume,
        path: &str,
    ) -> Option<u64> {
        let file = wire::File {
            volume: Some(volume(state, known, &self.relays)),
            path: path.to_owned(),
        };
        let stat = self.stat(vec![file]).await.ok()?.pop()?;
        (stat.found && stat.gid == Token::NONE.gid()).then_some(stat.size_bytes)
    }

    /// Reads the files' attributes. Fails if any server does not respond.
    pub(super) async fn stat(
        &self,
        files: Vec<wire::File>,
    ) -> Result<Vec<wire::DiskStat>, BrokerError> {
        self.ensure().await?;
        let what = "inspect disks";
        let request = wire::StatDisksRequest { files };
        let reply = self.call(what, PROBE_TIMEOUT, |mut client| async move {
            client.stat_disks(request).await
        });
        let stats = reply.await?.stats;
        match stats.iter().find(|stat| !stat.error.is_empty()) {
            None => Ok(stats),
            Some(stat) => Err(BrokerError::Refused {
                what,
                status: Box::new(tonic::Status::unavailable(&stat.error)),
            }),
        }
    }

    /// Verifies that every file still has `token`, and commits the former owner's unstable writes on the server. Call
    /// this after a takeover's settle time, the wait for writes that the server had already accepted.
    pub async fn verify_and_commit(
        &self,
        state: &ClusterState,
        vm: &Vm,
        token: Token,
    ) -> Result<(), BrokerError> {
        let maps = vm.map_files();
        self.commit_files(state, vm.id, vm.written().chain(&maps).collect(), token)
            .await
    }

    /// Like [`Broker::verify_and_commit`], for some of a VM's files.
    pub async fn commit_files(
        &self,
        state: &ClusterState,
        vm: VmId,
        files: Vec<&Disk>,
        token: Token,
    ) -> Result<(), BrokerError> {
        let files = wire_files(state, vm, files, &self.relays)?;
        if files.is_empty() {
            return Ok(());
        }
        let request = wire::VerifyAndCommitRequest {
            files,
            token: token.0,
        };
        let reply = self
            .call(
                "verify the claim",
                VERIFY_TIMEOUT,
                |mut client| async move { client.verify_and_commit(request).await },
            )
            .await?;
        if reply.ok {
            Ok(())
        } else {
            Err(claim_error(vm, token, reply.refused, reply.error))
        }
    }
}

/// The error of a failed claim. `refused` means that the storage would reject any token.
fn claim_error(vm: VmId, token: Token, refused: bool, why: String) -> BrokerError {
    if refused {
        BrokerError::ClaimRefused { vm, why }
    } else {
        BrokerError::Burnt { vm, token, why }
    }
}
