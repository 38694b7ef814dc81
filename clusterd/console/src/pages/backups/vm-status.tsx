// The backups of one VM that are queued or running, and the schedules that cover it.
import { useQuery } from "../../api/query";
import type { Schema } from "../../api/types";
import { capitalize } from "../../lib/format";
import { href } from "../../lib/router";
import { ObjectLink, StateBadge, Time } from "../../ui/badge";
import { Card } from "../../ui/layout";
import { type Column, Table } from "../../ui/table";
import { Progress } from "../operations";
import { describeInterval } from "./times";

type Operation = Schema<"OperationView">;
type Schedule = Schema<"ScheduleView">;

/** Progress has no events. */
const PROGRESS = { on: ["operation."], everyMs: 2000 };

/** An error yields none, so that the completed backups stay visible. */
export function useOpenBackups(vm: string): Operation[] {
  const operations = useQuery("OperationList", {}, PROGRESS).data?.operations ?? [];
  return operations.filter((it) => it.kind === "backup" && it.vm === vm && ["queued", "running"].includes(it.state));
}

/** An error yields none, as in `useOpenBackups`. */
export function useSchedulesOf(vm: string): Schedule[] {
  const schedules = useQuery("ScheduleList", {}, { on: ["schedule.", "operation."] }).data?.schedules ?? [];
  return schedules.filter(({ results }) => results.some((it) => it.vm === vm));
}

const OPERATION_COLUMNS: Column<Operation>[] = [
  { title: "Operation", width: "110px", cell: ({ id }) => <a href={href("operations", id)}>{id}</a> },
  { title: "State", width: "130px", cell: ({ state }) => <StateBadge state={state} tone="info" /> },
  { title: "Description", kind: "text", cell: ({ description }) => capitalize(description) },
  {
    title: "Progress",
    kind: "text",
    cell: (row) => row.total_bytes > 0 && <Progress operation={row} />,
  },
  { title: "Started by", cell: ({ actor }) => actor },
];

export function OpenBackups({ backups }: { backups: Operation[] }) {
  if (backups.length === 0) return null;
  return (
    <Card flush title="In progress">
      <Table label="Backups in progress" rows={backups} columns={OPERATION_COLUMNS} rowKey={({ id }) => id} />
    </Card>
  );
}

const SCHEDULE_COLUMNS: Column<Schedule>[] = [
  { title: "Name", cell: ({ name }) => <a href={href("backups", "schedules")}>{name}</a> },
  { title: "When", cell: ({ spec }) => spec && describeInterval(spec) },
  { title: "Volume", cell: ({ spec }) => spec && <ObjectLink kind="volume" name={spec.volume} /> },
  { title: "Next", cell: ({ next_at }) => <Time at={next_at} /> },
];

export function VmSchedules({ schedules }: { schedules: Schedule[] }) {
  if (schedules.length === 0) return null;
  return (
    <Card flush title="Schedules">
      <Table label="Schedules" rows={schedules} columns={SCHEDULE_COLUMNS} rowKey={({ name }) => name} />
    </Card>
  );
}
