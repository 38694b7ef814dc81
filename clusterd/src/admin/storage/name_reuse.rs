//! Gives the name of a file in the trash to a new disk. A file cannot be renamed safely, so it is deleted first.

use std::time::Duration;

use cluster_model::access::{CallerIdentity, Role};
use cluster_model::replicated::command::TrashCommand;
use cluster_model::replicated::state::{Definition, TrashOrigin, split_map_path};
use cluster_model::storage::{space, trash};
use cluster_model::{ClusterState, Command, Envelope, Leftover, LogIndex, Name, RequestId};
use tonic::Status;

use crate::admin::AdminService;
use crate::admin::error::rejected;
use crate::admin::service::ChangeRequest;

/// After this time, the log refuses the name as that of a file that is being deleted.
const DELETION_TIMEOUT: Duration = Duration::from_secs(20);

impl AdminService {
    /// Deletes the files in the trash whose names a command needs, if nothing else would refuse it. Returns their names,
    /// and the state without them.
    pub(in crate::admin) async fn free_names(
        &self,
        change: &ChangeRequest<'_>,
        command: &Command,
        dry_run: bool,
    ) -> Result<Option<(Vec<String>, ClusterState)>, Status> {
        let (Command::CreateVm { name, disks, .. } | Command::DefineVm { name, disks, .. }) =
            command
        else {
            return Ok(None);
        };
        let state = self.cluster_state()?;
        let files = trash::in_the_way(&state, disks);
        if files.is_empty()
            || !files
                .iter()
                .all(|file| may_displace(change.principal.who(), name, file))
        {
            return Ok(None);
        }
        let is_deleted = |left: &Leftover| {
            let disk = split_map_path(&left.path).map_or(left.path.as_str(), |(disk, _)| disk);
            files
                .iter()
                .any(|it| it.volume == left.volume && it.path == disk)
        };
        let mut freed = (*state).clone();
        freed.leftovers.retain(|_, left| !is_deleted(left));
        let envelope = Envelope {
            request: RequestId(format!("dry-run/{}", change.request)),
            actor: String::new(),
            at_ms: self.backend.wall_ms(),
            asked: None,
            command: command.clone(),
        };
        let tried = freed
            .clone()
            .apply(LogIndex(state.applied.0 + 1), &envelope);
        tried.into_result().map_err(|why| rejected(&state, &why))?;
        let names: Vec<String> = files.iter().map(|it| it.path.clone()).collect();
        if dry_run {
            return Ok(Some((names, freed)));
        }
        self.check_space(change, space::demands(&state, command), false)
            .await?;
        // Admission control ignores a command that the log would refuse.
        let mut unnamed = command.clone();
        if let Command::CreateVm { disks, .. } | Command::DefineVm { disks, .. } = &mut unnamed {
            disks
                .iter_mut()
                .filter(|it| names.contains(&it.path))
                .for_each(|it| it.path.clear());
        }
        self.admit(change, &[unnamed]).await?;
        for (number, file) in files.iter().enumerate() {
            let empty = TrashCommand::Empty {
                volume: file.volume,
                through: state.applied,
                path: Some(file.path.clone()),
            };
            self.propose_part(change, &format!("name-{number}"), Command::Trash(empty))
                .await?;
        }
        change.principal.warning.get_or_init(|| {
            format!(
                "permanently deleted {} from the trash, to reuse the name",
                names.join(", ")
            )
        });
        let mut states = self.backend.state();
        let deleted = states.wait_for(|state| !state.leftovers.values().any(is_deleted));
        let _ = tokio::time::timeout(DELETION_TIMEOUT, deleted).await;
        Ok(Some((names, freed)))
    }
}

/// Only an administrator may empty the trash. Others may replace a VM of the same name that they could have purged.
fn may_displace(who: &CallerIdentity, vm: &Name, file: &Leftover) -> bool {
    let is_own = |definition: &Definition| {
        who.narrowed_to()
            .is_none_or(|tags| !tags.is_disjoint(&definition.spec.tags))
    };
    match file.deletion().map(|it| &it.origin) {
        _ if who.role() >= Some(Role::Admin) && who.narrowed_to().is_none() => true,
        Some(TrashOrigin::DeletedVm { definition, .. }) => {
            file.of == vm.as_str() && is_own(definition)
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use cluster_model::access::Bearer;
    use serde_json::{Value, json};

    use super::*;

    fn trashed(origin: Value) -> Leftover {
        let trash = json!({ "deletion": 1, "origin": origin, "age_s": 0, "aged_at": 1 });
        let file = json!({
            "volume": 1, "path": "db.raw", "size_bytes": 512, "of": "db",
            "since": 1, "token": 1, "at_ms": 0, "keep": true, "trash": trash,
        });
        serde_json::from_value(file).unwrap()
    }

    #[test]
    fn only_an_administrator_displaces_the_files_of_others() {
        let boot = cluster_model::Boot::Disk(Default::default());
        let spec = json!({ "vcpus": 1, "memory_mib": 64, "boot": boot, "tags": ["shop"] });
        let definition = json!({ "spec": spec, "disks": [] });
        let disk = trashed(json!({ "deleted-vm": { "vm": 1, "definition": definition } }));
        let stray = trashed(json!("deleted-file"));
        let name = |text: &str| Name::new(text).unwrap();
        for (role, tag, vm, file, expected) in [
            (Role::Admin, None, "web", &stray, true),
            (Role::Admin, Some("hr"), "db", &disk, false),
            (Role::Operator, None, "db", &disk, true),
            (Role::Operator, None, "web", &disk, false),
            (Role::Operator, None, "db", &stray, false),
            (Role::Operator, Some("shop"), "db", &disk, true),
            (Role::Operator, Some("hr"), "db", &disk, false),
        ] {
            let who = CallerIdentity::Bearer(Bearer {
                token: "t".into(),
                user: name("ann"),
                role,
                tags: tag.into_iter().map(name).collect(),
            });
            assert_eq!(
                may_displace(&who, &name(vm), file),
                expected,
                "{who:?} {vm}"
            );
        }
    }
}
