// Dialogs that move a VM's disks to another volume, or the VM to another cluster.
import { Globe } from "lucide-preact";
import { useState } from "preact/hooks";
import { call } from "../../api/client";
import { ONCE, type Query, useQuery } from "../../api/query";
import type { Schema } from "../../api/types";
import { clusterctl } from "../../lib/command";
import { bytes, capitalize, list, pairs } from "../../lib/format";
import { parsePairs } from "../../lib/parse";
import { href, navigate } from "../../lib/router";
import { Dialog, FormDialog } from "../../ui/dialog";
import { Advanced, CheckField, PairsField, SelectField, useForm } from "../../ui/form";
import { Empty, ErrorNotice, Notice } from "../../ui/states";
import { NameField, onlyChoice, useVolumes, VolumeField } from "./fields";
import { followMigration, followOperation } from "./follow";
import { Checking, Preflight, Warnings } from "./migrate";
import type { Vm } from "./model";

export function MoveDisksDialog({ vm }: { vm: Vm }) {
  const volumes = useVolumes();
  const [volume, setVolume] = useState("");
  const current = [...new Set(vm.disks.map((disk) => disk.volume))];
  const path = { vm: vm.name };
  // A running VM's disks move in a migration to its own node.
  const live = vm.node ? { to: vm.node, to_volume: volume } : undefined;
  const check = useQuery("VmMigrate", live && volume ? { path, body: { ...live, dry_run: true } } : null, ONCE);
  const move = async () => {
    if (live) followMigration((await call("VmMigrate", { path, body: live })).migration);
    else followOperation(`Moving the disks of ${vm.name}`, await call("VmMoveDisks", { path, body: { volume } }));
  };
  return (
    <FormDialog
      title={`Move the disks of ${vm.name}`}
      operation="VmMoveDisks"
      action="Move disks"
      command={clusterctl("vm move-storage", [vm.name], { "to-volume": volume || "VOLUME" })}
      onSubmit={move}
    >
      <VolumeField
        label="Destination volume"
        hint={`The disks are on ${list(current, "no volume")} now. Their snapshots move with them.`}
        volumes={volumes}
        value={volume}
        onChange={setVolume}
      />
      {live && volume && <Preflight check={check} />}
    </FormDialog>
  );
}

export function MoveRemoteDialog({ vm }: { vm: Vm }) {
  const remotes = useQuery("RemoteList", { query: { local_only: true } }, ONCE);
  const names = remotes.data?.remotes.filter(({ state }) => state !== "invited").map(({ name }) => name) ?? [];
  const { values, field } = useForm({
    remote: "",
    withStorage: true,
    withoutBackups: false,
    name: "",
    volumes: "",
    networks: "",
  });
  const remote = values.remote || onlyChoice(names);
  const mapping = {
    with_storage: values.withStorage,
    without_backups: values.withoutBackups,
    volumes: parsePairs(values.volumes) ?? {},
    networks: parsePairs(values.networks) ?? {},
  };
  const request = (dry_run: boolean) => ({
    path: { vm: vm.name },
    body: { remote, mapping, new_name: values.name, migration: { dry_run } },
  });
  const check = useQuery("VmMigrateRemote", remote ? request(true) : null, ONCE);
  const title = `Move ${vm.name} to a remote`;

  if (remotes.data && names.length === 0) {
    return (
      <Dialog title={title}>
        <Empty icon={Globe} title="No remotes" action={<a href={href("remotes")}>Pair with another cluster</a>}>
          A VM can move to a cluster or standalone host that is paired with this one.
        </Empty>
      </Dialog>
    );
  }
  const move = async () => {
    const { migration } = await call("VmMigrateRemote", request(false));
    // The VM's own page ends with the move.
    if (migration) navigate(href("migrations", migration.id));
  };
  const command = clusterctl("migrate", [vm.name], {
    "to-cluster": remote || "REMOTE",
    "with-storage": values.withStorage,
    "without-backups": values.withoutBackups,
    "new-name": values.name,
    "map-volume": pairs(mapping.volumes),
    "map-network": pairs(mapping.networks),
  });
  return (
    <FormDialog title={title} operation="VmMigrateRemote" action="Move" command={command} onSubmit={move}>
      {remotes.error && <ErrorNotice error={remotes.error} />}
      <SelectField
        required
        label="Remote"
        options={remote ? names : [["", "Choose…"], ...names]}
        {...field("remote")}
        value={remote}
      />
      <CheckField label="Copy disks that are not on a shared volume" {...field("withStorage")} />
      <Advanced>
        <NameField label="Name in the other cluster" required={false} placeholder={vm.name} {...field("name")} />
        <PairsField label="Volume mapping" placeholder="vol-a=fast" {...field("volumes")} />
        <PairsField label="Network mapping" placeholder="prod=lan" {...field("networks")} />
      </Advanced>
      {remote && <RemotePlan check={check} />}
      {(values.withoutBackups || check.data?.plan?.ends_backups) && (
        <CheckField label="Move it although it will no longer be backed up" {...field("withoutBackups")} />
      )}
    </FormDialog>
  );
}

function RemotePlan({ check: { data, error } }: { check: Query<Schema<"VmMigrateRemoteReply">> }) {
  if (error) return <ErrorNotice error={error} />;
  if (!data?.plan) return <Checking />;
  const { problem, remote, node, copied_bytes, mappings, warnings } = data.plan;
  if (problem) return <Notice tone="bad">{capitalize(problem)}</Notice>;
  return (
    <>
      <Notice tone="ok" title={`${remote} accepts the VM${node && ` on ${node}`}`}>
        {[copied_bytes > 0 ? `${bytes(copied_bytes)} of disks are copied.` : "No disk is copied.", ...mappings].join(
          "\n",
        )}
      </Notice>
      <Warnings warnings={warnings} />
    </>
  );
}
