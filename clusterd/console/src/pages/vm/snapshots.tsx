// A VM's snapshots, and the dialogs that take, describe, revert to and delete one.
import { Camera, Disc3, Pencil, Trash2 } from "lucide-preact";
import { useState } from "preact/hooks";
import { call } from "../../api/client";
import type { Schema } from "../../api/types";
import { clusterctl } from "../../lib/command";
import { dateTime, list } from "../../lib/format";
import { Badge, Time } from "../../ui/badge";
import { Button } from "../../ui/button";
import { FormDialog, openDialog } from "../../ui/dialog";
import { type Binding, CheckField, TextField, useForm } from "../../ui/form";
import { Card } from "../../ui/layout";
import { Menu, MenuItem } from "../../ui/menu";
import { Empty, Notice } from "../../ui/states";
import { type Column, Table } from "../../ui/table";
import { toast } from "../../ui/toast";
import { SnapshotSchedules } from "../backups/snapshot-schedules";
import { MakeImageDialog } from "../images/create";
import { NameField } from "./fields";
import { canStart, isRunning, pcOf, type Vm } from "./model";

type Snapshot = Schema<"SnapshotView">;

const DESCRIPTION_BYTES_MAX = 512;

export function Snapshots({ vm }: { vm: Vm }) {
  // The others belong to backups and clones.
  const snapshots = vm.snapshots.filter(({ temporary, changes_only }) => !temporary && !changes_only);
  const columns: Column<Snapshot>[] = [
    {
      title: "Name",
      value: ({ name }) => name,
      cell: ({ name, taken, schedule, suspect }) => (
        <span class="row">
          <strong>{name}</strong>
          {schedule && <Badge tone="neutral">Scheduled</Badge>}
          {suspect && <Badge tone="warn">Suspect</Badge>}
          {!taken && <Badge tone="info">Being taken</Badge>}
          {name === vm.reverts_to && <Badge tone="warn">Revert pending</Badge>}
        </span>
      ),
    },
    { title: "Description", kind: "text", value: ({ description }) => description },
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
          <Menu small label={`Actions for ${snapshot.name}`}>
            <MenuItem
              icon={Pencil}
              operation="SnapshotDescribe"
              onClick={() => openDialog(<DescribeDialog vm={vm} snapshot={snapshot} />)}
            >
              Edit description
            </MenuItem>
            <MenuItem
              icon={Disc3}
              operation="ImageCreate"
              onClick={() => openDialog(<MakeImageDialog vm={vm} snapshot={snapshot} />)}
            >
              Make image
            </MenuItem>
            <MenuItem
              danger
              icon={Trash2}
              operation="SnapshotDelete"
              onClick={() => openDialog(<DeleteDialog vm={vm} snapshot={snapshot} />)}
            >
              Delete
            </MenuItem>
          </Menu>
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
    <>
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
      <SnapshotSchedules vm={vm.name} />
    </>
  );
}

function DescriptionField(props: Binding<string>) {
  const isLong = new TextEncoder().encode(props.value).length > DESCRIPTION_BYTES_MAX;
  return (
    <TextField
      label="Description"
      rows={3}
      problem={isLong && `Use at most ${DESCRIPTION_BYTES_MAX} bytes.`}
      {...props}
    />
  );
}

function DescribeDialog({ vm, snapshot: { name, description: old } }: { vm: Vm; snapshot: Snapshot }) {
  const [description, setDescription] = useState(old);
  return (
    <FormDialog
      title={`Describe snapshot ${name}`}
      operation="SnapshotDescribe"
      action="Save"
      command={clusterctl("vm snapshot describe", [vm.name, name, description])}
      onSubmit={() => call("SnapshotDescribe", { path: { vm: vm.name, snapshot: name }, body: { description } })}
    >
      <DescriptionField value={description} onChange={setDescription} />
    </FormDialog>
  );
}

export function SnapshotDialog({ vm }: { vm: Vm }) {
  const { values, field } = useForm({ name: "", memory: false, description: "" });
  const { name, memory, description } = values;
  const take = async () => {
    await call(memory ? "SnapshotCreateWithMemory" : "SnapshotCreate", {
      path: { vm: vm.name, snapshot: name },
      body: { description },
    });
    toast(`Taking snapshot ${name} of ${vm.name}.`);
  };
  return (
    <FormDialog
      title={`Take a snapshot of ${vm.name}`}
      operation="SnapshotCreate"
      action="Take snapshot"
      command={clusterctl("vm snapshot create", [vm.name, name || "NAME"], { memory, description })}
      onSubmit={take}
    >
      <NameField label="Name" placeholder="before-upgrade" {...field("name")} />
      <DescriptionField {...field("description")} />
      {pcOf(vm.spec) && isRunning(vm) && (
        <CheckField label="Include memory" hint="The VM pauses while its memory is saved." {...field("memory")} />
      )}
    </FormDialog>
  );
}

function RevertDialog({ vm, snapshot }: { vm: Vm; snapshot: Snapshot }) {
  const { later_disks, grown_disks, restores_disks } = snapshot;
  const canResume = snapshot.memory && later_disks.length + grown_disks.length === 0;
  const [resume, setResume] = useState(canResume);
  const disks = (numbers: number[]) => list(numbers.map((number) => `disk ${number}`));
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
      {restores_disks && <Notice tone="warn">The VM gets exactly the disks and sizes that it had then.</Notice>}
      {!restores_disks && later_disks.length > 0 && (
        <Notice tone="info">Disks that were added later keep their data: {disks(later_disks)}.</Notice>
      )}
      {!restores_disks && grown_disks.length > 0 && (
        <Notice tone="warn">
          Disks that have grown keep their size, and the added part is erased: {disks(grown_disks)}.
        </Notice>
      )}
      {snapshot.memory && !canResume && <p>The saved memory no longer fits the disks, so the VM boots.</p>}
      {canResume && (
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
