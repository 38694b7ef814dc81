// The frame and the common graphs of the usage history of a VM, node or volume.
import { Activity } from "lucide-preact";
import type { ComponentChildren } from "preact";
import { warningOf } from "../../api/client";
import type { Query } from "../../api/query";
import { capitalize, duration, rate } from "../../lib/format";
import { queryParameter } from "../../lib/router";
import { Chart, type ChartProps } from "../../ui/chart";
import { FilterSelect } from "../../ui/form";
import { Card } from "../../ui/layout";
import { Empty, Loaded, Notice } from "../../ui/states";
import "./history.css";

const RANGES = [
  ["600", "Last 10 minutes"],
  ["3600", "Last hour"],
  ["21600", "Last 6 hours"],
  ["86400", "Last 24 hours"],
  ["604800", "Last 7 days"],
  ["2678400", "Last 31 days"],
] as const;
const DEFAULT_RANGE = "3600";
const HOUR_S = 3600;
/** Samples that are more steps apart than this have a gap between them. */
const GAP_STEPS = 2.5;
/** Keeps the axis of an idle device in sensible units. */
const RATE_AXIS_MIN = 4096;

/** The chosen period as a request's query, and how often its data is worth reloading. */
export function period() {
  const [chosen] = queryParameter("range");
  const range_s = Number(RANGES.find(([seconds]) => seconds === chosen)?.[0] ?? DEFAULT_RANGE);
  return { query: { range_s }, refresh: { on: [], everyMs: range_s > HOUR_S ? 60_000 : 5000 } };
}

/** The samples along one time axis. */
export interface Timeline<Sample> {
  x: number[];
  series: (label: string, value: (sample: Sample) => number | null | undefined) => ChartProps["series"][number];
}

function timeline<Sample extends { at: string | null }>(samples: Sample[], stepS: number): Timeline<Sample> {
  const points: { x: number; sample?: Sample }[] = [];
  for (const sample of samples) {
    const x = Date.parse(sample.at ?? "") / 1000;
    const previous = points.at(-1)?.x ?? x;
    if (x - previous > GAP_STEPS * stepS) points.push({ x: previous + stepS });
    points.push({ x, sample });
  }
  return {
    x: points.map(({ x }) => x),
    series: (label, value) => ({ label, values: points.map(({ sample }) => (sample && value(sample)) ?? null) }),
  };
}

export function History<Sample extends { at: string | null }>(props: {
  query: Query<{ samples: Sample[]; step_s: number }>;
  /** Continues the sentence about the averages. */
  note?: string;
  children: (timeline: Timeline<Sample>) => ComponentChildren;
}) {
  const { query, note, children } = props;
  const [, setRange] = queryParameter("range");
  const { samples = [], step_s = 0 } = query.data ?? {};
  const warning = warningOf(query.data);
  return (
    <>
      <div class="row spread">
        <FilterSelect label="Period" options={RANGES} value={String(period().query.range_s)} onChange={setRange} />
        {samples.length > 0 && (
          <span class="muted">
            Averages over {duration(step_s * 1000)}
            {note && `, ${note}`}
          </span>
        )}
      </div>
      {warning && <Notice tone="warn">{capitalize(warning)}</Notice>}
      {samples.length > 1 ? (
        <div class="history-graphs">{children(timeline(samples, step_s))}</div>
      ) : (
        <Card flush>
          <Loaded query={query}>
            {() => (
              <Empty icon={Activity} title="Not enough measurements in this period">
                A graph needs two samples, and there is one every {duration(step_s * 1000)}.
              </Empty>
            )}
          </Loaded>
        </Card>
      )}
    </>
  );
}

/** Contention matters at a few percent, so small shares keep a decimal. */
const share = (fraction: number) => `${Number((fraction * 100).toFixed(fraction < 0.1 ? 1 : 0))}%`;

export function CpuGraph<Sample extends { cpu_use: number; cpu_wait: number }>(
  props: Timeline<Sample> & { hint: string },
) {
  const { x, series, hint } = props;
  const shares = [series("CPU use", (it) => it.cpu_use), series("CPU wait", (it) => it.cpu_wait)];
  return (
    <Card title="CPU">
      <Chart label="CPU use and CPU wait" x={x} series={shares} format={share} max={1} />
      <p class="muted">{hint}</p>
    </Card>
  );
}

export function RateGraph({ title, ...chart }: { title: string } & Pick<ChartProps, "label" | "x" | "series">) {
  return (
    <Card title={title}>
      <Chart binary format={rate} max={RATE_AXIS_MIN} {...chart} />
    </Card>
  );
}

export function NetworkGraph<Sample extends { network_received_bytes_s: number; network_sent_bytes_s: number }>(
  props: Timeline<Sample>,
) {
  const { x, series } = props;
  const traffic = [
    series("Received", (it) => it.network_received_bytes_s),
    series("Sent", (it) => it.network_sent_bytes_s),
  ];
  return <RateGraph title="Network" label="Network throughput" x={x} series={traffic} />;
}
