// The backup schedules with their latest results, and the dialogs that set and remove one.
import { CalendarClock, Plus } from "lucide-preact";
import { call } from "../../api/client";
import { useQuery } from "../../api/query";
import type { Schema } from "../../api/types";
import { clusterctl } from "../../lib/command";
import { count, duration, label } from "../../lib/format";
import { durationText, parseDuration, parseList } from "../../lib/parse";
import { Badge, ObjectLink, Tags, Time } from "../../ui/badge";
import { Button } from "../../ui/button";
import { FormDialog, openDialog } from "../../ui/dialog";
import { DurationField, FieldRow, SelectField, TextField, useForm } from "../../ui/form";
import { Card } from "../../ui/layout";
import { Empty, Loaded, Notice } from "../../ui/states";
import { type Column, Table } from "../../ui/table";
import { href, navigate } from "../../lib/router";
import { NameField, useVolumes, VolumeField } from "../vm/fields";
import { describeRetention, keepsNothing, RetentionFields, retentionFlags } from "./retention";

type Schedule = Schema<"ScheduleView">;

const DAY_S = 86_400;
const WEEK_S = 7 * DAY_S;
/** A schedule's offset counts from the Unix epoch, which was a Thursday. */
const WEEKDAYS = ["thursday", "friday", "saturday", "sunday", "monday", "tuesday", "wednesday"];
const WEEK = [...WEEKDAYS.slice(4), ...WEEKDAYS.slice(0, 4)].map((day) => [day, label(day)] as const);
/** More failures than this are summarized, because an unreachable volume fails every VM. */
const FAILURES_SHOWN = 5;

const timeOf = (offsetS: number) => new Date(offsetS * 1000).toISOString().slice(11, 16);
const dayOf = (offsetS: number) => WEEKDAYS[Math.floor(offsetS / DAY_S) % WEEKDAYS.length] ?? "";

function describeInterval({ every_s, offset_s }: Schema<"ScheduleSpec">): string {
  const time = `at ${timeOf(offset_s)} UTC`;
  if (every_s === DAY_S) return `Daily ${time}`;
  if (every_s === WEEK_S) return `${label(dayOf(offset_s))}s ${time}`;
  return `Every ${duration(every_s * 1000)}`;
}

function Health({ schedule: { results } }: { schedule: Schedule }) {
  const failed = results.filter(({ error }) => error).length;
  const overdue = results.filter(({ overdue }) => overdue).length;
  if (failed > 0) return <Badge tone="bad">{failed} failed</Badge>;
  if (overdue > 0) return <Badge tone="warn">{overdue} overdue</Badge>;
  const done = results.filter(({ succeeded_at }) => succeeded_at).length;
  const tone = done > 0 && done === results.length ? "ok" : "neutral";
  return (
    <Badge tone={tone}>{results.length > 0 ? `${done} of ${count(results.length, "VM")} backed up` : "No VMs"}</Badge>
  );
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
  { title: "Volume", cell: ({ spec }) => spec && <ObjectLink kind="volume" name={spec.volume} /> },
  { title: "Keeps", cell: ({ spec }) => spec?.retention && describeRetention(spec.retention) },
  { title: "Next", value: ({ next_at }) => next_at ?? "", cell: ({ next_at }) => <Time at={next_at} /> },
  { title: "Status", cell: (schedule) => <Health schedule={schedule} /> },
  {
    title: "Actions",
    kind: "actions",
    cell: (schedule) => (
      <>
        <Button small operation="ScheduleSet" onClick={() => openDialog(<ScheduleDialog schedule={schedule} />)}>
          Edit
        </Button>
        <Button small operation="ScheduleDelete" onClick={() => openDialog(<RemoveDialog name={schedule.name} />)}>
          Remove
        </Button>
      </>
    ),
  },
];

