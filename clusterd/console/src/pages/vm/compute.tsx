// A QEMU guest's CPU topology, memory layout, limits for hot-adding and CPU weight.
import { clusterctl } from "../../lib/command";
import { count, MIB, mebibytes } from "../../lib/format";
import { sizeText } from "../../lib/parse";
import { Button } from "../../ui/button";
import { FormDialog, openDialog } from "../../ui/dialog";
import { FieldRow, MemoryField, NumberField, SelectField, useForm } from "../../ui/form";
import { Card, Properties } from "../../ui/layout";
import { changeSpec, parseMebibytes, pcOf, type Spec, type Vm, wantedSpec } from "./model";

const PAGE_SIZES = [
  ["", "None"],
  ["2", "2 MiB"],
  ["1024", "1 GiB"],
] as const;
const DEFAULT_WEIGHT = 100;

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

/** The keys are the options of `clusterctl vm set`. An empty value is the default. */
function valuesOf(spec: Spec) {
  const compute = pcOf(spec)?.compute;
  return {
    "max-cpu": String(compute?.max_vcpus ?? ""),
    "max-memory": compute?.max_memory_mib ? sizeText(compute.max_memory_mib * MIB) : "",
    sockets: String(compute?.sockets ?? ""),
    cores: String(compute?.cores ?? ""),
    threads: String(compute?.threads ?? ""),
    "numa-nodes": String(compute?.numa_nodes ?? ""),
    "huge-pages": String(compute?.huge_page_mib ?? ""),
    "cpu-weight": String(compute?.cpu_weight ?? DEFAULT_WEIGHT),
  };
}

function ComputeDialog({ vm }: { vm: Vm }) {
  const spec = wantedSpec(vm);
  const before = valuesOf(spec);
  const { values, field } = useForm(before);
  const changed = (Object.keys(values) as (keyof typeof values)[]).filter((key) => values[key] !== before[key]);
  const weight = Number(values["cpu-weight"]);
  const compute = {
    max_vcpus: Number(values["max-cpu"]),
    max_memory_mib: parseMebibytes(values["max-memory"]),
    sockets: Number(values.sockets),
    cores: Number(values.cores),
    threads: Number(values.threads),
    numa_nodes: Number(values["numa-nodes"]),
    huge_page_mib: Number(values["huge-pages"]),
    cpu_weight: weight === DEFAULT_WEIGHT ? 0 : weight,
  };
  return (
    <FormDialog
      title={`CPU and memory options of ${vm.name}`}
      operation="VmSet"
      action="Save"
      disabled={changed.length === 0 && "Nothing has changed"}
      command={clusterctl("vm set", [vm.name], Object.fromEntries(changed.map((key) => [key, values[key] || "off"])))}
      onSubmit={() => changeSpec(vm, { boot: { disk: { ...pcOf(spec), compute } } })}
    >
      {vm.node && <p>The CPU weight applies immediately, and the other options at the next start.</p>}
      <FieldRow>
        <NumberField
          label="Maximum vCPUs"
          min={spec.vcpus}
          max={256}
          placeholder="Off"
          hint="Allows adding vCPUs while the VM runs."
          {...field("max-cpu")}
        />
        <MemoryField
          label="Maximum memory"
          placeholder="Off"
          hint="Allows adding memory while the VM runs."
          {...field("max-memory")}
        />
      </FieldRow>
      <FieldRow>
        <NumberField label="Sockets" min={1} max={256} placeholder="Automatic" {...field("sockets")} />
        <NumberField label="Cores per socket" min={1} max={256} placeholder="Automatic" {...field("cores")} />
      </FieldRow>
      <FieldRow>
        <NumberField label="Threads per core" min={1} max={256} placeholder="1" {...field("threads")} />
        <NumberField label="NUMA nodes" min={1} max={8} placeholder="1" {...field("numa-nodes")} />
      </FieldRow>
      <FieldRow>
        <SelectField<string>
          label="Huge pages"
          options={PAGE_SIZES}
          hint="The hosts need a pool of this size."
          {...field("huge-pages")}
        />
        <NumberField
          required
          label="CPU weight"
          min={1}
          max={10000}
          hint="Each vCPU's share of a busy host."
          {...field("cpu-weight")}
        />
      </FieldRow>
    </FormDialog>
  );
}
