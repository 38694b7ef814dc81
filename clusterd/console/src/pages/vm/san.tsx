// A QEMU guest's pass-through LUNs and virtual Fibre Channel adapters.
import { Plus } from "lucide-preact";
import { useState } from "preact/hooks";
import { session } from "../../api/state";
import type { Schema } from "../../api/types";
import { clusterctl } from "../../lib/command";
import { Button } from "../../ui/button";
import { confirm } from "../../ui/confirm";
import { FormDialog, openDialog } from "../../ui/dialog";
import { CheckField, TextField, useForm } from "../../ui/form";
import { Card } from "../../ui/layout";
import { type Column, Table } from "../../ui/table";
import { Name, type Row, rowsOf } from "./device-rows";
import { changeSpec, type Vm, wantedSpec } from "./model";

type Lun = Schema<"SanLun">;
type Adapter = Schema<"FcAdapter">;

const wantedSan = (vm: Vm) => wantedSpec(vm).san ?? { luns: [], adapters: [] };
const changeSan = (vm: Vm, changed: Schema<"SanInput">) => changeSpec(vm, { san: { ...wantedSan(vm), ...changed } });

export function SanCard({ vm }: { vm: Vm }) {
  const luns = rowsOf(vm.spec?.san?.luns ?? [], wantedSan(vm).luns, ({ wwid }) => wwid);
  const adapters = rowsOf(vm.spec?.san?.adapters ?? [], wantedSan(vm).adapters, ({ fabric }) => fabric);
  const denied =
    (session.value?.role !== "admin" || session.value.tags.length > 0) && "Requires the admin role without tags";
  const add = { small: true, icon: Plus, operation: "VmSet", disabled: denied } as const;
  const actions = (
    <>
      <Button {...add} onClick={() => openDialog(<AddLunDialog vm={vm} />)}>
        Add LUN
      </Button>
      <Button {...add} onClick={() => openDialog(<AddAdapterDialog vm={vm} />)}>
        Add adapter
      </Button>
    </>
  );
  return (
    <Card
      flush
      title="Pass-through storage"
      description="LUNs that the guest accesses directly, and its virtual Fibre Channel adapters."
      actions={actions}
    >
      {luns.length > 0 && (
        <Table label="LUNs" rows={luns} columns={lunColumns(vm)} rowKey={({ device }) => device.wwid} />
      )}
      {adapters.length > 0 && (
        <Table label="Adapters" rows={adapters} columns={adapterColumns(vm)} rowKey={({ device }) => device.fabric} />
      )}
    </Card>
  );
}

const lunColumns = (vm: Vm): Column<Row<Lun>>[] => [
  { title: "LUN", cell: (row) => <Name kind="LUN" row={row} /> },
  { title: "WWID", cell: ({ device }) => <code>{device.wwid}</code> },
  { title: "Shared", cell: ({ device }) => (device.shared ? "Yes" : "No") },
  { title: "Reservations", cell: ({ device }) => (device.reservations ? "Allowed" : "Not allowed") },
  {
    title: "Actions",
    kind: "actions",
    cell: ({ device, removed }) =>
      !removed && (
        <Button small operation="VmSet" onClick={() => detachLun(vm, device)}>
          Detach LUN
        </Button>
      ),
  },
];

const adapterColumns = (vm: Vm): Column<Row<Adapter>>[] => [
  { title: "Adapter", cell: (row) => <Name kind="Adapter" row={row} /> },
  { title: "Fabric", cell: ({ device }) => device.fabric },
  { title: "Current WWPN", cell: ({ device }) => <code>{vm.wwpn_set === "b" ? device.wwpn_b : device.wwpn_a}</code> },
  {
    title: "WWPN after a migration",
    cell: ({ device }) => <code>{vm.wwpn_set === "b" ? device.wwpn_a : device.wwpn_b}</code>,
  },
  {
    title: "Actions",
    kind: "actions",
    cell: ({ device, removed }) =>
      !removed && (
        <Button small operation="VmSet" onClick={() => removeAdapter(vm, device)}>
          Remove adapter
        </Button>
      ),
  },
];

function AddLunDialog({ vm }: { vm: Vm }) {
  const { values, field } = useForm({ wwid: "", shared: false, reservations: false });
  const lun = { ...values, wwid: values.wwid.trim() };
  const operand = [lun.wwid || "WWID", lun.shared && "shared", lun.reservations && "reservations"].filter(Boolean);
  return (
    <FormDialog
      title={`Pass a LUN through to ${vm.name}`}
      operation="VmSet"
      action="Add LUN"
      warning="Make sure that no host uses the LUN. Snapshots and backups omit it, and the VM fails over only once its host is confirmed off."
      command={clusterctl("vm set", [vm.name], { lun: operand.join() })}
      onSubmit={() => changeSan(vm, { luns: [...wantedSan(vm).luns, lun] })}
    >
      <TextField
        required
        label="WWID"
        hint="As multipath -ll shows it. Map the LUN to every host."
        {...field("wwid")}
      />
      <CheckField label="Share it with other VMs" hint="They must set this too." {...field("shared")} />
      <CheckField
        label="Allow persistent reservations"
        hint="A reservation does not survive a live migration."
        {...field("reservations")}
      />
    </FormDialog>
  );
}

function AddAdapterDialog({ vm }: { vm: Vm }) {
  const [fabric, setFabric] = useState("");
  return (
    <FormDialog
      title={`Add a Fibre Channel adapter to ${vm.name}`}
      operation="VmSet"
      action="Add adapter"
      command={clusterctl("vm set", [vm.name], { "fc-adapter": fabric || "FABRIC" })}
      onSubmit={() => changeSan(vm, { adapters: [...wantedSan(vm).adapters, { fabric }] })}
    >
      <TextField
        required
        label="Fabric"
        hint="As clusterd.toml names it. Afterwards, zone both WWPNs and map the LUNs to both."
        value={fabric}
        onChange={setFabric}
      />
    </FormDialog>
  );
}

const detachLun = (vm: Vm, { wwid }: Lun) =>
  confirm({
    title: `Detach a LUN from ${vm.name}`,
    text: `The guest loses ${wwid} at its next start. The data stays on the LUN.`,
    action: "Detach",
    danger: true,
    operation: "VmSet",
    command: clusterctl("vm set", [vm.name], { "remove-lun": wwid }),
    run: () => changeSan(vm, { luns: wantedSan(vm).luns.filter((lun) => lun.wwid !== wwid) }),
  });

const removeAdapter = (vm: Vm, { fabric }: Adapter) =>
  confirm({
    title: `Remove an adapter from ${vm.name}`,
    text: `The VM loses its WWPNs in the fabric ${fabric}. A new adapter must be zoned again.`,
    action: "Remove",
    danger: true,
    operation: "VmSet",
    command: clusterctl("vm set", [vm.name], { "remove-fc-adapter": fabric }),
    run: () => changeSan(vm, { adapters: wantedSan(vm).adapters.filter((adapter) => adapter.fabric !== fabric) }),
  });
