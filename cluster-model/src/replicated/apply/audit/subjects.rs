//! Finds the object that a command changes, and describes the fields of it that users control.
//!
//! Old logs must replay to the same records, so describing more of a released command needs a format level. Types that
//! hold secrets are destructured without `..`, so that a new field does not compile until it is shown or hidden.

use std::collections::BTreeSet;

use super::description::Description;
use crate::ids::{LogIndex, Name, NodeId, SnapshotId, VmId, VolumeId};
use crate::replicated::command::operations::{KeyCommand, OperationCommand};
use crate::replicated::command::remote::RemoteCommand;
use crate::replicated::command::{Command, SchedulingCommand, SignInCommand, TrashCommand};
use crate::replicated::event::Object;
use crate::replicated::settings::{RETIRED_SETTINGS, SETTINGS};
use crate::replicated::state::operations::{ScheduleOptions, Task};
use crate::replicated::state::remotes::Share;
use crate::replicated::state::sign_in::{Directory, GroupGrant, OidcProvider, User};
use crate::replicated::state::{Boot, CloudInit, ClusterState};

/// The object of a command, which need not exist before or after it.
#[derive(Debug)]
pub(super) enum Subject {
    /// An object without a description.
    Other,
    Cluster,
    Vm(VmId),
    Node(NodeId),
    Volume(VolumeId),
    Network(Name),
    Rule(Name),
    Schedule(Name),
    SnapshotSchedule(Name),
    BackupKey(String),
    Remote(Name),
    Quota(Name),
    Team(Name),
    JoinToken(String),
    Token(String),
    User(String),
    /// A new session's token, and its local user.
    Session(String, Option<String>),
    Directory,
    Oidc,
    Mail,
}

impl Subject {
    /// Returns the subject of the command at `index`, which is also the ID of a VM or volume that it creates.
    pub(super) fn of(index: LogIndex, command: &Command) -> Subject {
        match command {
            Command::SetSettings { .. }
            | Command::RaiseLevel { .. }
            | Command::Scheduling(
                SchedulingCommand::Disarm { .. }
                | SchedulingCommand::Arm { .. }
                | SchedulingCommand::ShutDownCluster
                | SchedulingCommand::ResumeCluster { .. }
                | SchedulingCommand::Silence { .. },
            ) => Subject::Cluster,
            Command::CreateVm { .. } | Command::Trash(TrashCommand::RestoreVm { .. }) => {
                Subject::Vm(VmId(index.0))
            }
            Command::ChangeVm { vm, .. }
            | Command::DefineVm { vm, .. }
            | Command::DeleteVm { vm, .. }
            | Command::Trash(TrashCommand::PurgeVm { vm })
            | Command::Wish { vm, .. }
            | Command::SetDesired { vm, .. }
            | Command::StopVm { vm, .. }
            | Command::ExportDisks { vm, .. }
            | Command::EndExport { vm, .. }
            | Command::Snapshot { vm, .. }
            | Command::GrowDisk { vm, .. } => Subject::Vm(*vm),
            Command::RemoveNode { node }
            | Command::RenameNode { node, .. }
            | Command::StartDrain { node, .. }
            | Command::Uncordon { node, .. }
            | Command::Scheduling(SchedulingCommand::Cordon { node })
            | Command::Scheduling(SchedulingCommand::SetLabels { node, .. }) => {
                Subject::Node(*node)
            }
            Command::Scheduling(SchedulingCommand::StartDrains { nodes, .. }) => {
                nodes.first().copied().map_or(Subject::Other, Subject::Node)
            }
            Command::AddVolume { .. } => Subject::Volume(VolumeId(index.0)),
            Command::CertifyVolume { volume, .. }
            | Command::RelocateVolume { volume, .. }
            | Command::Volume { volume, .. }
            | Command::SetAccount { volume, .. }
            | Command::RemoveVolume { volume } => Subject::Volume(*volume),
            Command::SetNetwork { name, .. } => Subject::Network(name.clone()),
            Command::SetRule { name, .. } => Subject::Rule(name.clone()),
            Command::Conditional(command) => Subject::of(index, &command.unconditional()),
            Command::SetMail { .. } => Subject::Mail,
            Command::SetQuota { tag, .. } => Subject::Quota(tag.clone()),
            Command::SetTeam { tag, .. } => Subject::Team(tag.clone()),
            Command::CreateJoinToken { id, .. } | Command::RevokeJoinToken { id } => {
                Subject::JoinToken(id.clone())
            }
            Command::CreateAccessToken { id, .. } | Command::RevokeAccessToken { id } => {
                Subject::Token(id.clone())
            }
            Command::SignIn(command) => Subject::of_sign_in(command),
            Command::Operation(command) => Subject::of_operation(index, command),
            Command::Remote(command) => Subject::of_remote(index, command),
            _ => Subject::Other,
        }
    }

