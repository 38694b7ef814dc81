// Shows which VMs pause when their node loses the quorum.
import type { Schema } from "../../api/types";
import { capitalize } from "../../lib/format";
import { ObjectLink } from "../../ui/badge";
import { Card } from "../../ui/layout";
import { Notice } from "../../ui/states";
import { type Column, Table } from "../../ui/table";

type Status = Schema<"HaStatusReply">;

const COLUMNS: Column<Schema<"PausingVm">>[] = [
  { title: "VM", width: "30%", value: ({ vm }) => vm, cell: ({ vm }) => <ObjectLink kind="vm" name={vm} /> },
  { title: "Why it pauses", kind: "text", cell: ({ reason }) => capitalize(reason) },
];

export function QuorumLoss({ status: { armed, storage_leases, pausing } }: { status: Status }) {
  return (
    <Card title="Without a quorum" description="A VM with a storage lease runs for as long as it reaches its storage.">
      {!armed && <Notice tone="info">No VM pauses until failover is armed again.</Notice>}
      {!storage_leases && (
        <Notice tone="warn" title="Every VM pauses">
          To keep VMs on fenced storage running, finalize the upgrade.
        </Notice>
      )}
      {storage_leases && (
        <Table
          label="VMs that pause without a quorum"
          rows={pausing}
          columns={COLUMNS}
          rowKey={({ vm }) => vm}
          sortBy="VM"
          empty={<Notice tone="ok">No running VM would pause.</Notice>}
        />
      )}
    </Card>
  );
}
