//! API calls that import and manage images, including the disks of VMs that are being imported.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cluster_model::replicated::command::VolumeChange;
use cluster_model::replicated::state::ImageFault;
use cluster_model::storage::trash::Deletion;
use cluster_model::{
    ClusterState, Command, Image, ImageChange, Liveness, Name, NodeId, Outcome, Rejection, Volume,
};
use proto::admin::admin_client::AdminClient;
use proto::admin::{
    Done, ImageBegins, ImageDeleteRequest, ImageListReply, ImageListRequest, ImagePart,
    ImageProgress, ImageVerifyRequest, ImageView,
};
use proto::broker::WriteDiskPart;
use tokio::sync::mpsc;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming};

use crate::api::admin::BackendError;
use crate::api::admin::error::{invalid, name, not_found, rejected, status};
use crate::api::admin::pipeline::Input;
use crate::api::admin::principal::Principal;
use crate::api::admin::service::{AdminService, Answers, parse_change, volume_named};
use crate::base::log::CommandError;

/// Buffers about 8 MiB for a slow volume.
const PARTS_MAX: usize = 8;
/// Answers that wait for a slow reader.
const ANSWERS_MAX: usize = 16;
/// The number of retries when reading a VM's disk makes no progress.
const TRIES_MAX: u32 = 60;
const TRY_PAUSE: Duration = Duration::from_millis(500);

type Progress = mpsc::Sender<Result<ImageProgress, Status>>;

fn view(state: &ClusterState, name: &Name, image: &Image) -> ImageView {
    ImageView {
        name: name.to_string(),
        volume: state.volume_label(image.volume),
        path: image.path.clone(),
        size_bytes: image.size_bytes,
        at_ms: image.at_ms,
        fault: image.fault.map_or("", ImageFault::as_str).to_owned(),
        kind: proto::admin::ImageKind::from(image.kind).into(),
        sha256: image.content.map(|sum| sum.to_string()).unwrap_or_default(),
    }
}

fn needs_import(name: &Name, problem: &str) -> Status {
    let message = format!(
        "{name} {problem}; import the same contents again: clusterctl image import FILE --name {name}"
    );
    status(Code::DataLoss, "E-DAMAGED", message)
}

/// Drops the update if the queue is full, because the next one supersedes it.
fn report_progress(progress: &Progress, bytes: u64) {
    let _ = progress.try_send(Ok(ImageProgress { bytes, image: None }));
}

/// Chooses a node that reaches the volume, preferably this one.
pub(in crate::api::admin) fn by(
    state: &ClusterState,
    volume: &Volume,
    me: NodeId,
) -> Result<NodeId, Status> {
    let mut able = state
        .nodes
        .values()
        .filter(|node| node.role != cluster_model::NodeRole::Witness)
        .filter(|node| node.liveness == Liveness::Up && volume.reaches(node.id))
        .map(|node| node.id);
    let first = able.clone().next();
    let by = able.find(|node| *node == me).or(first);
    by.ok_or_else(|| {
        status(
            Code::Unavailable,
            "E-STORAGE",
            (state.orphan_advice(volume))
                .unwrap_or_else(|| format!("no online node can reach {}", volume.name)),
        )
    })
}

impl AdminService {
    pub(in crate::api::admin) async fn image_list(
        &self,
        principal: &Principal,
        _: ImageListRequest,
    ) -> Result<ImageListReply, Status> {
        let state = self.cluster_state()?;
        let images = state.images.iter();
        Ok(ImageListReply {
            images: images
                .filter(|(name, image)| !image.is_retired(name))
                .filter(|(name, _)| state.offers_image(principal.who(), name.as_str()))
                .map(|(name, image)| view(&state, name, image))
                .collect(),
        })
    }

    pub(in crate::api::admin) async fn image_delete(
        &self,
        principal: &Principal,
        request: ImageDeleteRequest,
    ) -> Result<Done, Status> {
        let change = parse_change(principal, request.change)?;
        let (state, name) = (self.cluster_state()?, name(&request.name)?);
        if let Some(image) = state
            .images
            .get(&name)
            .filter(|it| it.fault != Some(ImageFault::Missing))
            && let Some(checksum) = image.content
            && self.answered(&change)?.is_none()
        {
            self.check_no_disk_needs(principal, &state, &image.path, checksum)
                .await?;
        }
        let image = state.images.get(&name);
        if request.purge {
            principal.require_admin("delete an image permanently")?;
        } else if let Some(image) = image
            && self.answered(&change)?.is_none()
        {
            self.check_deletion(principal, name.as_str(), Deletion::of_image(image))
                .await?;
        }
        let purged = image.filter(|_| request.purge);
        let purged = purged.map(|it| (it.volume, it.path.clone()));
        let command = Command::Image {
            name,
            change: state.image_deletion(),
        };
        let (index, _) = self.propose(&change, command).await?;
        if let Some(file) = purged {
            self.purge_file(&change, file, index).await?;
        }
        Ok(Done { log_index: index.0 })
    }

