// A node's links to the cluster networks.
import type { Schema } from "../../api/types";
import { NONE } from "../../lib/format";
import { Badge, StateBadge, Unknown } from "../../ui/badge";
import { Card } from "../../ui/layout";
import { type Column, Table } from "../../ui/table";

type Link = Schema<"LinkView">;

const PROBLEMS: Record<string, string | undefined> = {
  partial: "Reaches only some nodes",
  unstable: "Has failed repeatedly",
};

export const linksUp = (links: readonly Link[]) => links.filter(({ state }) => state === "up").length;

/** Counts the links that are up. The tooltip lists all of them. */
export function LinkSummary({ links }: { links: readonly Link[] }) {
  if (links.every(({ state }) => state === "unknown")) return <Unknown />;
  let tone: "ok" | "warn" | "bad" = linksUp(links) === links.length ? "ok" : "warn";
  if (links.every(({ state }) => state === "down")) tone = "bad";
  return (
    <span title={links.map(({ network, state }) => `${network}: ${state}`).join("\n")}>
      <Badge tone={tone}>
        {linksUp(links)} of {links.length} up
      </Badge>
    </span>
  );
}

const COLUMNS: Column<Link>[] = [
  { title: "Network", cell: ({ network }) => network },
  { title: "Address", cell: ({ address }) => address },
  {
    title: "State",
    cell: ({ state }) => (
      <span title={PROBLEMS[state]}>
        <StateBadge state={state} />
      </span>
    ),
  },
  {
    title: "Cluster traffic",
    cell: ({ state, active }) => {
      if (state === "unknown" || state === "down") return NONE;
      return active ? "Active" : "Standby";
    },
  },
];

export function Links({ node, links }: { node: string; links: readonly Link[] }) {
  return (
    <Card flush title="Cluster links" description="Cluster traffic uses the first link that works.">
      <Table label={`Links of ${node}`} rows={links} columns={COLUMNS} rowKey={({ address }) => address} />
    </Card>
  );
}
