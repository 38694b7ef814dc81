// Graphs of a VM's recent CPU, memory, disk and network usage.
import { Activity } from "lucide-preact";
import { warningOf } from "../../api/client";
import { useQuery } from "../../api/query";
import type { Schema } from "../../api/types";
import { bytes, capitalize, duration, list, MIB, percent, rate } from "../../lib/format";
import { queryParameter } from "../../lib/router";
import { Chart } from "../../ui/chart";
import { FilterSelect } from "../../ui/form";
import { Card } from "../../ui/layout";
import { Empty, Loaded, Notice } from "../../ui/states";
import type { Vm } from "./model";

type Sample = Schema<"LoadSample">;

const RANGES = [
  ["600", "Last 10 minutes"],
  ["3600", "Last hour"],
  ["21600", "Last 6 hours"],
  ["86400", "Last 24 hours"],
] as const;
const DEFAULT_RANGE = "3600";
/** Samples that are more steps apart than this have a gap between them, in which the VM did not run. */
const GAP_STEPS = 2.5;
/** Keeps the axis of an idle device in sensible units. */
const RATE_AXIS_MIN = 4096;

export function Load({ vm }: { vm: Vm }) {
  const [chosen, setRange] = queryParameter("range");
  const range = RANGES.find(([seconds]) => seconds === chosen)?.[0] ?? DEFAULT_RANGE;
  const query = useQuery("VmLoad", { path: { vm: vm.name }, query: { range_s: Number(range) } }, { on: [] });
  const { samples = [], step_s = 0 } = query.data ?? {};
  const warning = warningOf(query.data);
  const nodes = [...new Set(samples.map(({ node }) => node))];
  return (
    <>
      <div class="row spread">
        <FilterSelect label="Period" options={RANGES} value={range} onChange={setRange} />
        {samples.length > 0 && (
          <span class="muted">
            Averages over {duration(step_s * 1000)}, measured on {list(nodes)}
          </span>
        )}
      </div>
      {warning && <Notice tone="warn">{capitalize(warning)}</Notice>}
      {samples.length > 1 ? (
        <Graphs vm={vm} samples={samples} stepS={step_s} />
      ) : (
        <Card flush>
          <Loaded query={query}>
            {() => (
              <Empty icon={Activity} title="No measurements in this period">
                Graphs appear shortly after the VM starts.
              </Empty>
            )}
          </Loaded>
        </Card>
      )}
    </>
  );
}

function Graphs({ vm, samples, stepS }: { vm: Vm; samples: Sample[]; stepS: number }) {
  const points: { x: number; sample?: Sample }[] = [];
  for (const sample of samples) {
    const x = Date.parse(sample.at ?? "") / 1000;
    const previous = points.at(-1)?.x ?? x;
    if (x - previous > GAP_STEPS * stepS) points.push({ x: previous + stepS });
    points.push({ x, sample });
  }
  const x = points.map((point) => point.x);
  const series = (label: string, key: Exclude<keyof Sample, "at" | "node">) => ({
    label,
    values: points.map(({ sample }) => sample?.[key] ?? null),
  });
  const rates = { x, binary: true, format: rate, max: RATE_AXIS_MIN };
  const disk = [series("Read", "disk_read_bytes_s"), series("Written", "disk_written_bytes_s")];
  const network = [series("Received", "network_received_bytes_s"), series("Sent", "network_sent_bytes_s")];
  const memory = [series("Resident", "memory_bytes")];
  return (
    <div class="vm-graphs">
      <Card title="CPU">
        <Chart label="CPU load" x={x} series={[series("Load", "cpu_load")]} format={percent} max={1} />
      </Card>
      <Card title="Memory">
        <Chart binary label="Resident memory" x={x} series={memory} format={bytes} max={vm.memory_mib * MIB} />
      </Card>
      <Card title="Disks">
        <Chart label="Disk throughput" series={disk} {...rates} />
      </Card>
      <Card title="Network">
        <Chart label="Network throughput" series={network} {...rates} />
      </Card>
    </div>
  );
}
