// Dialogs that create, restore, verify, prune and delete backups.
import { useState } from "preact/hooks";
import { allPages, call } from "../../api/client";
import { ONCE, useLoad } from "../../api/query";
import { clusterctl } from "../../lib/command";
import { bytes, count, dateTime } from "../../lib/format";
import { FormDialog } from "../../ui/dialog";
import { CheckField, SelectField, useForm } from "../../ui/form";
import { ErrorNotice, Notice } from "../../ui/states";
import { NameField, useVolumes, VolumeField } from "../vm/fields";
import { followOperation } from "../vm/follow";
import type { Vm } from "../vm/model";
import "../vm/vm.css";
import { KeyField, useKeys } from "./keys";
import type { Backup } from "./load";
import { keepsNothing, RetentionFields, retentionFlags } from "./retention";

export function BackupDialog({ vm }: { vm: Vm }) {
  const volumes = useVolumes();
  const { values, field } = useForm({ volume: "", full: false });
  const holdsDisk = (name: string) => vm.disks.some(({ volume }) => volume === name);
  const volume = values.volume || (volumes.all?.find(({ name }) => !holdsDisk(name))?.name ?? "");
  const { full } = values;
  const backUp = async () =>
    followOperation(
      `Backup of ${vm.name}`,
      await call("VmBackupCreate", { path: { vm: vm.name }, body: { volume, full } }),
    );
  return (
    <FormDialog
      title={`Back up ${vm.name}`}
      operation="VmBackupCreate"
      action="Back up"
      command={clusterctl("vm backup", [vm.name], { "to-volume": volume || "VOLUME", full })}
      onSubmit={backUp}
    >
      <VolumeField label="Destination volume" volumes={volumes} {...field("volume")} value={volume} />
      {holdsDisk(volume) && (
        <Notice tone="warn">This volume also holds the VM's disks. If it fails, both are lost.</Notice>
      )}
      <CheckField
        label="Full backup"
        hint="Copy all data, even if an incremental backup is possible."
        {...field("full")}
      />
    </FormDialog>
  );
}

const TARGETS = [
  ["new", "As a new VM"],
  ["in-place", "In place of the existing VM"],
] as const;

/** `exists` says whether a VM has the name in the backup. */
export function RestoreDialog({ backup, exists }: { backup: Backup; exists: boolean }) {
  const volumes = useVolumes();
  const keys = useKeys().data?.keys;
  const { values, field } = useForm({
    target: "new",
    name: exists ? `${backup.vm}-restored` : backup.vm,
    volume: "",
    start: !exists,
    connect: false,
    key: "",
  });
  const { volume, start, key } = values;
  const in_place = values.target === "in-place";
  const name = in_place ? backup.vm : values.name;
  const connect = !in_place && values.connect;
  const needsKey = backup.key_id !== "" && keys?.every(({ id }) => id !== backup.key_id);
  const restore = async () => {
    // Without a name, the server refuses to replace another VM that has taken the name in the backup.
    const body = { from: backup.volume, name: in_place ? "" : name, volume, start, in_place, connect, backup_key: key };
    followOperation(`Restore of ${backup.vm}`, await call("VmRestore", { path: { backup: backup.name }, body }), name);
  };
  const flags = {
    "from-volume": backup.volume,
    "in-place": in_place,
    name: name !== backup.vm && name,
    "to-volume": volume,
    "key-file": needsKey && "backup.key",
    "no-start": !start,
    connect,
  };
  return (
    <FormDialog
      danger={in_place}
      title={`Restore ${backup.vm}`}
      operation="VmRestore"
      action="Restore"
      command={clusterctl("vm restore", [backup.name], flags)}
      onSubmit={restore}
    >
      <p>This restores the backup of {dateTime(backup.taken_at)}.</p>
      {exists && <SelectField<string> label="Restore" options={TARGETS} {...field("target")} />}
      {in_place ? (
        <Notice tone="warn">
          {name} must be stopped. It gets the backup&apos;s disks, CPUs, memory and firmware, and keeps its identity,
          network and tags. Its current disks and snapshots go to the trash.
        </Notice>
      ) : (
        <NameField
          label="Name"
          hint={
            name === backup.vm
              ? "The VM keeps its UUID and MAC addresses."
              : "The VM gets a new UUID and new MAC addresses."
          }
          {...field("name")}
        />
      )}
      <VolumeField
        label="Volume for the disks"
        volumes={volumes}
        unset={in_place ? "Same as the current disks" : "As in the backup"}
        {...field("volume")}
      />
      {needsKey && <KeyField backup={backup} {...field("key")} />}
      {!in_place && (
        <CheckField
          label="Connect to the network"
          hint="Otherwise, a copy whose original still exists is disconnected, and keeps only its teams' tags."
          {...field("connect")}
        />
      )}
      <CheckField label="Start the VM" {...field("start")} />
    </FormDialog>
  );
}

