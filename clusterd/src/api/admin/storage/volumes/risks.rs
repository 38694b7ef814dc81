//! The steps of the volume calls that keep storage from losing flushed data, or from exposing it.

use cluster_model::replicated::command::VolumeChange;
use cluster_model::replicated::level::SAFE_DEFAULTS;
use cluster_model::{Command, Volume, VolumeId, VolumeKind, VolumeRisks};
use proto::admin::{VolumeSetRequest, VolumeView};
use proto::broker::TestRisksRequest;
use tonic::{Code, Status};

use super::broker_failed;
use crate::api::admin::error::{invalid, status};
use crate::api::admin::service::{AdminService, ChangeRequest};
use crate::api::admin::views;
use crate::resources::host::certify::test_risks;

fn set_cache(volume: VolumeId, is_protected: bool) -> Command {
    let change = VolumeChange::SetCache { is_protected };
    Command::Volume { volume, change }
}

impl AdminService {
    /// Tests a volume that is about to be added, and refuses it if it is public or its flushes are implausibly fast.
    pub(super) async fn check_new_volume(
        &self,
        url: &str,
        request: TestRisksRequest,
    ) -> Result<VolumeRisks, Status> {
        let risks = self.backend.broker()?.test_risks(request).await;
        let risks = risks.map_err(|error| broker_failed(&error))?;
        if risks.is_public {
            let message = format!("cannot add {url}: {}", VolumeRisks::PUBLIC_ADVICE);
            return Err(status(Code::FailedPrecondition, "E-VOLUME", message));
        }
        if risks.ignores_flushes {
            let advice = VolumeKind::of(url).flush_advice();
            let message = format!(
                "cannot add {url}: {advice}; if a battery or capacitors protect its cache, add the volume with --protected-cache"
            );
            return Err(status(Code::FailedPrecondition, "E-VOLUME", message));
        }
        Ok(risks)
    }

    /// Records that a new volume's cache is protected. A cluster below the level for that asks again after its upgrade.
    pub(in crate::api::admin) async fn record_cache(
        &self,
        change: &ChangeRequest<'_>,
        volume: VolumeId,
        is_protected: bool,
    ) -> Result<(), Status> {
        if is_protected && self.state().level >= SAFE_DEFAULTS {
            let command = set_cache(volume, true);
            self.propose_part(change, "cache", command).await?;
        }
        Ok(())
    }

    /// Records a test's result. If that fails, a node repeats the test later.
    pub(super) async fn record_risks(&self, volume: VolumeId, risks: VolumeRisks) {
        if self.state().level >= SAFE_DEFAULTS {
            let change = VolumeChange::RisksTested { risks };
            self.report(Command::Volume { volume, change }).await;
        }
    }

    /// Repeats a volume's test, and returns its findings as lines of a report.
    pub(super) async fn check_risks(
        &self,
        volume: &Volume,
        records: bool,
    ) -> Result<String, Status> {
        let risks = match test_risks(&self.backend.broker()?, &self.state(), volume).await {
            Ok(risks) => risks,
            Err(error) => return Ok(format!("WARNING: {error}\n")),
        };
        if records && volume.risks != Some(risks) {
            self.record_risks(volume.id, risks).await;
        }
        let alerts = volume.risk_alerts(risks).into_iter();
        Ok(alerts
            .map(|(_, text)| format!("WARNING: {text}\n"))
            .collect())
    }

    /// Records a property of the storage that only its administrator knows.
    pub(super) async fn declare(
        &self,
        change: &ChangeRequest<'_>,
        volume: &Volume,
        request: VolumeSetRequest,
    ) -> Result<VolumeView, Status> {
        let alone = VolumeSetRequest {
            change: request.change.clone(),
            name: request.name.clone(),
            protected_cache: request.protected_cache,
            compresses: (request.compresses).filter(|_| request.protected_cache.is_none()),
            ..VolumeSetRequest::default()
        };
        if request != alone {
            return Err(invalid(
                "change `protected_cache` and `compresses` each separately from other settings",
            ));
        }
        let command = match request.compresses {
            Some(compresses) => Command::Volume {
                volume: volume.id,
                change: VolumeChange::SetCompression { compresses },
            },
            None => set_cache(volume.id, request.protected_cache()),
        };
        self.propose(change, command).await?;
        let state = self.state();
        Ok(views::volume(
            &state,
            state.volumes.get(&volume.id).unwrap_or(volume),
        ))
    }
}