    /// Returns the local node and its ID.
    pub(in crate::api::admin) fn here(
        &self,
    ) -> Result<(crate::member::NodeHandle, NodeId), Status> {
        let node = self.backend.node()?;
        let member = node.member().ok_or(BackendError::NoCluster)?;
        Ok((node, member.me.node))
    }

    pub(in crate::api::admin) async fn image_put(
        &self,
        principal: &Principal,
        Input { first, rest: input }: Input<ImagePart>,
    ) -> Result<Answers<ImageProgress>, Status> {
        let begins = first.begins.clone();
        let begins = begins.ok_or_else(|| invalid("the first message must describe the upload"))?;
        let state = self.cluster_state()?;
        let (node, me) = self.here()?;
        let by = by(&state, volume_named(&state, &begins.volume)?, me)?;
        if by != me {
            let channel = node.node_channel(by);
            let channel = channel.map_err(|error| BackendError::Failed(error.to_string()))?;
            // An interrupted upload also ends the forwarded stream.
            let rest = input.take_while(Result::is_ok).filter_map(Result::ok);
            let handed = tokio_stream::once(first).chain(rest);
            let mut handed = tonic::Request::new(handed);
            principal.forward_credentials(handed.metadata_mut());
            let answers = AdminClient::new(channel).image_put(handed).await?;
            return Ok(Box::pin(answers.into_inner()));
        }
        let (progress, answers) = mpsc::channel(ANSWERS_MAX);
        let (service, principal) = (self.clone(), principal.clone());
        let create_only = first.create_only || begins.as_disk;
        host_util::spawn(async move {
            let put = service.import_image(&principal, begins, create_only, input, &progress);
            let put = tokio::select! {
                put = put => put,
                // The client has disconnected.
                () = progress.closed() => return,
            };
            let _ = progress.send(put).await;
        });
        Ok(Box::pin(ReceiverStream::new(answers)))
    }

    /// Creates and fills an image's file, and records the result in the log.
    async fn import_image(
        &self,
        principal: &Principal,
        begins: ImageBegins,
        create_only: bool,
        input: Streaming<ImagePart>,
        progress: &Progress,
    ) -> Result<ImageProgress, Status> {
        let change = parse_change(principal, begins.change.clone())?;
        let state = self.cluster_state()?;
        let name = name(&begins.name)?;
        let volume = volume_named(&state, &begins.volume)?;
        let (node, me) = self.here()?;
        let member = node.member().ok_or(BackendError::NoCluster)?;
        let _carrying = member.host.images.carry(&name).ok_or_else(|| {
            let why = format!("image {name} is already being imported");
            status(Code::AlreadyExists, "E-EXISTS", why)
        })?;
        let changes = |name: &Name, change| Command::Image {
            name: name.clone(),
            change,
        };
        let begin = changes(
            &name,
            ImageChange::Begin {
                volume: volume.id,
                size_bytes: begins.size_bytes,
                through: me,
                kind: begins.kind().into(),
            },
        );
        let is_again = self.answered(&change)?.is_some();
        if create_only && !is_again && state.images.contains_key(&name) {
            let taken = Rejection::NameTaken {
                kind: "image".into(),
                name: name.clone(),
            };
            return Err(rejected(&state, &taken));
        }
        self.look_for_image(principal, &name).await;
        let (_, outcome) = self.propose(&change, begin).await?;
        let state = self.cluster_state()?;
        // The record of a repair has another name.
        let image = state.images.iter().find(|(key, image)| {
            outcome == Outcome::Token(image.token) && (**key == name || image.content.is_none())
        });
        let (key, image) = image.ok_or_else(|| not_found(&state, "image", name.as_str()))?;
        if image.content.is_some() {
            // This repeats a request that has already completed.
            return Ok(ImageProgress {
                bytes: image.size_bytes,
                image: Some(view(&state, &name, image)),
            });
        }
        if is_again || image.through != me {
            // The earlier attempt may have left data where this image has zeroes.
            let why = format!("an earlier import of image {name} is still being cleaned up");
            return Err(status(Code::AlreadyExists, "E-EXISTS", why));
        }
        let (send, parts) = mpsc::channel(PARTS_MAX);
        let broker = &member.host.broker;
        let (fed, filled) = tokio::join!(
            self.feed(principal, &begins, input, send, progress),
            broker.fill_image(&state, image, parts)
        );
        let filled = filled
            .map_err(|error| status(Code::Unavailable, "E-STORAGE", error.to_string()))
            .and_then(|content| fed.map(|()| content));
        let token = image.token;
        let end = match &filled {
            Ok(content) if !begins.as_disk => ImageChange::Whole {
                token,
                content: *content,
            },
            filled => ImageChange::Leave {
                token,
                keep: filled.is_ok(),
            },
        };
        let ended = member.log.propose_own(changes(key, end)).await;
        let content = filled?;
        ended.map_err(|error| match error {
            // The file is then deleted like that of an abandoned upload.
            CommandError::Rejected(rejection) => rejected(&state, &rejection),
            error => status(Code::Unavailable, "E-QUORUM", error.to_string()),
        })?;
        let whole = Image {
            content: Some(content),
            ..image.clone()
        };
        Ok(ImageProgress {
            bytes: image.size_bytes,
            image: Some(view(&state, &name, &whole)),
        })
    }

