// Answers how many more VMs of a size fit.
import { useQuery } from "../../api/query";
import { count, mebibytes } from "../../lib/format";
import { parseMemory } from "../../lib/parse";
import { FieldRow, MemoryField, NumberField, useForm } from "../../ui/form";
import { Card, Properties } from "../../ui/layout";
import { Loaded } from "../../ui/states";

export function Capacity() {
  const { values, field } = useForm({ vcpus: "2", memory: "4G" });
  const size = { vcpus: Number(values.vcpus), memory_mib: parseMemory(values.memory) ?? 0 };
  const valid = size.vcpus > 0 && size.memory_mib > 0;
  const query = useQuery("Capacity", valid ? { query: size } : null);
  return (
    <Card title="Room for more VMs">
      <FieldRow>
        <NumberField label="vCPUs" min={1} {...field("vcpus")} />
        <MemoryField label="Memory" {...field("memory")} />
      </FieldRow>
      {valid ? (
        <Loaded query={query}>
          {(capacity) => (
            <Properties
              items={{
                "With the failover reserve": <strong>{count(capacity.with_reserve, "more VM")}</strong>,
                "Without any reserve": count(capacity.without_reserve, "more VM"),
                "Host memory for each": mebibytes(capacity.footprint_mib),
              }}
            />
          )}
        </Loaded>
      ) : (
        <p class="muted">Enter a number of vCPUs, and a size such as 512M or 4G.</p>
      )}
    </Card>
  );
}
