// Dialogs that clone, rename and delete a VM.
import { useState } from "preact/hooks";
import { call } from "../../api/client";
import { clusterctl } from "../../lib/command";
import { bytes, count } from "../../lib/format";
import { href, navigate, route } from "../../lib/router";
import { FormDialog } from "../../ui/dialog";
import { CheckField, useForm } from "../../ui/form";
import { toast } from "../../ui/toast";
import { NameField, useVolumes, VolumeField } from "./fields";
import { followOperation } from "./follow";
import type { Vm } from "./model";

const isShown = (vm: Vm) => route.peek().segments[1] === vm.name;

export function CloneDialog({ vm }: { vm: Vm }) {
  const volumes = useVolumes();
  const { values, field } = useForm({ name: `${vm.name}-copy`, volume: "", start: false });
  const { name, volume, start } = values;
  const clone = async () =>
    followOperation(`Clone of ${vm.name}`, await call("VmClone", { path: { vm: vm.name }, body: values }), name);
  return (
    <FormDialog
      title={`Clone ${vm.name}`}
      operation="VmClone"
      action="Clone"
      command={clusterctl("vm clone", [vm.name, name || "NAME"], { volume, "no-start": !start })}
      onSubmit={clone}
    >
      <NameField label="Name of the copy" {...field("name")} />
      <VolumeField label="Volume" volumes={volumes} unset="Same as the original" {...field("volume")} />
      <CheckField
        label="Start the copy"
        hint="It gets new MAC addresses, but the guest may keep its host name, keys and static IP addresses."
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
  const remove = async () => {
    await call("VmDelete", { path: { vm: vm.name }, query: { keep_disks: keep } });
    toast(`Deleted ${vm.name}.`);
    if (isShown(vm)) navigate(href("vms"), { replace: true });
  };
  return (
    <FormDialog
      danger
      title={`Delete ${vm.name}`}
      operation="VmDelete"
      action="Delete"
      command={clusterctl("vm delete", [vm.name], { "keep-disks": keep })}
      onSubmit={remove}
    >
      <p>
        This deletes <strong>{vm.name}</strong>
        {disks.length > 0 && !keep && `, its ${count(disks.length, "disk")} (${size})`} and its snapshots. Its backups
        are kept. If the cluster has a trash, deleted disks stay there for a while.
      </p>
      <CheckField label="Keep the disk files" hint="Another VM can use them later." value={keep} onChange={setKeep} />
    </FormDialog>
  );
}
