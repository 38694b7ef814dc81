// Charts of a migration: the remaining memory over time, its rounds, and the parts of its downtime.
import { ChartLine } from "lucide-preact";
import type { Schema } from "../../api/types";
import { bytes, label, duration, microseconds, percent } from "../../lib/format";
import { Chart } from "../../ui/chart";
import { Card } from "../../ui/layout";
import { Empty } from "../../ui/states";
import { type Column, Table } from "../../ui/table";
import "./charts.css";
import { isOpen, type Migration } from "./table";

const PAGE_BYTES = 4096;
/** The number of `--series-N` colors in the theme. */
const COLORS = 6;

const PART_HINTS = new Map([
  ["drain", "Flush the guest's disk I/O"],
  ["last copy", "Send the last memory and device state"],
  ["claim", "Fence the disks for the destination"],
  ["commit", "Record the cutover"],
  ["resume", "Start the guest"],
]);

type Round = Schema<"RoundView">;

export interface Sample {
  seconds: number;
  bytes: number;
}

/** The memory that was left at the end of each round. */
function roundSamples(rounds: readonly Round[]): Sample[] {
  let seconds = 0;
  return rounds.map((round) => {
    seconds += round.duration_us / 1e6;
    return { seconds, bytes: round.dirty_pages_after * PAGE_BYTES };
  });
}

export function RemainingMemory({ migration, samples }: { migration: Migration; samples: readonly Sample[] }) {
  const recorded = roundSamples(migration.rounds);
  const live = isOpen(migration) || recorded.length === 0;
  const known = live
    ? [...recorded.filter(({ seconds }) => seconds < (samples[0]?.seconds ?? Infinity)), ...samples]
    : recorded;
  const points = [{ seconds: 0, bytes: migration.memory_total_bytes }, ...known];
  return (
    <Card title="Remaining memory" description={live ? "Memory that is still to be sent" : "At the end of each round"}>
      {known.length === 0 ? (
        <Empty
          icon={ChartLine}
          title={isOpen(migration) ? "The memory copy has not started" : "No measurements were recorded"}
        />
      ) : (
        <Chart
          label="Remaining memory over time"
          x={points.map(({ seconds }) => seconds)}
          series={[{ label: "Remaining", values: points.map(({ bytes }) => bytes) }]}
          format={bytes}
          formatX={(seconds) => duration(seconds * 1000)}
          binary
          height={240}
        />
      )}
    </Card>
  );
}

const ROUND_COLUMNS: Column<Round>[] = [
  { title: "Round", cell: (round) => round.number },
  { title: "Sent", kind: "number", cell: (round) => bytes(round.bytes) },
  { title: "Duration", kind: "number", cell: (round) => microseconds(round.duration_us) },
  { title: "Modified meanwhile", kind: "number", cell: (round) => bytes(round.dirty_pages_after * PAGE_BYTES) },
];

export function Rounds({ rounds }: { rounds: readonly Round[] }) {
  return (
    <Card flush title="Rounds">
      <Table label="Rounds" rows={rounds} columns={ROUND_COLUMNS} rowKey={(round) => rounds.indexOf(round)} />
    </Card>
  );
}

export function Downtime({ parts }: { parts: readonly Schema<"Part">[] }) {
  const total = parts.reduce((sum, { us }) => sum + us, 0) || 1;
  const color = (index: number) => `var(--series-${(index % COLORS) + 1})`;
  return (
    <Card title="Parts of the downtime" description="What happened while the guest was paused, in order">
      <div class="parts-bar" aria-hidden="true">
        {parts.map(({ name, us }, index) => (
          <span key={name} title={name} style={{ flexGrow: us / total, background: color(index) }} />
        ))}
      </div>
      <ol class="parts">
        {parts.map(({ name, us }, index) => (
          <li key={name}>
            <i style={{ background: color(index) }} />
            <span>
              {label(name)} <small>{PART_HINTS.get(name)}</small>
            </span>
            <strong>{microseconds(us)}</strong>
            <small>{percent(us / total)}</small>
          </li>
        ))}
      </ol>
    </Card>
  );
}