export function Schedules() {
  const query = useQuery("ScheduleList", {}, { on: ["schedule.", "operation."] });
  const failures = (query.data?.schedules ?? []).flatMap(({ name, results }) =>
    results.filter(({ error }) => error).map(({ vm, error }) => `${vm} (${name}): ${error}`),
  );
  const empty = (
    <Empty icon={CalendarClock} title="No schedules">
      A schedule backs VMs up regularly, and removes its own old backups.
    </Empty>
  );
  return (
    <>
      {failures.length > 0 && (
        <Notice tone="bad" title={`${count(failures.length, "scheduled backup")} failed`}>
          {failures.slice(0, FAILURES_SHOWN).join("\n")}
        </Notice>
      )}
      <Card flush>
        <Loaded query={query}>
          {({ schedules }) => (
            <Table label="Schedules" rows={schedules} columns={COLUMNS} rowKey={({ name }) => name} empty={empty} />
          )}
        </Loaded>
      </Card>
    </>
  );
}

export function AddScheduleButton() {
  return (
    <Button variant="primary" icon={Plus} operation="ScheduleSet" onClick={() => openDialog(<ScheduleDialog />)}>
      Add schedule
    </Button>
  );
}

function ScheduleDialog({ schedule }: { schedule?: Schedule }) {
  const volumes = useVolumes();
  const existing = useQuery("ScheduleList", schedule ? null : {}).data?.schedules ?? [];
  const old = schedule?.spec;
  const { values, field } = useForm({
    name: schedule?.name ?? "",
    vms: old?.vms.join(", ") ?? "",
    tags: old?.tags.join(", ") ?? "",
    volume: old?.volume ?? "",
    every: durationText(old?.every_s ?? DAY_S),
    at: old ? timeOf(old.offset_s) : "02:00",
    day: old ? dayOf(old.offset_s) : "sunday",
    retention: old?.retention ?? { last: 0, daily: 7, weekly: 4, monthly: 0 },
  });
  const { name, at, day, retention } = values;
  const every_s = parseDuration(values.every) ?? 0;
  const weekly = every_s > 0 && every_s % WEEK_S === 0;
  const [, hours, minutes] = /^([01]?\d|2[0-3]):([0-5]\d)$/.exec(at) ?? [];
  const body = {
    vms: parseList(values.vms),
    tags: parseList(values.tags),
    volume: values.volume || volumes.first,
    every_s,
    offset_s: (weekly ? WEEKDAYS.indexOf(day) * DAY_S : 0) + Number(hours) * 3600 + Number(minutes) * 60,
    retention,
  };
  const command = clusterctl("backup schedule set", [name || "NAME"], {
    vm: body.vms,
    tag: body.tags,
    "to-volume": body.volume || "VOLUME",
    every: values.every.replaceAll(" ", ""),
    at,
    on: weekly && day,
    ...retentionFlags(retention),
  });
  const save = async () => {
    await call("ScheduleSet", { path: { schedule: name }, body });
    navigate(href("backups", "schedules"));
  };
  return (
    <FormDialog
      title={schedule ? `Edit schedule ${name}` : "Add a backup schedule"}
      operation="ScheduleSet"
      action="Save"
      disabled={
        keepsNothing(retention) || (existing.some((it) => it.name === name) && "A schedule with this name exists")
      }
      command={command}
      onSubmit={save}
    >
      <FieldRow>
        <NameField label="Name" placeholder="nightly" disabled={schedule !== undefined} {...field("name")} />
        <VolumeField label="Destination volume" volumes={volumes} {...field("volume")} value={body.volume} />
      </FieldRow>
      <FieldRow>
        <TextField label="VMs" placeholder="db, web-1" required={body.tags.length === 0} {...field("vms")} />
        <TextField label="And all VMs with these tags" placeholder="prod" {...field("tags")} />
      </FieldRow>
      <FieldRow>
        <DurationField required label="Interval" hint="Such as 6h, 1d or 7d." {...field("every")} />
        {weekly && <SelectField label="Day" options={WEEK} {...field("day")} />}
        <TextField
          required
          label="Time (UTC)"
          problem={!hours && "Enter a time from 00:00 to 23:59."}
          {...field("at")}
        />
      </FieldRow>
      <RetentionFields {...field("retention")} />
    </FormDialog>
  );
}

function RemoveDialog({ name }: { name: string }) {
  return (
    <FormDialog
      danger
      title={`Remove schedule ${name}`}
      operation="ScheduleDelete"
      action="Remove"
      command={clusterctl("backup schedule remove", [name])}
      onSubmit={() => call("ScheduleDelete", { path: { schedule: name } })}
    >
      <p>Its VMs are no longer backed up by it. The existing backups are kept.</p>
    </FormDialog>
  );
}
