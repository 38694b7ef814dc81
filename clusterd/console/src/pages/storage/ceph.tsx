// The health, redundancy and recovery of an RBD pool, and the limits of its key.
import type { Schema } from "../../api/types";
import { capitalize, count, number, rate } from "../../lib/format";
import { Badge, Meter, type Tone, Unknown } from "../../ui/badge";
import { Card, Properties } from "../../ui/layout";
import { Notice } from "../../ui/states";
import type { Volume } from "./actions";

const HEALTH = new Map<string, [Tone, string]>([
  ["HEALTH_OK", ["ok", "Ceph OK"]],
  ["HEALTH_WARN", ["warn", "Ceph warning"]],
  ["HEALTH_ERR", ["bad", "Ceph error"]],
]);

export function CephHealth({ volume: { ceph } }: { volume: Volume }) {
  if (!ceph?.health) return null;
  const [tone, text] = HEALTH.get(ceph.health) ?? ["neutral", ceph.health];
  return <Badge tone={tone}>{text}</Badge>;
}

export function CephCard({ volume }: { volume: Volume }) {
  const { ceph, key_limits } = volume;
  if (!ceph) return null;
  return (
    <Card title="Ceph">
      {ceph.warning && <Notice tone="warn">{capitalize(ceph.warning)}</Notice>}
      <Properties
        items={{
          Health: ceph.health ? <CephHealth volume={volume} /> : <Unknown />,
          "Failed checks": ceph.health_checks.length > 0 && <pre>{ceph.health_checks.join("\n")}</pre>,
          Copies: ceph.copies > 0 && `${ceph.copies}, of which I/O needs ${ceph.copies_min}`,
          Recovery: <Recovery ceph={ceph} />,
        }}
      />
      {key_limits.length > 0 && (
        <Notice tone="info">
          With this key, Baton cannot: {key_limits.join("; ")}. The Ceph guide lists the capabilities.
        </Notice>
      )}
    </Card>
  );
}

function Recovery({ ceph }: { ceph: Schema<"CephStatus"> }) {
  const { placement_groups: all, clean_placement_groups: clean, recovery_bytes_s } = ceph;
  if (all === 0) return <Unknown />;
  if (clean === all) return <>All placement groups are clean</>;
  return (
    <>
      <Meter progress label="Recovery" value={clean} max={all} />
      {number(clean)} of {count(all, "placement group")} clean
      {recovery_bytes_s > 0 && `, recovering at ${rate(recovery_bytes_s)}`}
    </>
  );
}