    /// Passes the upload, or the contents of a VM's disk, to the writer.
    async fn feed(
        &self,
        principal: &Principal,
        begins: &ImageBegins,
        mut input: Streaming<ImagePart>,
        to: mpsc::Sender<WriteDiskPart>,
        progress: &Progress,
    ) -> Result<(), Status> {
        let piece = |offset, data| WriteDiskPart {
            disk: None,
            offset,
            data,
        };
        let Some(from) = &begins.from else {
            let broken = || invalid("the upload ended early");
            loop {
                let part = input.message().await?.ok_or_else(broken)?;
                if part.end {
                    return Ok(());
                }
                report_progress(progress, part.offset + part.data.len() as u64);
                if to.send(piece(part.offset, part.data)).await.is_err() {
                    // The writer reports why it has stopped.
                    return Ok(());
                }
            }
        };
        let (mut from, mut tries) = (from.clone(), 0);
        while tries < TRIES_MAX {
            let (wanted, request) = self.wanted_part(principal, from.clone())?;
            let parts = self.backend.disk_parts(principal, wanted, request).await;
            let begun_at = from.offset;
            if let Ok(mut parts) = parts {
                while let Some(part) = parts.recv().await.transpose()? {
                    if part.end {
                        return Ok(());
                    }
                    from.offset = part.offset + u64::from(part.length);
                    report_progress(progress, from.offset);
                    if to.send(piece(part.offset, part.data)).await.is_err() {
                        return Ok(());
                    }
                }
            }
            // The reader has failed, or the VM has migrated.
            tries = if from.offset > begun_at { 0 } else { tries + 1 };
            tokio::time::sleep(TRY_PAUSE).await;
        }
        Err(status(
            Code::Unavailable,
            "E-STORAGE",
            format!("reading the disk of {} stopped early", from.name),
        ))
    }

    pub(in crate::api::admin) async fn image_verify(
        &self,
        principal: &Principal,
        request: ImageVerifyRequest,
    ) -> Result<Answers<ImageProgress>, Status> {
        let state = self.cluster_state()?;
        let name = name(&request.name)?;
        let image = state.images.get(&name).cloned();
        let image = image.ok_or_else(|| not_found(&state, "image", name.as_str()))?;
        let brought = image
            .content
            .ok_or_else(|| invalid(format!("{name} is still being imported")))?;
        let volume = state.volumes.get(&image.volume);
        let volume = volume.ok_or_else(|| not_found(&state, "volume", &request.name))?;
        let (node, me) = self.here()?;
        let by = by(&state, volume, me)?;
        if by != me {
            let channel = node.node_channel(by);
            let channel = channel.map_err(|error| BackendError::Failed(error.to_string()))?;
            let mut handed = tonic::Request::new(request);
            principal.forward_credentials(handed.metadata_mut());
            let answers = AdminClient::new(channel).image_verify(handed).await?;
            return Ok(Box::pin(answers.into_inner()));
        }
        self.look_for_image(principal, &name).await;
        if self.state().images.get(&name).and_then(|it| it.fault) == Some(ImageFault::Missing) {
            return Err(needs_import(
                &name,
                &format!("has lost its file {}", image.path),
            ));
        }
        let (broker, service) = (self.backend.broker()?, self.clone());
        let (progress, answers) = mpsc::channel(ANSWERS_MAX);
        host_util::spawn(async move {
            // The checksum does not cover zeroes at the end.
            let stored_bytes = AtomicU64::new(0);
            let read = broker.sum_image(&state, (&image, me), |bytes| {
                stored_bytes.store(bytes, Ordering::Relaxed);
                report_progress(&progress, bytes)
            });
            let read = tokio::select! {
                read = read => read,
                () = progress.closed() => return,
            };
            let is_whole = stored_bytes.load(Ordering::Relaxed) >= image.size_bytes;
            if let Ok(found) = &read {
                let fault = (*found != brought || !is_whole).then_some(ImageFault::Damaged);
                if fault != image.fault {
                    service
                        .report(Command::Volume {
                            volume: image.volume,
                            change: VolumeChange::ImageChecked {
                                token: image.token,
                                fault,
                            },
                        })
                        .await;
                }
            }
            let verdict = match read {
                Ok(found) if found == brought && is_whole => Ok(ImageProgress {
                    bytes: image.size_bytes,
                    image: Some(view(&state, &name, &image)),
                }),
                Ok(_) => Err(needs_import(&name, "no longer matches its checksum")),
                Err(error) => Err(status(Code::Unavailable, "E-STORAGE", error.to_string())),
            };
            let _ = progress.send(verdict).await;
        });
        Ok(Box::pin(ReceiverStream::new(answers)))
    }
}
