// The snapshot schedules with their latest results, and the dialogs that set and remove one.
import { CalendarClock, Plus } from "lucide-preact";
import { useState } from "preact/hooks";
import { call } from "../../api/client";
import { useQuery } from "../../api/query";
import type { Schema } from "../../api/types";
import { clusterctl, withCleared } from "../../lib/command";
import { count } from "../../lib/format";
import { parseList } from "../../lib/parse";
import { Badge, Tags, Time } from "../../ui/badge";
import { Button } from "../../ui/button";
import { FormDialog, openDialog } from "../../ui/dialog";
import { CheckField, FieldRow, TextField, useForm } from "../../ui/form";
import { Card } from "../../ui/layout";
import { Empty, Loaded, Notice } from "../../ui/states";
import { type Column, Table } from "../../ui/table";
import { NameField } from "../vm/fields";
import { describeRetention, isLower, keepsNothing, RetentionFields, retentionFlags } from "./retention";
import { calendarOf, describeInterval, TimesFields, timesFlags, timesOf } from "./times";

type Schedule = Schema<"SnapshotScheduleView">;

/** More failures than this are summarized, because a full quota fails every VM of a team. */
const FAILURES_SHOWN = 5;

function Health({ schedule: { results } }: { schedule: Schedule }) {
  const failed = results.filter(({ error }) => error).length;
  if (failed > 0) return <Badge tone="bad">{failed} failed</Badge>;
  const done = results.filter(({ succeeded_at }) => succeeded_at).length;
  const tone = done > 0 && done === results.length ? "ok" : "neutral";
  return <Badge tone={tone}>{results.length > 0 ? `${done} of ${count(results.length, "VM")} done` : "No VMs"}</Badge>;
}

const COLUMNS: Column<Schedule>[] = [
  { title: "Name", value: ({ name }) => name, cell: ({ name }) => <strong>{name}</strong> },
  {
    title: "Covers",
    kind: "text",
    cell: ({ spec }) =>
      spec && (
        <>
          {spec.vms.join(", ")} {spec.tags.length > 0 && <Tags tags={spec.tags} />}
        </>
      ),
  },
  { title: "When", cell: ({ spec }) => spec && describeInterval(spec) },
  { title: "Keeps", cell: ({ spec }) => spec?.retention && describeRetention(spec.retention) },
  { title: "Next", value: ({ next_at }) => next_at ?? "", cell: ({ next_at }) => <Time at={next_at} /> },
  { title: "Status", cell: (schedule) => <Health schedule={schedule} /> },
  {
    title: "Actions",
    kind: "actions",
    cell: (schedule) => (
      <>
        <Button small operation="SnapshotScheduleSet" onClick={() => openDialog(<ScheduleDialog old={schedule} />)}>
          Edit
        </Button>
        <Button
          small
          operation="SnapshotScheduleDelete"
          onClick={() => openDialog(<RemoveDialog name={schedule.name} />)}
        >
          Remove
        </Button>
      </>
    ),
  },
];

/** With `vm`, only the schedules that cover it. */
export function SnapshotSchedules({ vm }: { vm?: string }) {
  const query = useQuery("SnapshotScheduleList", {}, { on: ["schedule.", "vm.snapshot"] });
  const isShown = (name: string) => vm === undefined || name === vm;
  const covers = ({ spec, results }: Schedule) =>
    vm === undefined || spec?.vms.includes(vm) || results.some((result) => result.vm === vm);
  const failures = (query.data?.schedules ?? []).flatMap(({ name, results }) =>
    results.filter((it) => it.error && isShown(it.vm)).map((it) => `${it.vm} (${name}): ${it.error}`),
  );
  const empty = (
    <Empty icon={CalendarClock} title="No snapshot schedules">
      A schedule takes snapshots regularly, and deletes its own old ones.
    </Empty>
  );
  return (
    <>
      {failures.length > 0 && (
        <Notice tone="bad" title={`${count(failures.length, "scheduled snapshot")} failed`}>
          {failures.slice(0, FAILURES_SHOWN).join("\n")}
        </Notice>
      )}
      <Card flush title={vm && "Schedules"} actions={vm && <AddSnapshotScheduleButton vm={vm} />}>
        <Loaded query={query}>
          {({ schedules }) => (
            <Table
              label="Snapshot schedules"
              rows={schedules.filter(covers)}
              columns={COLUMNS}
              rowKey={({ name }) => name}
              empty={empty}
            />
          )}
        </Loaded>
      </Card>
    </>
  );
}

export function AddSnapshotScheduleButton({ vm }: { vm?: string }) {
  return (
    <Button
      small={vm !== undefined}
      variant={vm === undefined ? "primary" : undefined}
      icon={Plus}
      operation="SnapshotScheduleSet"
      onClick={() => openDialog(<ScheduleDialog vm={vm} />)}
    >
      Add snapshot schedule
    </Button>
  );
}

function ScheduleDialog({ old, vm }: { old?: Schedule; vm?: string }) {
  const existing = useQuery("SnapshotScheduleList", old ? null : {}).data?.schedules ?? [];
  const { values, field } = useForm({
    name: old?.name ?? "",
    vms: old?.spec?.vms.join(", ") ?? vm ?? "",
    tags: old?.spec?.tags.join(", ") ?? "",
    times: timesOf(old?.spec),
    retention: old?.spec?.retention ?? { last: 0, daily: 7, weekly: 0, monthly: 0 },
    prune: false,
  });
  const { name, times, retention } = values;
  const lowers = isLower(retention, old?.spec?.retention);
  const prune = lowers && values.prune;
  const body = { vms: parseList(values.vms), tags: parseList(values.tags), ...calendarOf(times), retention };
  const flags = { vm: body.vms, tag: body.tags, ...timesFlags(times), ...retentionFlags(retention) };
  const [initialFlags] = useState(old ? flags : {});
  const isTaken = existing.some((it) => it.name === name);
  return (
    <FormDialog
      title={old ? `Edit schedule ${name}` : "Add a snapshot schedule"}
      operation="SnapshotScheduleSet"
      action="Save"
      disabled={keepsNothing(retention, "snapshot") || (isTaken && "A schedule with this name exists")}
      command={clusterctl("vm snapshot schedule set", [name || "NAME"], {
        ...withCleared(flags, { ...initialFlags, on: false }),
        prune,
      })}
      onSubmit={() => call("SnapshotScheduleSet", { path: { schedule: name }, query: { prune }, body })}
    >
      <NameField label="Name" placeholder="daily" disabled={old !== undefined} {...field("name")} />
      <FieldRow>
        <TextField label="VMs" placeholder="db, web-1" required={body.tags.length === 0} {...field("vms")} />
        <TextField label="And all VMs with these tags" placeholder="prod" {...field("tags")} />
      </FieldRow>
      <TimesFields {...field("times")} />
      <RetentionFields {...field("retention")} />
      {lowers && (
        <CheckField
          required
          label="Delete the snapshots that the lower retention no longer keeps"
          {...field("prune")}
        />
      )}
      <p class="muted">The schedule deletes only the snapshots that it has taken itself.</p>
    </FormDialog>
  );
}

function RemoveDialog({ name }: { name: string }) {
  return (
    <FormDialog
      danger
      title={`Remove schedule ${name}`}
      operation="SnapshotScheduleDelete"
      action="Remove"
      command={clusterctl("vm snapshot schedule remove", [name])}
      onSubmit={() => call("SnapshotScheduleDelete", { path: { schedule: name } })}
    >
      <p>It takes no more snapshots of any VM. The existing ones stay until you delete them.</p>
    </FormDialog>
  );
}