    fn of_sign_in(command: &SignInCommand) -> Subject {
        match command {
            SignInCommand::PutUser { name, .. } | SignInCommand::RemoveUser { name } => {
                Subject::User(name.clone())
            }
            SignInCommand::OpenSession(new) => {
                let user = new.local_user.as_ref().map(|_| new.session.subject.clone());
                Subject::Session(new.id.clone(), user)
            }
            SignInCommand::CloseSessions { .. } => Subject::Other,
            SignInCommand::SetDirectory(_) | SignInCommand::IdentifyGroups { .. } => {
                Subject::Directory
            }
            SignInCommand::SetOidc(_) => Subject::Oidc,
        }
    }

    fn of_operation(index: LogIndex, command: &OperationCommand) -> Subject {
        match command {
            OperationCommand::SetSchedule { name, .. }
            | OperationCommand::UpdateSchedule { name, .. } => Subject::Schedule(name.clone()),
            OperationCommand::SetSnapshotSchedule { name, .. } => {
                Subject::SnapshotSchedule(name.clone())
            }
            OperationCommand::BackupKey(KeyCommand::Use { volume, .. }) => Subject::Volume(*volume),
            OperationCommand::BackupKey(KeyCommand::Add { id, .. } | KeyCommand::Remove { id }) => {
                Subject::BackupKey(id.clone())
            }
            OperationCommand::Start { task, .. } => match &**task {
                Task::Apply { existing, .. } => {
                    Subject::Vm(existing.map_or(VmId(index.0), |(vm, _)| vm))
                }
                Task::Shutdown { vm, .. } => Subject::Vm(*vm),
                _ => Subject::Other,
            },
            _ => Subject::Other,
        }
    }

    fn of_remote(index: LogIndex, command: &RemoteCommand) -> Subject {
        match command {
            RemoteCommand::Invite { name, .. }
            | RemoteCommand::Accept { name, .. }
            | RemoteCommand::Pair { name, .. }
            | RemoteCommand::Allow { name, .. }
            | RemoteCommand::Remove { name, .. } => Subject::Remote(name.clone()),
            RemoteCommand::Lend { volume, .. } => Subject::Volume(*volume),
            RemoteCommand::Borrow { .. } => Subject::Volume(VolumeId(index.0)),
            RemoteCommand::Drain { node, .. } => Subject::Node(*node),
            RemoteCommand::ForgetVm { vm } => Subject::Vm(*vm),
            _ => Subject::Other,
        }
    }
}

impl ClusterState {
    /// Describes a subject. One that does not exist has no fields.
    pub(super) fn describe(&self, subject: &Subject) -> Description {
        let mut description = Description::default();
        let it = &mut description;
        match subject {
            Subject::Other => {}
            Subject::Cluster => self.describe_cluster(it),
            Subject::Vm(vm) => self.describe_vm(*vm, it),
            Subject::Node(node) => self.describe_node(*node, it),
            Subject::Volume(volume) => self.describe_volume(*volume, it),
            Subject::Network(name) => self.describe_network(name, it),
            Subject::Rule(name) => self.describe_rule(name, it),
            Subject::Schedule(name) => self.describe_schedule(name, it),
            Subject::SnapshotSchedule(name) => {
                let schedule = self.operations.snapshot_schedules.get(name);
                it.show("", schedule.map(|schedule| &schedule.spec));
            }
            Subject::BackupKey(id) => {
                if let Some(key) = self.operations.keys.get(id) {
                    it.hide("backup_key", &key.secret);
                }
            }
            Subject::Remote(name) => self.describe_remote(name, it),
            Subject::Quota(tag) => it.show("", self.quotas.get(tag)),
            Subject::Team(tag) => self.describe_team(tag, it),
            Subject::JoinToken(id) => self.describe_join_token(id, it),
            Subject::Token(id) => self.describe_token(id, it),
            Subject::User(name) => self.describe_user(name, it),
            Subject::Session(id, user) => {
                self.describe_token(id, it);
                let record = user.as_ref().and_then(|name| self.sign_in.users.get(name));
                if let Some(record) = record {
                    describe_credentials(&record.user, it);
                }
            }
            Subject::Directory => self.describe_directory(it),
            Subject::Mail => self.describe_mail(it),
            Subject::Oidc => self.describe_oidc(it),
        }
        description
    }