export function VerifyDialog({ backup: { name, vm, volume } }: { backup: Backup }) {
  const request = { path: { backup: name }, body: { from: volume } };
  return (
    <FormDialog
      title={`Verify a backup of ${vm}`}
      operation="VmBackupVerify"
      action="Verify"
      command={clusterctl("backup verify", [name], { volume })}
      onSubmit={async () => followOperation(`Verification of ${name}`, await call("VmBackupVerify", request))}
    >
      <p>This reads the backup and those that it is based on, and checks their lengths and checksums.</p>
    </FormDialog>
  );
}

export function PruneDialog({ backup: { vm, volume } }: { backup: Backup }) {
  const [retention, setRetention] = useState({ last: 1, daily: 7, weekly: 4, monthly: 0 });
  const { last, daily, weekly, monthly } = retention;
  const rules = { retention_last: last, retention_daily: daily, retention_weekly: weekly, retention_monthly: monthly };
  const preview = useLoad(
    keepsNothing(retention) ? null : JSON.stringify(retention),
    (signal) =>
      allPages(async (page_token) => {
        const reply = await call("VmBackupList", { query: { from: volume, vm, page_token, ...rules }, signal });
        return [reply.backups, reply.next_page];
      }),
    ONCE,
  );
  const removed = preview.data?.filter(({ verdict }) => verdict === "remove") ?? [];
  const size = bytes(removed.reduce((sum, backup) => sum + backup.file_bytes, 0));
  const prune = async () =>
    followOperation(
      `Pruning the backups of ${vm}`,
      await call("VmBackupPrune", { path: { vm }, body: { volume, retention } }),
    );
  return (
    <FormDialog
      danger
      title={`Prune the backups of ${vm} on ${volume}`}
      operation="VmBackupPrune"
      action="Prune"
      disabled={keepsNothing(retention) || (removed.length === 0 && "No backup would be removed")}
      command={clusterctl("backup prune", [vm], { volume, ...retentionFlags(retention) })}
      onSubmit={prune}
    >
      <p>A backup stays if any of these rules keeps it, or if a backup that stays is based on it.</p>
      <RetentionFields value={retention} onChange={setRetention} />
      {preview.error && <ErrorNotice error={preview.error} />}
      {preview.data && (
        <Notice tone={removed.length > 0 ? "warn" : "info"}>
          This removes {removed.length} of {count(preview.data.length, "backup")} with {size} of data.
        </Notice>
      )}
    </FormDialog>
  );
}

export function DeleteDialog({ backup: { name, volume } }: { backup: Backup }) {
  const request = { path: { backup: name }, query: { volume } };
  return (
    <FormDialog
      danger
      title={`Delete the backup ${name}`}
      operation="VmBackupDelete"
      action="Delete"
      command={clusterctl("backup delete", [name], { volume })}
      onSubmit={async () => followOperation(`Deletion of ${name}`, await call("VmBackupDelete", request))}
    >
      <p>This removes the backup from {volume}. It can be restored only if the cluster's trash is on.</p>
      <p>All other backups stay restorable: files that they are based on remain until the last of them is removed.</p>
    </FormDialog>
  );
}
