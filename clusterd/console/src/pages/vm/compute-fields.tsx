// The fields for a QEMU guest's CPU and memory options, and their translations for the API and for clusterctl.
import { MIB } from "../../lib/format";
import { sizeText } from "../../lib/parse";
import { type Binding, FieldRow, MemoryField, NumberField, SelectField } from "../../ui/form";
import { parseMebibytes, pcOf, type Spec } from "./model";

const PAGE_SIZES = [
  ["", "None"],
  ["2", "2 MiB"],
  ["1024", "1 GiB"],
] as const;
export const DEFAULT_WEIGHT = 100;

/** The keys are the options of `clusterctl vm create` and `vm set`. An empty value is the default. */
export function computeDraftOf(spec?: Spec) {
  const compute = spec && pcOf(spec)?.compute;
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

export type ComputeDraft = ReturnType<typeof computeDraftOf>;

export function computeOf(values: ComputeDraft) {
  const weight = Number(values["cpu-weight"]);
  return {
    max_vcpus: Number(values["max-cpu"]),
    max_memory_mib: parseMebibytes(values["max-memory"]),
    sockets: Number(values.sockets),
    cores: Number(values.cores),
    threads: Number(values.threads),
    numa_nodes: Number(values["numa-nodes"]),
    huge_page_mib: Number(values["huge-pages"]),
    cpu_weight: weight === DEFAULT_WEIGHT ? 0 : weight,
  };
}

/** The options that differ from `before`, which for a new VM has the defaults. */
export function computeFlags(values: ComputeDraft, before = computeDraftOf()): Record<string, string> {
  const changed = (Object.keys(values) as (keyof ComputeDraft)[]).filter((key) => values[key] !== before[key]);
  return Object.fromEntries(changed.map((key) => [key, values[key] || "off"]));
}

export function ComputeFields({ vcpus, value, onChange }: { vcpus: number } & Binding<ComputeDraft>) {
  const field = (key: keyof ComputeDraft): Binding<string> => ({
    value: value[key],
    onChange: (text) => onChange({ ...value, [key]: text }),
  });
  return (
    <>
      <FieldRow>
        <NumberField
          label="Maximum vCPUs"
          min={vcpus}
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
    </>
  );
}
