// Lists migrations and shows their progress.
import { ArrowLeftRight, ArrowRight } from "lucide-preact";
import type { Schema } from "../../api/types";
import { bytes, label, microseconds, NONE } from "../../lib/format";
import { Meter, ObjectLink, StateBadge, Time } from "../../ui/badge";
import { Empty } from "../../ui/states";
import { type Column, Table } from "../../ui/table";

export type Migration = Schema<"MigrationView">;

export const isOpen = ({ state }: Migration) => state === "queued" || state === "active";

/** Before the first round has reported, `remaining_bytes` is 0 although nothing has been copied. */
export const knowsRemaining = ({ stage, remaining_bytes }: Migration) =>
  remaining_bytes > 0 || !["setup", "storage copy", "memory copy"].includes(stage);

export function MigrationState({ migration: { state, unfinished } }: { migration: Migration }) {
  if (unfinished && state !== "active") return <StateBadge state="unfinished" tone="warn" />;
  return state === "cut-over" ? <StateBadge state="completed" tone="ok" /> : <StateBadge state={state} />;
}

export function MigrationPath({ migration: { from, to, remote } }: { migration: Migration }) {
  // One of the two nodes of a move between clusters has no page here.
  const node = (name: string) => (remote ? <span>{name}</span> : <ObjectLink kind="node" name={name} />);
  return (
    <span class="row">
      {node(from)}
      <ArrowRight class="muted" role="img" aria-label="to" />
      {node(to)}
      {remote && <span class="tag">{remote}</span>}
    </span>
  );
}

/** Disks are copied first, and then memory. The bar can move back when the guest writes. */
export function MigrationProgress({ migration }: { migration: Migration }) {
  const { id, state, stage, disks, memory_total_bytes, remaining_bytes } = migration;
  const copiesDisks = disks && (!disks.mirrored || migration.in_place);
  const [total, left] = copiesDisks ? [disks.total_bytes, disks.left_bytes] : [memory_total_bytes, remaining_bytes];
  const started = state === "active" && (copiesDisks ? total > 0 : knowsRemaining(migration));
  const text = started ? `${bytes(left)} left` : label(state === "active" ? stage : state);
  return <Meter progress label={`Progress of ${id}`} value={started ? total - left : 0} max={total} text={text} />;
}

function result(migration: Migration) {
  if (isOpen(migration)) return <MigrationProgress migration={migration} />;
  if (migration.state === "aborted") return <span title={migration.reason}>{migration.reason}</span>;
  return migration.measured
    ? `${microseconds(migration.blackout_us)} downtime, ${microseconds(migration.total_us)} in total`
    : NONE;
}

const COLUMNS: Column<Migration>[] = [
  { title: "ID", width: "90px", value: ({ id }) => id, cell: ({ id }) => <ObjectLink kind="migration" name={id} /> },
  { title: "VM", value: ({ vm }) => vm, cell: ({ vm }) => <ObjectLink kind="vm" name={vm} /> },
  { title: "Nodes", value: ({ from, to }) => `${from} ${to}`, cell: (row) => <MigrationPath migration={row} /> },
  { title: "State", width: "130px", value: ({ state }) => state, cell: (row) => <MigrationState migration={row} /> },
  { title: "Progress", kind: "text", width: "30%", cell: result },
  { title: "Cause", value: ({ cause }) => cause },
  { title: "Queued", width: "110px", value: (row) => row.queued_at ?? "", cell: (row) => <Time at={row.queued_at} /> },
];

export function MigrationTable({ migrations }: { migrations: readonly Migration[] }) {
  const empty = (
    <Empty icon={ArrowLeftRight} title="No migrations">
      A migration appears here when you migrate a VM, drain a node or balance the load.
    </Empty>
  );
  return (
    <Table
      label="Migrations"
      rows={migrations}
      columns={COLUMNS}
      rowKey={({ id }) => id}
      sortBy="ID"
      descending
      empty={empty}
    />
  );
}
