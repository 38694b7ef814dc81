// The backup schedules with their latest results, and the dialogs that set and remove one.
import { CalendarClock, Plus } from "lucide-preact";
import { useState } from "preact/hooks";
import { allPages, call } from "../../api/client";
import { ONCE, useLoad, useQuery } from "../../api/query";
import type { Schema } from "../../api/types";
import { clusterctl, withCleared } from "../../lib/command";
import { count, duration } from "../../lib/format";
import { durationText, parseDuration, parseList, parseRate, sizeText } from "../../lib/parse";
import { Badge, ObjectLink, Tags, Time } from "../../ui/badge";
import { Button } from "../../ui/button";
import { FormDialog, openDialog } from "../../ui/dialog";
import { BandwidthField, CheckField, DurationField, FieldRow, TextField, useForm } from "../../ui/form";
import { Card } from "../../ui/layout";
import { Empty, Loaded, Notice } from "../../ui/states";
import { type Column, Table } from "../../ui/table";
import { href, navigate } from "../../lib/router";
import { NameField, useVolumes, VolumeField } from "../vm/fields";
import { describeRetention, isLower, keepsNothing, RetentionFields, retentionFlags } from "./retention";
import { calendarOf, describeInterval, TimesFields, timesFlags, timesOf } from "./times";

type Schedule = Schema<"ScheduleView">;

/** More failures than this are summarized, because an unreachable volume fails every VM. */
const FAILURES_SHOWN = 5;

function Health({ schedule: { results } }: { schedule: Schedule }) {
  const failed = results.filter(({ error }) => error).length;
  const overdue = results.filter(({ overdue }) => overdue).length;
  if (failed > 0) return <Badge tone="bad">{failed} failed</Badge>;
  const unverified = results.filter(({ verify_error }) => verify_error).length;
  if (unverified > 0) return <Badge tone="bad">{unverified} failed verification</Badge>;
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
          {spec.all_vms ? "All VMs" : spec.vms.join(", ")} {spec.tags.length > 0 && <Tags tags={spec.tags} />}
        </>
      ),
  },
  { title: "When", cell: ({ spec }) => spec && describeInterval(spec) },
  { title: "Volume", cell: ({ spec }) => spec && <ObjectLink kind="volume" name={spec.volume} /> },
  { title: "Keeps", cell: ({ spec }) => spec?.retention && describeRetention(spec.retention) },
  {
    title: "Verifies",
    cell: ({ spec }) => (spec?.verify_every_s ? `Every ${duration(spec.verify_every_s * 1000)}` : "Weekly"),
  },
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
  const damage = (query.data?.schedules ?? []).flatMap(({ name, results }) =>
    results.filter((it) => it.verify_error).map(({ vm, verify_error }) => `${vm} (${name}): ${verify_error}`),
  );
  const warnings = (query.data?.schedules ?? []).flatMap(({ name, warnings }) =>
    warnings.map((warning) => `${name}: ${warning}`),
  );
  const uncovered = query.data?.vms_without_backup ?? [];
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
      {damage.length > 0 && (
        <Notice tone="bad" title={`The backups of ${count(damage.length, "VM")} failed verification`}>
          {damage.slice(0, FAILURES_SHOWN).join("\n")}
        </Notice>
      )}
      {warnings.length > 0 && (
        <Notice tone="warn" title="Check these schedules">
          {warnings.slice(0, FAILURES_SHOWN).join("\n")}
        </Notice>
      )}
      <Card flush>
        <Loaded query={query}>
          {({ schedules }) => (
            <Table label="Schedules" rows={schedules} columns={COLUMNS} rowKey={({ name }) => name} empty={empty} />
          )}
        </Loaded>
      </Card>
      {uncovered.length > 0 && (
        <Notice tone="warn" title="No recent backup on another volume">
          {uncovered.join(", ")}
        </Notice>
      )}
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

const loadVms = (signal: AbortSignal) =>
  allPages(async (page_token) => {
    const fields = "next_page,vms.name,vms.spec.tags,vms.spec.disks.volume";
    const page = await call("VmList", { query: { fields, page_token }, signal });
    return [page.vms, page.next_page];
  });