    /// Returns the VM, node or volume in whose history a command belongs.
    pub(super) fn audit_target(&self, subject: &Subject, command: &Command) -> Option<Object> {
        let vm = match (subject, command) {
            (Subject::Node(node), _) | (_, Command::HostOff { node, .. }) => {
                return Some(Object::Node(*node));
            }
            (Subject::Volume(volume), _) | (_, Command::LeaveFile { volume, .. }) => {
                return Some(Object::Volume(*volume));
            }
            (Subject::Vm(vm), _)
            | (_, Command::QueueMigration { vm, .. } | Command::Prepare { vm, .. })
            | (_, Command::Scheduling(SchedulingCommand::Admit { vm })) => *vm,
            (_, Command::AbortMigration { migration, .. })
            | (_, Command::LimitMigration { migration, .. }) => self.migrations.get(migration)?.vm,
            (_, Command::Operation(command)) => match &**command {
                OperationCommand::Start { task, .. } => task.vm()?,
                OperationCommand::Cancel { id } => self.operations.records.get(id)?.task.vm()?,
                _ => return None,
            },
            (_, Command::Replica(command)) => command.only_vm()?,
            (_, Command::Remote(command)) => match &**command {
                RemoteCommand::Export { vm, .. } | RemoteCommand::AcquireVm { vm, .. } => *vm,
                _ => return None,
            },
            _ => return None,
        };
        Some(Object::Vm(vm))
    }

    pub(super) fn names_of_nodes(&self, nodes: &BTreeSet<NodeId>) -> Vec<String> {
        nodes.iter().map(|node| self.node_label(*node)).collect()
    }

    fn describe_cluster(&self, it: &mut Description) {
        for setting in SETTINGS.iter().chain(RETIRED_SETTINGS) {
            it.show(setting.name, (setting.read)(&self.settings));
        }
        it.show("level", self.level);
        let disarmed = self.scheduling.disarmed.as_ref();
        it.show("disarmed_until_ms", disarmed.map(|period| period.until_ms));
    }

    fn describe_vm(&self, vm: VmId, it: &mut Description) {
        let Some(vm) = self.vms.get(&vm) else { return };
        let mut wanted = vm.wanted();
        if let Boot::Disk(pc) = &mut wanted.spec.boot
            && let Some(CloudInit {
                user_data,
                network_config,
                generation,
            }) = pc.cloud_init.take()
        {
            it.show(
                "cloud_init_generation",
                Some(generation).filter(|generation| *generation != 0),
            );
            it.hide("user_data", user_data);
            // A network configuration can contain keys and passwords.
            it.hide("network_config", network_config);
        }
        match &mut wanted.spec.boot {
            Boot::Disk(pc) => it.hide("smbios_serial", pc.smbios_serial.take()),
            Boot::Linux { cmdline, .. } => it.hide("cmdline", std::mem::take(cmdline)),
            _ => {}
        }
        // Notes have several lines, and people keep credentials in them.
        it.hide("notes", std::mem::take(&mut wanted.spec.notes));
        it.show("", &wanted.spec);
        // The stored form omits a default policy, whose other fields would then seem to change too.
        it.show("scheduling", wanted.spec.scheduling);
        it.show("name", &vm.name);
        it.show("desired", vm.desired);
        it.show("paused", vm.wishes.paused);
        it.show("balloon_mib", vm.wishes.balloon_mib);
        it.show("exported", vm.exported);
        for (number, disk) in wanted.disks.iter().enumerate() {
            let path = |field: &str| format!("disks.{number}.{field}");
            it.show(&path("volume"), self.volume_label(disk.volume));
            it.show(&path("path"), &disk.path);
            let size_bytes = disk.grows_to.unwrap_or(disk.size_bytes);
            it.show(&path("size_bytes"), size_bytes);
            it.show(&path("bus"), disk.bus);
            it.show(&path("serial"), &disk.serial);
            it.show(&path("read_only"), disk.read_only);
            it.show(&path("limits"), disk.limits);
        }
        let snapshots = vm.snapshots.iter().filter(|snapshot| !snapshot.deleted);
        let names: Vec<&Name> = snapshots.map(|snapshot| &snapshot.name).collect();
        it.show("snapshots", names);
        for snapshot in vm.snapshots.iter().filter(|snapshot| !snapshot.deleted) {
            let path = format!("snapshots.{}.description", snapshot.name);
            it.show(&path, &snapshot.description);
        }
        let name_of = |id: SnapshotId| {
            let snapshot = vm.snapshots.iter().find(|snapshot| snapshot.id == id);
            snapshot.map(|snapshot| &snapshot.name)
        };
        it.show("reverts_to", vm.reverts_to.and_then(name_of));
    }

