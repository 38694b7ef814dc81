// A QEMU guest's CPU topology, memory layout, limits for hot-adding and CPU weight.
import { useState } from "preact/hooks";
import { clusterctl } from "../../lib/command";
import { count, mebibytes } from "../../lib/format";
import { Button } from "../../ui/button";
import { FormDialog, openDialog } from "../../ui/dialog";
import { Card, Properties } from "../../ui/layout";
import { ComputeFields, computeDraftOf, computeFlags, computeOf, DEFAULT_WEIGHT } from "./compute-fields";
import { changeSpec, pcOf, type Spec, type Vm, wantedSpec } from "./model";

function topologyOf(spec: Spec): string {
  const compute = pcOf(spec)?.compute;
  const threads = compute?.threads ?? 1;
  const allCores = (compute?.max_vcpus ?? spec.vcpus) / threads;
  const sockets = compute?.sockets ?? (compute?.cores ? allCores / compute.cores : (compute?.numa_nodes ?? 1));
  return [count(sockets, "socket"), count(allCores / sockets, "core"), count(threads, "thread")].join(" × ");
}

export function ComputeCard({ vm }: { vm: Vm }) {
  if (!vm.spec) return null;
  const compute = pcOf(vm.spec)?.compute;
  const change = (
    <Button small operation="VmSet" onClick={() => openDialog(<ComputeDialog vm={vm} />)}>
      Change options
    </Button>
  );
  return (
    <Card title="CPU and memory options" actions={change}>
      <Properties
        items={{
          Topology: topologyOf(vm.spec),
          "NUMA nodes": compute?.numa_nodes ?? 1,
          "Hot-add vCPUs": compute?.max_vcpus ? `Up to ${compute.max_vcpus}` : "Off",
          "Hot-add memory": compute?.max_memory_mib ? `Up to ${mebibytes(compute.max_memory_mib)}` : "Off",
          "Huge pages": compute?.huge_page_mib ? mebibytes(compute.huge_page_mib) : "None",
          "CPU weight": compute?.cpu_weight ?? DEFAULT_WEIGHT,
        }}
      />
    </Card>
  );
}

function ComputeDialog({ vm }: { vm: Vm }) {
  const spec = wantedSpec(vm);
  const before = computeDraftOf(spec);
  const [values, setValues] = useState(before);
  const flags = computeFlags(values, before);
  return (
    <FormDialog
      title={`CPU and memory options of ${vm.name}`}
      operation="VmSet"
      action="Save"
      disabled={Object.keys(flags).length === 0 && "Nothing has changed"}
      command={clusterctl("vm set", [vm.name], flags)}
      onSubmit={() => changeSpec(vm, { boot: { disk: { ...pcOf(spec), compute: computeOf(values) } } })}
    >
      {vm.node && <p>The CPU weight applies immediately, and the other options at the next start.</p>}
      <ComputeFields vcpus={spec.vcpus} value={values} onChange={setValues} />
    </FormDialog>
  );
}
