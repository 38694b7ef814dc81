// Dialogs that add, change and remove a VM's disks, network interfaces and CDs.
import { useState } from "preact/hooks";
import { call } from "../../api/client";
import type { Schema } from "../../api/types";
import { clusterctl } from "../../lib/command";
import { bytes } from "../../lib/format";
import { sizeText } from "../../lib/parse";
import { FormDialog } from "../../ui/dialog";
import { FieldRow, NumberField, SelectField, SizeField, TextField, useForm } from "../../ui/form";
import { toast } from "../../ui/toast";
import { ImageField, useImages } from "../images/field";
import { useNetworks, useVolumes, VolumeField } from "./fields";
import { KeptDiskField } from "./kept-disks";
import { changeSpec, DISK_BUSES, NIC_NAMES, optionsOf, parseDiskBytes, pcOf, type Vm, wantedSpec } from "./model";

const sizeOperand = (size: number) => (size ? sizeText(size) : "SIZE");

export function AddDiskDialog({ vm }: { vm: Vm }) {
  const spec = wantedSpec(vm);
  const volumes = useVolumes();
  const first = spec.disks.find(({ bus }) => bus !== "nvram");
  const { values, field, update } = useForm({
    volume: first?.volume ?? "",
    path: "",
    size: "10G",
    bus: first?.bus ?? "virtio",
  });
  const { path, bus } = values;
  const size_bytes = path ? 0 : parseDiskBytes(values.size);
  const disk = { volume: values.volume || volumes.first, path, existing: path !== "", size_bytes, bus };
  // The test guest would overwrite a kept disk.
  const isTestGuest = spec.boot !== null && "self-check" in spec.boot;
  return (
    <FormDialog
      title={`Add a disk to ${vm.name}`}
      operation="VmSet"
      action="Add disk"
      command={clusterctl("vm set", [vm.name], {
        "add-disk": `${disk.volume}:${path ? `existing:${path}` : sizeOperand(size_bytes)},bus=${disk.bus}`,
      })}
      onSubmit={() => changeSpec(vm, { disks: [...spec.disks, disk] })}
    >
      <VolumeField
        label="Volume"
        volumes={volumes}
        value={disk.volume}
        onChange={(volume) => update({ volume, path: "" })}
      />
      {!isTestGuest && <KeptDiskField volume={disk.volume} unset="New, blank disk" {...field("path")} />}
      <FieldRow>
        {!path && <SizeField required label="Size" {...field("size")} />}
        {pcOf(spec) && <SelectField label="Bus" options={DISK_BUSES} {...field("bus")} />}
      </FieldRow>
    </FormDialog>
  );
}

export function GrowDiskDialog({ vm, disk, number }: { vm: Vm; disk: Schema<"DiskSpec">; number: number }) {
  const [size, setSize] = useState("");
  const size_bytes = parseDiskBytes(size);
  const grow = async () => {
    await call("VmResize", { path: { vm: vm.name, disk: number }, body: { size_bytes } });
    toast(`Disk ${number} of ${vm.name} grows to ${bytes(size_bytes)}.`);
  };
  return (
    <FormDialog
      title={`Grow disk ${number} of ${vm.name}`}
      operation="VmResize"
      action="Grow"
      command={clusterctl("vm resize", [vm.name, sizeOperand(size_bytes)], { disk: number })}
      onSubmit={grow}
    >
      <SizeField
        required
        label="New size"
        hint={`It has ${bytes(disk.size_bytes)} now, and cannot shrink. Afterwards, grow the partition and file system in the guest.`}
        value={size}
        onChange={setSize}
      />
    </FormDialog>
  );
}

export function DetachDiskDialog({ vm, disk }: { vm: Vm; disk: Schema<"DiskSpec"> }) {
  const disks = wantedSpec(vm).disks.filter(({ volume, path }) => volume !== disk.volume || path !== disk.path);
  return (
    <FormDialog
      danger
      title={`Detach a disk from ${vm.name}`}
      operation="VmSet"
      action="Detach"
      command={clusterctl("vm set", [vm.name], { "remove-disk": disk.path })}
      onSubmit={() => changeSpec(vm, { disks }, { detach_disks: true })}
    >
      <p>
        The file <code>{disk.path}</code> ({bytes(disk.size_bytes)}) stays on {disk.volume}, and Add disk can attach it
        again.
        {vm.node && " Unmount the disk in the guest first."}
      </p>
    </FormDialog>
  );
}

export function AddNicDialog({ vm }: { vm: Vm }) {
  const spec = wantedSpec(vm);
  const networks = useNetworks();
  const { values, field } = useForm({ network: "", vlan: "", model: spec.nics[0]?.model ?? "virtio" });
  const nic = { bridge: values.network, vlan: Number(values.vlan) || null, model: values.model };
  const operand = [nic.bridge || "NETWORK", nic.vlan && `vlan=${nic.vlan}`, `model=${nic.model}`]
    .filter(Boolean)
    .join();
  return (
    <FormDialog
      title={`Add a network interface to ${vm.name}`}
      operation="VmSet"
      action="Add interface"
      command={clusterctl("vm set", [vm.name], { "add-nic": operand })}
      onSubmit={() => changeSpec(vm, { nics: [...spec.nics, nic] })}
    >
      <TextField
        required
        label="Network"
        hint="A cluster network, or a bridge that exists on every node."
        suggestions={networks}
        {...field("network")}
      />
      <FieldRow>
        <NumberField label="VLAN" placeholder="The network's" min={1} max={4094} {...field("vlan")} />
        {pcOf(spec) && <SelectField label="Model" options={optionsOf(NIC_NAMES)} {...field("model")} />}
      </FieldRow>
    </FormDialog>
  );
}

export function RemoveNicDialog({ vm, nic }: { vm: Vm; nic: Schema<"NicSpec"> }) {
  return (
    <FormDialog
      danger
      title={`Remove a network interface from ${vm.name}`}
      operation="VmSet"
      action="Remove"
      command={clusterctl("vm set", [vm.name], { "remove-nic": nic.mac })}
      onSubmit={() => changeSpec(vm, { nics: wantedSpec(vm).nics.filter(({ mac }) => mac !== nic.mac) })}
    >
      <p>
        The guest loses the interface <code>{nic.mac}</code> on {nic.bridge}, and the connections that use it.
      </p>
    </FormDialog>
  );
}

export function CdDialog({ vm }: { vm: Vm }) {
  const pc = pcOf(wantedSpec(vm));
  const images = useImages();
  const volumes = useVolumes();
  const { values, field } = useForm({ first: pc?.cdroms[0] ?? "", second: pc?.cdroms[1] ?? "" });
  const cdroms = [values.first, values.second].filter(Boolean);
  const shared = { kind: "iso", images, volume: vm.disks[0]?.volume ?? volumes.first, unset: "Empty" } as const;
  return (
    <FormDialog
      title={`Change the CDs of ${vm.name}`}
      operation="VmSet"
      action="Save"
      disabled={images.pending(cdroms)}
      command={clusterctl("vm set", [vm.name], { cdrom: cdroms, eject: cdroms.length === 0 })}
      onSubmit={() => changeSpec(vm, { boot: { disk: { ...pc, cdroms } } })}
    >
      <ImageField label="First drive" {...shared} {...field("first")} />
      <ImageField label="Second drive" {...shared} {...field("second")} />
    </FormDialog>
  );
}
