// A VM's snapshots, and the dialogs that take, revert to and delete one.
import { Camera } from "lucide-preact";
import { useState } from "preact/hooks";
import { call } from "../../api/client";
import type { Schema } from "../../api/types";
import { clusterctl } from "../../lib/command";
import { dateTime } from "../../lib/format";
import { Badge, Time } from "../../ui/badge";
import { Button } from "../../ui/button";
import { FormDialog, openDialog } from "../../ui/dialog";
import { CheckField, useForm } from "../../ui/form";
import { Card } from "../../ui/layout";
import { Empty } from "../../ui/states";
import { type Column, Table } from "../../ui/table";
import { toast } from "../../ui/toast";
import { NameField } from "./fields";
import { canStart, isRunning, pcOf, type Vm } from "./model";

type Snapshot = Schema<"SnapshotView">;

export function Snapshots({ vm }: { vm: Vm }) {
  // The others belong to backups and clones.
  const snapshots = vm.snapshots.filter(({ temporary, changes_only }) => !temporary && !changes_only);
  const columns: Column<Snapshot>[] = [
    {
      title: "Name",
      value: ({ name }) => name,
      cell: ({ name, taken }) => (
        <span class="row">
          <strong>{name}</strong>
          {!taken && <Badge tone="info">Being taken</Badge>}
          {name === vm.reverts_to && <Badge tone="warn">Revert pending</Badge>}
        </span>
      ),
    },
    { title: "Taken", value: ({ at }) => at ?? "", cell: ({ at }) => <Time at={at} /> },
    { title: "Contents", cell: ({ memory }) => (memory ? "Disks and memory" : "Disks") },
    { title: "Consistency", cell: ({ quiesced }) => (quiesced ? "File systems frozen" : "Crash-consistent") },
    {
      title: "Actions",
      kind: "actions",
      cell: (snapshot) => (
        <>
          {snapshot.name === vm.reverts_to ? (
            <Button
              small
              operation="SnapshotCancelRevert"
              onClick={() => call("SnapshotCancelRevert", { path: { vm: vm.name } })}
            >
              Cancel revert
            </Button>
          ) : (
            <Button
              small
              operation="SnapshotRevert"
              disabled={!canStart(vm) && "Stop the VM first"}
              onClick={() => openDialog(<RevertDialog vm={vm} snapshot={snapshot} />)}
            >
              Revert
            </Button>
          )}
          <Button
            small
            operation="SnapshotDelete"
            onClick={() => openDialog(<DeleteDialog vm={vm} snapshot={snapshot} />)}
          >
            Delete
          </Button>
        </>
      ),
    },
  ];
  const take = (
    <Button small icon={Camera} operation="SnapshotCreate" onClick={() => openDialog(<SnapshotDialog vm={vm} />)}>
      Take snapshot
    </Button>
  );
  const empty = (
    <Empty icon={Camera} title="No snapshots">
      A snapshot records all disks at one moment, so that you can undo a change. It is stored beside the disks, and does
      not replace a backup.
    </Empty>
  );
  return (
    <Card flush title="Snapshots" actions={take}>
      <Table
        label="Snapshots"
        rows={snapshots}
        columns={columns}
        rowKey={({ id }) => id}
        sortBy="Taken"
        descending
        empty={empty}
      />
    </Card>
  );
}

export function SnapshotDialog({ vm }: { vm: Vm }) {
  const { values, field } = useForm({ name: "", memory: false });
  const { name, memory } = values;
  const take = async () => {
    await call(memory ? "SnapshotCreateWithMemory" : "SnapshotCreate", { path: { vm: vm.name, snapshot: name } });
    toast(`Taking snapshot ${name} of ${vm.name}.`);
  };
  return (
    <FormDialog
      title={`Take a snapshot of ${vm.name}`}
      operation="SnapshotCreate"
      action="Take snapshot"
      command={clusterctl("vm snapshot create", [vm.name, name || "NAME"], { memory })}
      onSubmit={take}
    >
      <NameField label="Name" placeholder="before-upgrade" {...field("name")} />
      {pcOf(vm.spec) && isRunning(vm) && (
        <CheckField label="Include memory" hint="The VM pauses while its memory is saved." {...field("memory")} />
      )}
    </FormDialog>
  );
}

function RevertDialog({ vm, snapshot }: { vm: Vm; snapshot: Snapshot }) {
  const [resume, setResume] = useState(snapshot.memory);
  const path = { vm: vm.name, snapshot: snapshot.name };
  return (
    <FormDialog
      danger
      title={`Revert ${vm.name} to ${snapshot.name}`}
      operation="SnapshotRevert"
      action="Revert"
      command={clusterctl("vm snapshot revert", [vm.name, snapshot.name], { "disks-only": snapshot.memory && !resume })}
      onSubmit={() => call(resume ? "SnapshotResume" : "SnapshotRevert", { path })}
    >
      <p>
        At the next start, the disks return to their state of {dateTime(snapshot.at)}. Later writes are lost, unless
        another snapshot has them.
      </p>
      {snapshot.memory && (
        <CheckField label="Resume from the saved memory instead of booting" value={resume} onChange={setResume} />
      )}
    </FormDialog>
  );
}

function DeleteDialog({ vm, snapshot: { name } }: { vm: Vm; snapshot: Snapshot }) {
  return (
    <FormDialog
      danger
      title={`Delete snapshot ${name}`}
      operation="SnapshotDelete"
      action="Delete"
      command={clusterctl("vm snapshot delete", [vm.name, name])}
      onSubmit={() => call("SnapshotDelete", { path: { vm: vm.name, snapshot: name } })}
    >
      <p>The current disks of {vm.name} do not change. The snapshot's space is freed in the background.</p>
    </FormDialog>
  );
}
