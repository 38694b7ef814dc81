// Dialogs that clone, rename and delete a VM.
import { useState } from "preact/hooks";
import { call } from "../../api/client";
import { clusterctl } from "../../lib/command";
import { bytes, count } from "../../lib/format";
import { parseList } from "../../lib/parse";
import { href, navigate, route } from "../../lib/router";
import { FormDialog } from "../../ui/dialog";
import { Advanced, CheckField, TextField, useForm } from "../../ui/form";
import { toast } from "../../ui/toast";
import { PurgeField, TrashRetention } from "../storage/trash-retention";
import { CloudInitFields, cloudInitFlags, cloudInitOf, NO_CLOUD_INIT } from "./cloud-init-fields";
import { NameField, useVolumes, VolumeField } from "./fields";
import { followOperation } from "./follow";
import { pcOf, type Vm } from "./model";

const isShown = (vm: Vm) => route.peek().segments[1] === vm.name;

export function CloneDialog({ vm }: { vm: Vm }) {
  const volumes = useVolumes();
  const originalTags = vm.spec?.tags.join(", ") ?? "";
  const { values, field } = useForm({
    name: `${vm.name}-copy`,
    volume: "",
    start: false,
    connect: false,
    tags: originalTags,
    cloudInit: NO_CLOUD_INIT,
  });
  const { name, volume, start, connect } = values;
  const hasNic = Boolean(vm.spec?.nics.length);
  const cloud_init = cloudInitOf(values.cloudInit, hasNic);
  const tags = values.tags === originalTags ? undefined : parseList(values.tags);
  const body = { name, volume, start, connect, cloud_init, tags, no_tags: tags?.length === 0 };
  const flags = {
    volume,
    "no-start": !start,
    connect,
    tag: tags,
    "no-tags": body.no_tags,
    ...cloudInitFlags(cloud_init),
  };
  const clone = async () =>
    followOperation(`Clone of ${vm.name}`, await call("VmClone", { path: { vm: vm.name }, body }), name);
  return (
    <FormDialog
      title={`Clone ${vm.name}`}
      operation="VmClone"
      action="Clone"
      command={clusterctl("vm clone", [vm.name, name || "NAME"], flags)}
      onSubmit={clone}
    >
      <NameField label="Name of the copy" {...field("name")} />
      <VolumeField label="Volume" volumes={volumes} unset="Same as the original" {...field("volume")} />
      <TextField label="Tags" placeholder="None" {...field("tags")} />
      {pcOf(vm.spec) && (
        <Advanced title="Cloud-init">
          <p class="muted">Unless you enter others, the copy keeps the original's user data and keys, and uses DHCP.</p>
          <CloudInitFields hasNic={hasNic} {...field("cloudInit")} />
        </Advanced>
      )}
      <CheckField
        label="Connect to the network"
        hint="Otherwise, a copy without cloud-init data is disconnected, and keeps only its teams' tags."
        {...field("connect")}
      />
      <CheckField
        label="Start the copy"
        hint="It gets a new UUID and MAC addresses. Without cloud-init, the guest keeps its host name, keys and static IP addresses."
        {...field("start")}
      />
    </FormDialog>
  );
}

export function RenameDialog({ vm }: { vm: Vm }) {
  const [name, setName] = useState(vm.name);
  const rename = async () => {
    await call("VmSet", { path: { vm: vm.name }, body: { rename: name } });
    if (isShown(vm)) navigate(href("vms", name), { replace: true });
  };
  return (
    <FormDialog
      title={`Rename ${vm.name}`}
      operation="VmSet"
      action="Rename"
      disabled={name === vm.name && "Enter another name"}
      command={clusterctl("vm rename", [vm.name, name || "NAME"])}
      onSubmit={rename}
    >
      <NameField
        label="New name"
        hint="Disk files and existing backups keep the old name. The next backup is a full one."
        value={name}
        onChange={setName}
      />
    </FormDialog>
  );
}

export function DeleteDialog({ vm }: { vm: Vm }) {
  const [keep, setKeep] = useState(false);
  const disks = vm.spec?.disks ?? [];
  const size = bytes(disks.reduce((sum, disk) => sum + disk.size_bytes, 0));
  const [permanent, setPermanent] = useState(false);
  const purge = permanent && !keep;
  const remove = async () => {
    await call("VmDelete", { path: { vm: vm.name }, query: { keep_disks: keep, purge } });
    toast(`Deleted ${vm.name}.`);
    if (isShown(vm)) navigate(href("vms"), { replace: true });
  };
  return (
    <FormDialog
      danger
      title={`Delete ${vm.name}`}
      operation="VmDelete"
      action="Delete"
      command={clusterctl("vm delete", [vm.name], { "keep-disks": keep, purge })}
      onSubmit={remove}
    >
      <p>
        This deletes <strong>{vm.name}</strong>
        {disks.length > 0 && !keep && `, its ${count(disks.length, "disk")} (${size})`} and its snapshots. Its backups
        are kept. {disks.length > 0 && !keep && !purge && <TrashRetention />}
      </p>
      <CheckField label="Keep the disk files" hint="Another VM can use them later." value={keep} onChange={setKeep} />
      {disks.length > 0 && !keep && <PurgeField value={permanent} onChange={setPermanent} />}
    </FormDialog>
  );
}
