//! Passes each command to the function that applies it.

use super::vms::Disposal;
use super::{Applied, Entry};
use crate::FIRST_NODE;
use crate::replicated::command::Command;
use crate::replicated::rejection::Rejection;
use crate::replicated::reply::Outcome;
use crate::replicated::state::ClusterState;
use crate::text::store_at;

impl ClusterState {
    pub(super) fn dispatch(&mut self, entry: &mut Entry<'_>, command: &Command) -> Applied {
        if self.cluster.is_none() && !matches!(command, Command::InitCluster { .. }) {
            return Err(Rejection::NotInitialised);
        }
        if self.level >= crate::feature_levels::LOSSLESS_RECOVERY {
            self.check_sizes_for(command)?;
        }
        if self.level >= crate::feature_levels::SAFE_DEFAULTS {
            self.check_fence_holds(command)?;
            self.check_attachments(command)?;
        }
        self.check_replica_lock(command)?;
        self.check_not_locked(command)?;
        self.check_record_for(command)?;
        self.within_quotas(command, |state| state.apply_command(entry, command))
    }

    fn apply_command(&mut self, entry: &mut Entry<'_>, command: &Command) -> Applied {
        match command {
            Command::InitCluster {
                id,
                name,
                broker_uid,
                node_name,
                address,
                level,
            } => {
                let _storing = store_at(*level);
                self.init_cluster(entry, id, name, *broker_uid, node_name, address)?;
                // The level comes from the entry, so that replicas of different versions agree.
                self.level = *level;
                Ok(Outcome::Node(FIRST_NODE))
            }
            Command::JoinNode {
                token,
                secret_hash,
                name,
                address,
                key,
            } => self.join_node(entry, (token, secret_hash), name, address, *key),
            Command::Voters { voters } => self.voters_changed(entry, voters),
            Command::RemoveNode { node } => self.remove_node(entry, *node),
            Command::RenameNode {
                node,
                name,
                frees_old_names,
            } => self.rename_node(entry, *node, name, *frees_old_names),
            Command::RegisterNode {
                node,
                incarnation,
                replaces,
                address,
                facts,
            } => self.register_node(entry, *node, (*incarnation, *replaces), address, facts),
            Command::Absent {
                node,
                incarnation,
                duration_ms,
            } => self.absent(entry, *node, *incarnation, *duration_ms),
            Command::Returned {
                node,
                incarnation,
                absence,
            } => self.returned(*node, *incarnation, *absence),
            Command::NodeLost {
                node,
                incarnation,
                why,
            } => self.node_lost(entry, *node, *incarnation, why),
            Command::StartDrain {
                node,
                reason,
                with_storage,
            } => self.start_drain(entry, *node, reason, *with_storage),
            Command::DrainTrouble {
                node,
                vm,
                reason,
                stuck,
            } => self.drain_trouble(entry, *node, *vm, reason, *stuck),
            Command::EndDrain { node } => self.end_drain(entry, *node),
            Command::Uncordon { node, failback } => self.uncordon(entry, *node, *failback),
            Command::StayAway { node, vm, reason } => self.skip_failback(entry, *node, *vm, reason),
            Command::EndFailback { node } => self.end_failback(entry, *node),
            Command::AddVolume {
                name,
                url,
                uuid,
                fence,
                settle_ms,
                size_bytes,
                nodes,
                tls_ca,
            } => {
                let volume = crate::replicated::state::Volume {
                    id: crate::ids::VolumeId(entry.index.0),
                    name: name.clone(),
                    url: url.clone(),
                    uuid: uuid.clone(),
                    fence: *fence,
                    settle_ms: *settle_ms,
                    nodes: nodes.clone(),
                    size_bytes: *size_bytes,
                    tls_ca: tls_ca.clone(),
                    redirected: Default::default(),
                    has_protected_cache: false,
                    compresses: false,
                    risks: None,
                };
                self.add_volume(entry, volume)
            }
            Command::CertifyVolume {
                volume,
                fence,
                settle_ms,
            } => self.certify_volume(entry, *volume, *fence, *settle_ms),
            Command::Volume { volume, change } => self.change_volume(entry, *volume, change),
            Command::RelocateVolume {
                volume,
                url,
                tls_ca,
                fence,
                settle_ms,
            } => self.relocate_volume(entry, *volume, (url, tls_ca), (*fence, *settle_ms)),
            Command::RemoveVolume { volume } => self.remove_volume(entry, *volume),
            Command::CreateVm {
                name,
                spec,
                disks,
                desired,
            } => self.create_vm(entry, name, (spec, disks), *desired),
            Command::ChangeVm { vm, change } => self.change_vm(entry, *vm, change),
            Command::DefineVm {
                vm,
                expects,
                name,
                spec,
                disks,
            } => self.define_vm(entry, (*vm, *expects), name, (spec, disks)),
            Command::Wish { vm, wish } => self.request_power_action(entry, *vm, *wish),
            Command::SetNetwork { name, network } => {
                self.set_network(entry, name, network.as_ref())
            }
            Command::DeleteVm { vm, keep_disks } => {
                if *keep_disks {
                    self.delete_vm(entry, *vm, Disposal::Keep)
                } else {
                    self.delete_vm(entry, *vm, Disposal::Trash)
                }
            }
            Command::Lun {
                volume,
                node,
                key,
                step,
            } => self.apply_lun(entry, (*volume, *node), *key, step),
            Command::SetAccount { volume, account } => self.set_account(entry, *volume, account),
            Command::SignedIn {
                volume,
                node,
                key,
                refusal,
            } => self.record_sign_in(entry, (*volume, *node), key, refusal.as_deref()),
            Command::SignIn(command) => self.apply_sign_in(entry, command),
            Command::Trash(command) => self.apply_trash(entry, command),
            Command::LeaveFile {
                volume,
                path,
                size_bytes,
                token,
                keep,
            } => self.leave_file(entry, *volume, path, (*size_bytes, *token), (*keep, false)),
            Command::FileGone {
                volume,
                path,
                token,
            } => self.file_gone(entry, *volume, path, *token),
            Command::SetDesired {
                vm,
                desired,
                forced,
                on,
            } => self.set_desired(entry, *vm, *desired, *forced, *on),
            Command::StopVm { vm, timeout_s } => self.stop_vm(entry, *vm, *timeout_s),
            Command::VolumeMeasured {
                volume,
                larger,
                comparison,
            } => self.volume_measured(entry, *volume, larger, comparison.as_ref()),
            Command::EndExport { vm, export } => {
                if self.vm(*vm)?.export == Some(*export) {
                    self.end_export(entry, *vm)
                } else {
                    Ok(Outcome::Nothing)
                }
            }
            Command::ExportDisks { vm, ends: true, .. } => self.end_export(entry, *vm),
            Command::ExportDisks { vm, on, .. } => self.export_disks(entry, *vm, *on),
            Command::StartVm {
                vm,
                node,
                expects,
                why,
            } => self.start_vm(entry, *vm, *node, *expects, why),
            Command::DisksMade { vm, token } => self.disks_made(*vm, *token),
            Command::Activated { vm, node, token } => self.activated(entry, *vm, *node, *token),
            Command::Rebooted {
                vm,
                node,
                token,
                reboots,
            } => self.rebooted(entry, *vm, *node, *token, *reboots),
            Command::Release {
                vm,
                node,
                expects,
                reason,
            } => self.release(entry, *vm, *node, *expects, reason),
            Command::Rekey {
                vm,
                node,
                expects,
                above,
                settle,
                reason,
            } => self.rekey(entry, *vm, *node, (*expects, *above), *settle, reason),
            Command::QueueMigration {
                vm,
                to,
                options,
                cause,
                why,
            } => self.queue_migration(entry, *vm, *to, options, cause, why),
            Command::StartMigration {
                migration,
                expects,
                ticket,
            } => self.start_migration(entry, *migration, *expects, ticket),
            Command::RenewMigrationToken { migration, burnt } => {
                self.renew_migration_token(entry, *migration, *burnt)
            }
            Command::Cutover {
                migration,
                expects,
                claimed,
                post_copy,
            } => self.cutover(entry, *migration, (*expects, *claimed), *post_copy),
            Command::EndPostCopy { migration, lost } => {
                self.end_post_copy(entry, *migration, lost.as_deref())
            }
            Command::LeaveCopies { migration } => self.leave_copies(entry, *migration),
            Command::AbortMigration { migration, reason } => {
                self.abort_migration(entry, *migration, reason)
            }
            Command::LimitMigration {
                migration,
                bandwidth_max_bytes_s,
            } => self.limit_migration(entry, *migration, *bandwidth_max_bytes_s),
            Command::ReportMigration { migration, summary } => {
                self.report_migration(*migration, summary)
            }
            Command::SetSettings { settings } => self.set_settings(entry, settings),
            Command::LongerLeasesEnded { since } => self.longer_leases_ended(*since),
            Command::SetRule { name, rule } => self.set_rule(entry, name, rule.as_ref()),
            Command::Conditional(command) => {
                self.check_precondition(command)?;
                self.dispatch(entry, &command.unconditional())
            }
            Command::SetMail { mail } => self.set_mail(entry, mail.as_deref()),
            Command::SetQuota { tag, quota } => self.set_quota(entry, tag, quota.as_ref()),
            Command::SetTeam { tag, team } => self.set_team(entry, tag, team.as_ref()),
            Command::FoundTrust {
                authority,
                first_node_key,
            } => self.found_trust(entry, authority, *first_node_key),
            Command::CreateJoinToken {
                id,
                node,
                role,
                secret_hash,
                expires_at_ms,
            } => {
                let token = crate::replicated::trust::JoinToken {
                    node: node.clone(),
                    role: *role,
                    secret_hash: *secret_hash,
                    expires_at_ms: *expires_at_ms,
                    made_by: entry.recorded_actor(),
                    used_by: None,
                };
                self.create_join_token(entry, id, token)
            }
            Command::RevokeJoinToken { id } => self.revoke_join_token(entry, id),
            Command::CreateAccessToken {
                id,
                user,
                role,
                tags,
                secret_hash,
                expires_at_ms,
            } => {
                let token = crate::replicated::trust::AccessToken {
                    user: user.clone(),
                    role: *role,
                    tags: tags.clone(),
                    secret_hash: *secret_hash,
                    expires_at_ms: *expires_at_ms,
                    made_by: entry.recorded_actor(),
                    made_at_ms: entry.at_ms,
                };
                self.create_access_token(entry, id, token)
            }
            Command::RevokeAccessToken { id } => self.revoke_access_token(entry, id),
            Command::RotateAuthority {
                expects,
                roots,
                issuing,
            } => self.rotate_authority(entry, *expects, roots, issuing),
            Command::RetireRoot { fingerprint } => self.retire_root(entry, fingerprint),
            Command::TrustCluster { name, cluster } => self.trust_cluster(entry, name, cluster),
            Command::DistrustCluster { name } => self.distrust_cluster(entry, name),
            Command::RaiseLevel { to } => self.raise_level(entry, *to),
            Command::Recover {
                gone,
                heir,
                leaves_out,
                says,
            } => self.recover(entry, gone, heir.as_ref(), *leaves_out, says),
            Command::HostOff {
                node,
                incarnation,
                says,
            } => self.host_off(entry, *node, *incarnation, says),
            Command::Snapshot { vm, change } => self.change_snapshots(entry, *vm, change),
            Command::GrowDisk {
                vm,
                disk,
                size_bytes,
            } => self.grow_disk(entry, *vm, *disk, *size_bytes),
            Command::Prepare { vm, step } => self.apply_preparation_step(entry, *vm, step),
            Command::DisksGrown {
                vm,
                token,
                sizes,
                told,
            } => self.disks_grown(*vm, *token, sizes, *told),
            Command::Hotplug { vm, token, step } => self.hotplug(entry, (*vm, *token), step),
            Command::SwitchDisks { migration, expects } => {
                self.switch_disks(entry, *migration, *expects)
            }
            Command::Image { name, change } => self.change_image(entry, name, change),
            Command::Operation(command) => self.apply_operation(entry, command),
            Command::Scheduling(command) => self.apply_scheduling(entry, command),
            Command::Remote(command) => self.apply_remote(entry, command),
            Command::Replica(command) => self.apply_replica(entry, command),
            Command::GiveUp { vm, expects, why } => self.give_up(entry, *vm, *expects, why),
            Command::Redirect {
                volume,
                node,
                through,
                ticket,
                why,
            } => self.redirect(entry, (*volume, *node), *through, ticket, why),
            Command::SetAlert { kind, says } => self.set_alert(entry, kind, says.as_deref()),
            Command::ReportActivity { node, reports } => {
                self.record_activity(entry.index, *node, reports)
            }
            Command::Note {
                objects,
                severity,
                kind,
                detail,
                why,
            } => {
                self.note(
                    entry,
                    *severity,
                    objects.clone(),
                    kind,
                    detail.clone(),
                    Some(why.clone()),
                );
                Ok(Outcome::Nothing)
            }
        }
    }
}
