// The disks that restores in place have moved from a VM to the trash.
import { call } from "../../api/client";
import { useQuery } from "../../api/query";
import { whyDenied } from "../../api/roles";
import type { Schema } from "../../api/types";
import { clusterctl } from "../../lib/command";
import { bytes, count, dateTime, duration } from "../../lib/format";
import { Button } from "../../ui/button";
import { confirm } from "../../ui/confirm";
import { Card } from "../../ui/layout";
import { type Column, Table } from "../../ui/table";
import type { Vm } from "../vm/model";

/** The first file of a replacement, with the totals of all. */
type Replacement = Schema<"TrashedFile"> & { disks: number };

function group(files: Schema<"TrashedFile">[]): Replacement[] {
  const groups = new Map<Replacement["deletion"], Replacement>();
  for (const file of files) {
    const { disks, size_bytes } = groups.get(file.deletion) ?? { disks: 0, size_bytes: 0 };
    groups.set(file.deletion, { ...file, disks: disks + 1, size_bytes: size_bytes + file.size_bytes });
  }
  return [...groups.values()].reverse();
}

export const bringBack = ({ vm, deletion, deleted_at }: Schema<"TrashedFile">) =>
  confirm({
    title: `Bring back the previous disks of ${vm}`,
    text: `${vm} gets the disks and hardware that it had until ${dateTime(deleted_at)}. Its current disks and snapshots go to the trash.`,
    action: "Bring back",
    danger: true,
    operation: "TrashRestore",
    command: clusterctl("volume trash restore", [], { vm, deletion }),
    run: () => call("TrashRestore", { body: { vm, deletion } }),
    done: `${vm} has its previous disks`,
  });

export function ReplacedDisks({ vm }: { vm: Vm }) {
  const query = useQuery("TrashList", whyDenied("TrashList") ? null : {}, { on: ["trash.", "vm.disks-replaced"] });
  const rows = group((query.data?.files ?? []).filter((it) => it.vm === vm.name && it.reason === "disk-replaced"));
  if (rows.length === 0) return null;
  const columns: Column<Replacement>[] = [
    { title: "Replaced", cell: ({ deleted_at }) => dateTime(deleted_at) },
    { title: "Disks", cell: ({ disks, size_bytes }) => `${count(disks, "disk")}, ${bytes(size_bytes)}` },
    { title: "Deleted in", cell: ({ expires_in_s }) => duration(expires_in_s * 1000) },
    {
      title: "Actions",
      kind: "actions",
      cell: (row) => (
        <Button
          small
          operation="TrashRestore"
          disabled={vm.state !== "stopped" && "Stop the VM first"}
          onClick={() => bringBack(row)}
        >
          Bring back
        </Button>
      ),
    },
  ];
  return (
    <Card flush title="Replaced disks in the trash">
      <Table label="Replaced disks" rows={rows} columns={columns} rowKey={(row) => String(row.deletion)} empty={null} />
    </Card>
  );
}
