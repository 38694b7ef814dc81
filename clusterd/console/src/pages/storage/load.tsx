// Graphs of a volume's space, and of the I/O of the VMs on it.
import { useQuery } from "../../api/query";
import { bytes, number } from "../../lib/format";
import { Chart } from "../../ui/chart";
import { Card } from "../../ui/layout";
import { History, period, RateGraph } from "../history/graphs";

/** Keep the axes of an idle volume in sensible units. */
const [IOPS_AXIS_MIN, LATENCY_AXIS_US_MIN] = [10, 1000];

const iops = (value: number) => number(Number(value.toFixed(value < 10 ? 1 : 0)));
const latency = (us: number) => `${number(Number((us / 1000).toPrecision(3)))} ms`;

export function VolumeLoad({ volume }: { volume: string }) {
  const { query, refresh } = period();
  const history = useQuery("VolumeHistory", { path: { volume }, query }, refresh);
  return (
    <History query={history} note="with the I/O of all VMs">
      {({ x, series }) => (
        <>
          <Card title="Space">
            <Chart
              binary
              label="Space"
              x={x}
              series={[
                series("Used", (it) => (it.size_bytes > 0 ? it.used_bytes : null)),
                series("Size", (it) => it.size_bytes || null),
              ]}
              format={bytes}
            />
          </Card>
          <RateGraph
            title="Throughput"
            label="Throughput"
            x={x}
            series={[series("Read", (it) => it.read_bytes_s), series("Written", (it) => it.written_bytes_s)]}
          />
          <Card title="IOPS">
            <Chart
              label="Requests per second"
              x={x}
              series={[series("Reads", (it) => it.read_iops), series("Writes", (it) => it.write_iops)]}
              format={iops}
              max={IOPS_AXIS_MIN}
            />
          </Card>
          <Card title="Latency">
            <Chart
              label="Latency"
              x={x}
              series={[series("Reads", (it) => it.read_latency_us), series("Writes", (it) => it.write_latency_us)]}
              format={latency}
              max={LATENCY_AXIS_US_MIN}
            />
          </Card>
        </>
      )}
    </History>
  );
}
