// Graphs of a host's CPU, memory and network usage.
import { useQuery } from "../../api/query";
import { bytes } from "../../lib/format";
import { Chart } from "../../ui/chart";
import { Card } from "../../ui/layout";
import { CpuGraph, History, NetworkGraph, period } from "../history/graphs";

const CPU_HINT = "Shares of the host's CPUs. CPU wait is time in which its VMs were ready to run, but had no CPU.";

export function NodeLoad({ node }: { node: string }) {
  const { query, refresh } = period();
  const history = useQuery("NodeHistory", { path: { node }, query }, refresh);
  return (
    <History query={history} note="for the whole host">
      {({ x, series }) => (
        <>
          <CpuGraph x={x} series={series} hint={CPU_HINT} />
          <Card title="Memory">
            <Chart
              binary
              label="Host memory"
              x={x}
              series={[series("Used", (it) => it.memory_used_bytes), series("Total", (it) => it.memory_total_bytes)]}
              format={bytes}
            />
          </Card>
          <NetworkGraph x={x} series={series} />
        </>
      )}
    </History>
  );
}
