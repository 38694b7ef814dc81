// A node's cluster interface, bridges and storage paths, as its host checks report them.
import { Network } from "lucide-preact";
import { useQuery } from "../../api/query";
import type { Schema } from "../../api/types";
import { NONE } from "../../lib/format";
import { Card } from "../../ui/layout";
import { Empty, Loaded, Notice } from "../../ui/states";
import { type Column, Table } from "../../ui/table";
import { CHECK_COLUMNS, useHostChecks } from "./checks";

export function Connections({ node }: { node: string }) {
  const { query, runAgain } = useHostChecks(node);
  const volumes = useQuery("VolumeList", {}, { on: ["volume"] }).data?.volumes ?? [];
  const findings = (label: string, names: RegExp) => (
    <Loaded query={query}>
      {({ checks }) => (
        <Table
          label={label}
          rows={checks.filter(({ name }) => names.test(name))}
          columns={CHECK_COLUMNS}
          rowKey={({ name, detail }) => name + detail}
          empty={<Empty title="None in use" />}
        />
      )}
    </Loaded>
  );
  return (
    <>
      {volumes.map(({ name, redirected }) => {
        const through = redirected.find((it) => it.node === node)?.through;
        return (
          through && (
            <Notice key={name} tone="warn">
              {node} has lost its path to {name}, and reaches it through {through}.
            </Notice>
          )
        );
      })}
      <Card flush title="Cluster interfaces" actions={runAgain}>
        {findings("Cluster interfaces", /^(mtu|cluster network|migration ports)/)}
      </Card>
      <Card flush title="Storage paths">
        {findings("Storage paths", /^(volumes?|multipath)\b/)}
      </Card>
      <Card flush title="Bridges">
        {findings("Bridges", /^bridges?\b/)}
      </Card>
      <Networks node={node} />
    </>
  );
}

function Networks({ node }: { node: string }) {
  const query = useQuery("NetworkList", {}, { on: ["network."] });
  const columns: Column<Schema<"Network">>[] = [
    { title: "Network", value: ({ name }) => name },
    { title: "Bridge", value: ({ bridge, elsewhere }) => new Map(Object.entries(elsewhere)).get(node) ?? bridge },
    { title: "VLAN", value: ({ vlan }) => vlan ?? NONE },
  ];
  return (
    <Card flush title="VM networks">
      <Loaded query={query}>
        {({ networks }) => (
          <Table
            label="VM networks"
            rows={networks}
            columns={columns}
            rowKey={({ name }) => name}
            empty={<Empty icon={Network} title="No networks" />}
          />
        )}
      </Loaded>
    </Card>
  );
}
