// The backups of the cluster state that this node holds.
import { Archive, Plus } from "lucide-preact";
import { call } from "../../api/client";
import { useQuery } from "../../api/query";
import type { Schema } from "../../api/types";
import { clusterctl } from "../../lib/command";
import { bytes, count, dateTime } from "../../lib/format";
import { Button } from "../../ui/button";
import { confirm } from "../../ui/confirm";
import { Card } from "../../ui/layout";
import { Empty, Loaded } from "../../ui/states";
import { type Column, Table } from "../../ui/table";
import { toast } from "../../ui/toast";

const create = () =>
  confirm({
    title: "Back up the cluster state",
    text: "The backup has the cluster's configuration and VM definitions, and no disk data.",
    action: "Back up",
    operation: "BackupCreate",
    command: clusterctl("cluster backup create"),
    run: async () => {
      const { name, not_on_volume } = await call("BackupCreate");
      if (not_on_volume) toast(`Created ${name}, but could not copy it to the volume: ${not_on_volume}`, "warn");
      else toast(`Created ${name}`);
    },
  });

async function verify(name: string) {
  const { nodes, vms, volumes } = await call("BackupVerify", { path: { name } });
  toast(`The backup is intact. It has ${count(nodes, "node")}, ${count(vms, "VM")} and ${count(volumes, "volume")}.`);
}

async function download(name: string) {
  const parts: Uint8Array<ArrayBuffer>[] = [];
  for (let offset = 0; ;) {
    const { data } = await call("BackupRead", { path: { name }, query: { offset } });
    if (!data) break;
    const part = Uint8Array.from(atob(data), (character) => character.charCodeAt(0));
    parts.push(part);
    offset += part.length;
  }
  const href = URL.createObjectURL(new Blob(parts));
  Object.assign(document.createElement("a"), { href, download: name }).click();
  URL.revokeObjectURL(href);
}

const COLUMNS: Column<Schema<"BackupView">>[] = [
  { title: "Name", value: ({ name }) => name, cell: ({ name }) => <code>{name}</code> },
  { title: "Created", value: ({ at }) => at ?? "", cell: ({ at }) => dateTime(at) },
  { title: "Size", kind: "number", cell: ({ size_bytes }) => bytes(size_bytes) },
  {
    title: "Actions",
    kind: "actions",
    cell: ({ name }) => (
      <>
        <Button small onClick={() => verify(name)}>
          Verify
        </Button>
        <Button small onClick={() => download(name)}>
          Download
        </Button>
      </>
    ),
  },
];

export function StateBackups() {
  const query = useQuery("BackupList", {}, { on: [] });
  return (
    <Card
      flush
      title={query.data ? `Backups on ${query.data.node}` : "Backups"}
      description="They restore the cluster's state if all nodes are lost."
      actions={
        <Button small icon={Plus} operation="BackupCreate" onClick={create}>
          Back up now
        </Button>
      }
    >
      <Loaded query={query}>
        {({ backups }) => (
          <Table
            label="Cluster backups"
            rows={backups}
            columns={COLUMNS}
            rowKey={({ name }) => name}
            sortBy="Created"
            descending
            empty={<Empty icon={Archive} title="No cluster backups on this node" />}
          />
        )}
      </Loaded>
    </Card>
  );
}