    fn describe_node(&self, id: NodeId, it: &mut Description) {
        let Some(node) = self.nodes.get(&id) else {
            return;
        };
        it.show("name", &node.name);
        it.show("role", node.role);
        it.show("address", &node.address);
        it.show("maintenance", node.duty);
        if node.cordoned {
            it.show("cordoned", true);
        }
        it.show("labels", self.scheduling.labels_of(id));
    }

    fn describe_volume(&self, id: VolumeId, it: &mut Description) {
        let Some(volume) = self.volumes.get(&id) else {
            return;
        };
        it.show("url", &volume.url);
        it.show("fence", volume.fence);
        it.show("settle_ms", volume.settle_ms);
        it.show("nodes", self.names_of_nodes(&volume.nodes));
        if let Some(servers) = self.volume_servers.get(&id) {
            let nodes = servers.nodes.keys().copied().collect();
            it.show("served_by", self.names_of_nodes(&nodes));
        }
        it.hide("tls_ca", &volume.tls_ca);
        if let Some((key_id, _)) = self.operations.key_of_volume(id) {
            it.show("backup_key_id", key_id);
        }
        if let Some(record) = self.accounts.get(&id) {
            it.show("user", &record.account.user);
            it.hide("credentials", &record.account);
        }
        if let Some(Share::Lent(clusters)) = self.remotes.shares.get(&id) {
            let names = clusters.iter().map(|cluster| self.remotes.label(cluster));
            it.show("shared_with", names.collect::<Vec<_>>());
        }
    }

    fn describe_network(&self, name: &Name, it: &mut Description) {
        let Some(network) = self.networks.get(name) else {
            return;
        };
        it.show("bridge", &network.bridge);
        it.show("vlan", network.vlan);
        if !network.security.is_empty() {
            it.show("security", &network.security);
        }
        for (node, bridge) in &network.elsewhere {
            it.show(&format!("bridges.{}", self.node_label(*node)), bridge);
        }
    }

    fn describe_rule(&self, name: &Name, it: &mut Description) {
        let Some(rule) = self.rules.get(name) else {
            return;
        };
        let terms = rule.terms();
        it.show("effect", terms.effect);
        it.show("soft", terms.soft);
        let vms: Vec<String> = terms.named_vms().map(|vm| self.member_name(vm)).collect();
        it.show("vms", vms);
        it.show("tags", terms.tags);
        it.show("nodes", self.names_of_nodes(terms.nodes));
        it.show("labels", terms.labels);
    }

    fn describe_schedule(&self, name: &Name, it: &mut Description) {
        let Some(schedule) = self.operations.schedules.get(name) else {
            return;
        };
        let spec = &schedule.spec;
        let vms: Vec<String> = spec.vms.iter().map(|vm| self.vm_label(*vm)).collect();
        it.show("vms", vms);
        it.show("tags", &spec.tags);
        it.show("volume", self.volume_label(spec.volume));
        it.show("every_s", spec.every_s);
        it.show("offset_s", spec.offset_s);
        it.show("retention", spec.retention);
        if spec.verify_every_s > 0 {
            it.show("verify_every_s", spec.verify_every_s);
        }
        let options = &spec.options;
        if **options != ScheduleOptions::default() {
            it.show("all_vms", options.all_vms);
            it.show(
                "time_zone",
                options.time_zone.as_ref().map(|zone| &zone.name),
            );
            it.show("", &options.copy);
        }
    }

