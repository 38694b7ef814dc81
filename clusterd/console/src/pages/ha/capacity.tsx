// Answers how many more VMs of a size fit.
import { useQuery } from "../../api/query";
import { count, mebibytes, MIB } from "../../lib/format";
import { parseSize } from "../../lib/parse";
import { FieldRow, NumberField, SizeField, useForm } from "../../ui/form";
import { Card, Properties } from "../../ui/layout";
import { Loaded } from "../../ui/states";

export function Capacity() {
  const { values, field } = useForm({ vcpus: "2", memory: "4G" });
  const size = { vcpus: Number(values.vcpus), memory_mib: Math.ceil((parseSize(values.memory) ?? 0) / MIB) };
  const valid = size.vcpus > 0 && size.memory_mib > 0;
  const query = useQuery("Capacity", valid ? { query: size } : null);
  return (
    <Card title="Room for more VMs">
      <FieldRow>
        <NumberField label="vCPUs" min={1} {...field("vcpus")} />
        <SizeField label="Memory" {...field("memory")} />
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