function warningOf({ all_vms, vms, tags, volume }: Schema<"ScheduleSpec">, all: Schema<"VmView">[]) {
  const covered = all.filter(
    ({ name, spec }) => all_vms || vms.includes(name) || spec?.tags.some((tag) => tags.includes(tag)),
  );
  const exposed = covered.filter(({ spec }) => spec?.disks.some((disk) => disk.volume === volume)).length;
  const unusedTags = tags.filter((tag) => !covered.some(({ spec }) => spec?.tags.includes(tag)));
  const warnings = [
    exposed > 0 && `${volume} also holds the disks of ${exposed} of these VMs. If it fails, both copies are lost.`,
    unusedTags.length > 0 && `No VM has the tag ${unusedTags.join(" or ")}.`,
  ];
  return warnings.filter(Boolean).join(" ");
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
    times: timesOf(old),
    all: old?.all_vms ?? false,
    excluded: old?.excluded_disks.join(", ") ?? "",
    zone: old?.time_zone ?? "",
    bandwidth: old?.bandwidth_max_bytes_s ? sizeText(old.bandwidth_max_bytes_s) : "",
    compress: old?.compress ?? false,
    verify: old?.verify_every_s ? durationText(old.verify_every_s) : "",
    retention: old?.retention ?? { last: 0, daily: 7, weekly: 4, monthly: 0 },
    prune: false,
  });
  const { name, times, retention } = values;
  const lowers = isLower(retention, old?.retention);
  const prune = lowers && values.prune;
  const body = {
    vms: parseList(values.vms),
    tags: parseList(values.tags),
    volume: values.volume,
    ...calendarOf(times),
    retention,
    verify_every_s: parseDuration(values.verify) ?? 0,
    all_vms: values.all,
    excluded_disks: parseList(values.excluded),
    time_zone: values.zone.trim(),
    bandwidth_max_bytes_s: parseRate(values.bandwidth) ?? 0,
    compress: values.compress,
  };
  const selectsOthers = body.all_vms || body.tags.length > 0;
  const absent = schedule?.absent_vms.join(", ");
  const vms = useLoad("vms", loadVms, ONCE).data;
  const flags = {
    vm: body.vms,
    tag: body.tags,
    "to-volume": body.volume || "VOLUME",
    "all-vms": body.all_vms,
    "exclude-disk": body.excluded_disks,
    ...timesFlags(times),
    "time-zone": body.time_zone,
    bandwidth: values.bandwidth.replaceAll(" ", "") || (Boolean(old?.bandwidth_max_bytes_s) && "off"),
    compress: body.compress,
    "verify-every": values.verify.replaceAll(" ", ""),
    ...retentionFlags(retention),
  };
  const [initialFlags] = useState(old ? flags : {});
  const command = clusterctl("backup schedule set", [name || "NAME"], {
    ...withCleared(flags, { ...initialFlags, on: false }),
    prune,
  });
  const save = async () => {
    await call("ScheduleSet", { path: { schedule: name }, query: { prune }, body });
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
      warning={vms && warningOf(body, vms)}
      command={command}
      onSubmit={save}
    >
      <FieldRow>
        <NameField label="Name" placeholder="nightly" disabled={schedule !== undefined} {...field("name")} />
        <VolumeField label="Destination volume" volumes={volumes} {...field("volume")} />
      </FieldRow>
      <FieldRow>
        <TextField label="VMs" placeholder="db, web-1" required={!selectsOthers} {...field("vms")} />
        <TextField label="And all VMs with these tags" placeholder="prod" {...field("tags")} />
      </FieldRow>
      {absent && <Notice tone="warn">Saving removes these deleted or moved VMs from the schedule: {absent}</Notice>}
      <CheckField label="All VMs, including future ones" {...field("all")} />
      <TimesFields zone={body.time_zone} {...field("times")} />
      <FieldRow>
        <TextField label="Time zone" placeholder="UTC" hint="Such as Europe/Berlin." {...field("zone")} />
        <TextField label="Excluded disks" hint="By VM and slot, such as db:1." {...field("excluded")} />
        <BandwidthField label="Bandwidth per second" placeholder="Unlimited" {...field("bandwidth")} />
      </FieldRow>
      <CheckField label="Compress" hint="Encrypted backups cannot be compressed." {...field("compress")} />
      <RetentionFields {...field("retention")} />
      {lowers && (
        <CheckField required label="Delete the backups that the lower retention no longer keeps" {...field("prune")} />
      )}
      <DurationField
        label="Verify every"
        placeholder="7d"
        hint="Reads all backups of these VMs on the volume, and raises an alert if one is damaged."
        {...field("verify")}
      />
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
