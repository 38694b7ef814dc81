// What draining to a remote and balancing across remotes share: the mapping of resources, and the plan.
import type { Schema } from "../../api/types";
import { bytes, capitalize, mebibytes, pairs } from "../../lib/format";
import { parsePairs } from "../../lib/parse";
import { type Binding, FieldRow, PairsField } from "../../ui/form";
import { Notice } from "../../ui/states";
import { type Column, Table } from "../../ui/table";

/** The form values of a mapping. */
export const NO_MAPPING = { with_storage: false, without_backups: false, volumes: "", networks: "" };

export const WITHOUT_BACKUPS = "Move even if the remote has no backup schedule to replace this cluster's";

/** Converts them for the API and for clusterctl. */
export function mappingOf(values: typeof NO_MAPPING) {
  const { with_storage, without_backups } = values;
  const [volumes, networks] = [parsePairs(values.volumes) ?? {}, parsePairs(values.networks) ?? {}];
  return {
    mapping: { with_storage, without_backups, volumes, networks },
    flags: {
      "with-storage": with_storage,
      "without-backups": without_backups,
      "map-volume": pairs(volumes),
      "map-network": pairs(networks),
    },
  };
}

export function MappingFields({ volumes, networks }: Record<"volumes" | "networks", Binding<string>>) {
  return (
    <FieldRow>
      <PairsField label="Volume mapping" placeholder="here=there" {...volumes} />
      <PairsField label="Network mapping" placeholder="here=there" {...networks} />
    </FieldRow>
  );
}

const COLUMNS: Column<Schema<"RemoteMove">>[] = [
  { title: "VM", value: ({ vm }) => vm },
  { title: "Destination", value: ({ remote, node }) => [remote, node].filter(Boolean).join(", ") },
  { title: "Memory", kind: "number", cell: ({ memory_mib }) => mebibytes(memory_mib) },
  { title: "Disk copy", kind: "number", cell: ({ copied_bytes }) => bytes(copied_bytes) },
  {
    title: "Notes",
    kind: "text",
    cell: ({ problem, mappings, warnings }) =>
      problem ? (
        <span class="toned bad">Cannot move: {problem}</span>
      ) : (
        capitalize([...warnings, ...mappings].join("; "))
      ),
  },
];

export function RemoteMoves({ moves }: { moves: readonly Schema<"RemoteMove">[] }) {
  return (
    <Table
      label="Planned moves"
      rows={moves}
      columns={COLUMNS}
      rowKey={({ vm }) => vm}
      empty={<Notice tone="info">No VM would move.</Notice>}
    />
  );
}
