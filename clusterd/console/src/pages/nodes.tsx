// The list of nodes, or one of them.
import { Plus, Stethoscope } from "lucide-preact";
import { isNodeLoadKnown, knownNode } from "../api/known";
import { useQuery } from "../api/query";
import { mebibytes, NONE, pairs } from "../lib/format";
import type { PageProps } from "../lib/router";
import { Meter, ObjectLink, StateBadge, Tags, Unknown } from "../ui/badge";
import { Button } from "../ui/button";
import { openDialog } from "../ui/dialog";
import { Card, Page } from "../ui/layout";
import { Loaded } from "../ui/states";
import { type Column, Table } from "../ui/table";
import { type Node, NodeActions } from "./nodes/actions";
import { NodePage } from "./nodes/detail";
import { AddNodeDialog, JoinTokens } from "./nodes/join";
import { LinkSummary, linksUp } from "./nodes/links";
import { ValidateDialog } from "./nodes/validate";

const COLUMNS: Column<Node>[] = [
  { title: "Name", value: ({ name }) => name, cell: ({ name }) => <ObjectLink kind="node" name={name} /> },
  { title: "State", value: ({ state }) => state, cell: ({ state }) => <StateBadge state={state} /> },
  { title: "Links", value: ({ links }) => linksUp(links), cell: ({ links }) => <LinkSummary links={links} /> },
  { title: "Role", value: ({ role, leader }) => (leader ? `${role}, leader` : role) },
  { title: "VMs", kind: "number", value: ({ vms }) => vms },
  {
    title: "CPU demand",
    width: "14%",
    value: ({ cpu_load }) => cpu_load,
    cell: (node) => {
      if (node.role === "witness") return NONE;
      return isNodeLoadKnown(node) ? (
        <Meter label={`CPU demand of ${node.name}`} value={node.cpu_load} max={1} />
      ) : (
        <Unknown />
      );
    },
  },
  {
    title: "Memory assigned",
    width: "22%",
    value: (node) => node.memory_committed_mib / (node.memory_mib || 1),
    cell: ({ name, role, memory_committed_mib: used, memory_mib: all }) =>
      role === "witness" ? (
        NONE
      ) : (
        <Meter
          label={`Memory assigned on ${name}`}
          value={used}
          max={all}
          text={`${mebibytes(used)} of ${mebibytes(all)}`}
        />
      ),
  },
  { title: "Address", value: ({ address }) => address },
  { title: "Labels", cell: ({ labels }) => <Tags tags={pairs(labels)} /> },
  { title: "Actions", kind: "actions", cell: (node) => <NodeActions node={node} small /> },
];

export default function Nodes({ path: [name, tab] }: PageProps) {
  return name ? <NodePage key={name} name={name} tab={tab} /> : <NodeList />;
}

function NodeList() {
  const query = useQuery("NodeList", {});
  const actions = (
    <>
      <Button icon={Stethoscope} operation="VolumeCheck" onClick={() => openDialog(<ValidateDialog />)}>
        Validate cluster
      </Button>
      <Button variant="primary" icon={Plus} operation="NodeAdd" onClick={() => openDialog(<AddNodeDialog />)}>
        Add node
      </Button>
    </>
  );
  return (
    <Page title="Nodes" description="The hosts of this cluster." actions={actions}>
      <Card flush>
        <Loaded query={query}>
          {({ nodes }) => (
            <Table
              label="Nodes"
              rows={nodes.map(knownNode)}
              columns={COLUMNS}
              rowKey={({ name }) => name}
              sortBy="Name"
            />
          )}
        </Loaded>
      </Card>
      <JoinTokens />
    </Page>
  );
}