    fn describe_remote(&self, name: &Name, it: &mut Description) {
        if let Some(peer) = self.remotes.peers.get(name) {
            it.show("cluster_id", &peer.identity.id);
            it.show("allowance", &peer.allowance);
        }
        let invitation = self.remotes.invitations.get(name);
        if let Some(invitation) = invitation.filter(|invitation| invitation.used_by.is_none()) {
            it.show("pairing_token.expires_at_ms", invitation.expires_at_ms);
            it.show("pairing_token.allowance", &invitation.allowance);
        }
    }

    fn describe_team(&self, tag: &Name, it: &mut Description) {
        if let Some(team) = self.teams.get(tag) {
            let volumes = team.volumes.iter().map(|id| self.volume_label(*id));
            it.show("networks", &team.networks);
            it.show("vlans", team.vlans.to_string());
            it.show("volumes", Vec::from_iter(volumes));
        }
    }

    fn describe_join_token(&self, id: &str, it: &mut Description) {
        if let Some(token) = self.trust.join_tokens.get(id) {
            it.show("node", &token.node);
            it.show("role", token.role);
            it.show("expires_at_ms", token.expires_at_ms);
        }
    }

    fn describe_token(&self, id: &str, it: &mut Description) {
        if let Some(token) = self.trust.access_tokens.get(id) {
            it.show("user", &token.user);
            it.show("role", token.role);
            it.show("tags", &token.tags);
            it.show("expires_at_ms", token.expires_at_ms);
        }
    }

    fn describe_user(&self, name: &str, it: &mut Description) {
        let Some(record) = self.sign_in.users.get(name) else {
            return;
        };
        let User {
            grant,
            disabled,
            require_totp,
            password: _,
            totp: _,
        } = &record.user;
        it.show("", grant);
        it.show("disabled", disabled);
        it.show("require_totp", require_totp);
        describe_credentials(&record.user, it);
    }

    fn describe_mail(&self, it: &mut Description) {
        let Some(mail) = self.mail.as_deref() else {
            return;
        };
        it.show("host", &mail.host);
        it.show("port", mail.port);
        it.show("security", mail.security);
        it.hide("ca_pem", &mail.ca_pem);
        it.show("user", &mail.user);
        it.hide("password", &mail.password);
        it.show("sender", &mail.sender);
        it.show("recipients", &mail.recipients);
    }

    fn describe_directory(&self, it: &mut Description) {
        let Some(Directory {
            servers,
            ca_pem,
            base_dn,
            bind_user,
            bind_password,
            user_attribute,
            groups,
            group_ids: _,
        }) = self.sign_in.directory.as_deref()
        else {
            return;
        };
        it.show("servers", servers);
        it.hide("ca_pem", ca_pem);
        it.show("base_dn", base_dn);
        it.show("bind_user", bind_user);
        it.hide("bind_password", bind_password);
        it.show("user_attribute", user_attribute);
        describe_groups(groups, it);
    }

    fn describe_oidc(&self, it: &mut Description) {
        let Some(OidcProvider {
            issuer,
            client_id,
            client_secret,
            ca_pem,
            label,
            scopes,
            user_claim,
            groups_claim,
            groups,
        }) = self.sign_in.oidc.as_deref()
        else {
            return;
        };
        it.show("issuer", issuer);
        it.show("client_id", client_id);
        it.hide("client_secret", client_secret);
        it.hide("ca_pem", ca_pem);
        it.show("label", label);
        it.show("scopes", scopes);
        it.show("user_claim", user_claim);
        it.show("groups_claim", groups_claim);
        describe_groups(groups, it);
    }
}

/// Groups go by name, so that removing one does not seem to change the next.
fn describe_groups(groups: &[GroupGrant], it: &mut Description) {
    for GroupGrant { group, grant } in groups {
        it.show(&format!("groups.{group}"), grant);
    }
}

fn describe_credentials(user: &User, it: &mut Description) {
    it.hide("password", &user.password);
    if let Some(totp) = &user.totp {
        it.hide("totp", &totp.sealed_secret);
        it.show("recovery_codes", totp.recovery_codes.len());
    }
}
