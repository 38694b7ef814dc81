// Graphs of a VM's CPU, memory, disk and network usage.
import { useQuery } from "../../api/query";
import { bytes, list, MIB } from "../../lib/format";
import { Chart } from "../../ui/chart";
import { Card } from "../../ui/layout";
import { CpuGraph, History, NetworkGraph, period, RateGraph } from "../history/graphs";
import type { Vm } from "./model";

const CPU_HINT = "Shares of its vCPUs. CPU wait is time in which the VM was ready to run, but had no host CPU.";

export function Load({ vm }: { vm: Vm }) {
  const { query, refresh } = period();
  const history = useQuery("VmHistory", { path: { vm: vm.name }, query }, refresh);
  const nodes = [...new Set(history.data?.samples.map(({ node }) => node))];
  return (
    <History query={history} note={`measured on ${list(nodes)}`}>
      {({ x, series }) => (
        <>
          <CpuGraph x={x} series={series} hint={CPU_HINT} />
          <Card title="Memory">
            <Chart
              binary
              label="Resident memory"
              x={x}
              series={[series("Resident", (it) => it.memory_bytes)]}
              format={bytes}
              max={vm.memory_mib * MIB}
            />
          </Card>
          <RateGraph
            title="Disks"
            label="Disk throughput"
            x={x}
            series={[series("Read", (it) => it.disk_read_bytes_s), series("Written", (it) => it.disk_written_bytes_s)]}
          />
          <NetworkGraph x={x} series={series} />
        </>
      )}
    </History>
  );
}
