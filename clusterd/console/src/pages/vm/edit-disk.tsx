// The dialog that changes how a guest sees one of its disks.
import type { Schema } from "../../api/types";
import { clusterctl } from "../../lib/command";
import { FormDialog } from "../../ui/dialog";
import { CheckField, FieldRow, SelectField, TextField, useForm } from "../../ui/form";
import { changeSpec, DISK_BUSES, type Vm, wantedSpec } from "./model";

interface Props {
  vm: Vm;
  disk: Schema<"DiskSpec">;
  /** A pending addition has none. */
  number: number | undefined;
}

export function EditDiskDialog({ vm, disk: { volume, path }, number }: Props) {
  const { disks } = wantedSpec(vm);
  const disk = disks.find((it) => it.volume === volume && it.path === path);
  const before = { bus: disk?.bus ?? "virtio", serial: disk?.serial ?? "", read_only: disk?.read_only ?? false };
  const { values, field } = useForm(before);
  const edited = { ...values, read_only: values.read_only && values.bus !== "sata" };
  const flag = (key: keyof typeof before) => edited[key] !== before[key] && `${number ?? path}=${String(edited[key])}`;
  const flags = { "disk-bus": flag("bus"), "disk-serial": flag("serial"), "disk-read-only": flag("read_only") };
  return (
    <FormDialog
      title={`Edit a disk of ${vm.name}`}
      operation="VmSet"
      action="Save"
      disabled={!Object.values(flags).some(Boolean) && "Nothing has changed"}
      command={clusterctl("vm set", [vm.name], flags)}
      warning={
        edited.bus !== before.bus &&
        "The guest needs a driver for the new bus, and may give the disk another name. Without the driver, it cannot boot from this disk."
      }
      onSubmit={() => changeSpec(vm, { disks: disks.map((it) => (it === disk ? { ...it, ...edited } : it)) })}
    >
      <p>
        The contents of <code>{path}</code> stay as they are.{vm.node && " Changes apply at the VM's next start."}
      </p>
      <FieldRow>
        <SelectField label="Bus" options={DISK_BUSES} {...field("bus")} />
        <TextField label="Serial number" placeholder={`disk-${disk?.slot ?? "SLOT"}`} {...field("serial")} />
      </FieldRow>
      <CheckField
        label="Read-only"
        hint="Not available on SATA."
        disabled={values.bus === "sata"}
        {...field("read_only")}
        value={edited.read_only}
      />
    </FormDialog>
  );
}
