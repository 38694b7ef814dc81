// The version of each node, and the last step of a rolling upgrade.
import { call } from "../../api/client";
import { isOutOfTouch } from "../../api/known";
import { useQuery } from "../../api/query";
import type { Schema } from "../../api/types";
import { clusterctl } from "../../lib/command";
import { ObjectLink, StateBadge } from "../../ui/badge";
import { Button } from "../../ui/button";
import { confirm } from "../../ui/confirm";
import { Card } from "../../ui/layout";
import { Loaded, Notice } from "../../ui/states";
import { type Column, Table } from "../../ui/table";

const COLUMNS: Column<Schema<"NodeLevels">>[] = [
  { title: "Node", value: ({ node }) => node, cell: ({ node }) => <ObjectLink kind="node" name={node} /> },
  {
    title: "State",
    value: ({ state }) => state,
    cell: ({ node, state }) => <StateBadge state={isOutOfTouch(node) ? "unknown" : state} />,
  },
  { title: "Version", value: ({ version }) => version },
  { title: "Supported levels", cell: ({ oldest, newest }) => `${oldest} to ${newest}` },
];

const finalize = (level: number) =>
  confirm({
    title: "Finalize the upgrade",
    text: `The cluster moves to format level ${level}. Nodes cannot be downgraded afterwards.`,
    action: "Finalize",
    danger: true,
    operation: "UpgradeFinalize",
    command: clusterctl("cluster upgrade finalize"),
    run: () => call("UpgradeFinalize"),
  });

export function Upgrade() {
  const query = useQuery("UpgradeStatus", {});
  return (
    <Loaded query={query}>
      {({ level, common, nodes }) => (
        <>
          {common > level ? (
            <Notice
              tone="info"
              title={`All nodes support format level ${common}`}
              action={
                <Button operation="UpgradeFinalize" onClick={() => finalize(common)}>
                  Finalize upgrade
                </Button>
              }
            >
              The cluster stays at level {level} until you finalize the upgrade.
            </Notice>
          ) : (
            <Notice tone="ok">The cluster is at format level {level}, the highest that all nodes support.</Notice>
          )}
          <Card flush>
            <Table label="Node versions" rows={nodes} columns={COLUMNS} rowKey={({ node }) => node} sortBy="Node" />
          </Card>
        </>
      )}
    </Loaded>
  );
}
