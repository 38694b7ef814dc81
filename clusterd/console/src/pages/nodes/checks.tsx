// The health checks of a node's host, and the sandbox of each VM on it.
import { RefreshCw } from "lucide-preact";
import { useState } from "preact/hooks";
import { call } from "../../api/client";
import { ONCE, useLoad } from "../../api/query";
import type { Schema } from "../../api/types";
import { capitalize } from "../../lib/format";
import { Badge, ObjectLink, StateBadge, toneOf } from "../../ui/badge";
import { Button } from "../../ui/button";
import { Card } from "../../ui/layout";
import { Message } from "../../ui/message";
import { Loaded } from "../../ui/states";
import { type Column, Table } from "../../ui/table";

const URGENCY = ["failed", "warning", "unknown", "ok"];

export const CHECK_COLUMNS: Column<Schema<"Finding">>[] = [
  { title: "Check", width: "22%", value: ({ name }) => name },
  {
    title: "Result",
    width: "120px",
    value: ({ state }) => URGENCY.indexOf(state),
    cell: ({ state }) => <StateBadge state={state === "ok" ? "passed" : state} tone={toneOf(state)} />,
  },
  {
    title: "Detail",
    kind: "text",
    cell: (finding) => (
      <>
        <Message>{finding.detail}</Message>
        {finding.try && <p class="muted">To fix it: {finding.try}</p>}
      </>
    ),
  },
];

const SANDBOX_COLUMNS: Column<Schema<"MonitorCheck">>[] = [
  { title: "VM", value: ({ vm }) => vm, cell: ({ vm }) => <ObjectLink kind="vm" name={vm} /> },
  { title: "Process", kind: "number", value: ({ pid }) => pid },
  {
    title: "Measures",
    kind: "text",
    cell: ({ measures }) => (
      <span class="tags">
        {measures.map(({ name, applied, detail }) => (
          <span key={name} title={capitalize(detail)}>
            <Badge tone={applied ? "ok" : "warn"}>{applied ? name : `no ${name}`}</Badge>
          </span>
        ))}
      </span>
    ),
  },
];

/** The checks probe the storage and other nodes, so only the button `runAgain` repeats them. */
export function useHostChecks(node: string) {
  const [run, setRun] = useState(0);
  const query = useLoad(`${node} ${run}`, (signal) => call("NodeCheck", { path: { node }, signal }), ONCE);
  const runAgain = (
    <Button small icon={RefreshCw} onClick={() => setRun(run + 1)}>
      Run again
    </Button>
  );
  return { query, runAgain };
}

export function Checks({ node }: { node: string }) {
  const { query, runAgain } = useHostChecks(node);
  const monitors = query.data?.monitors ?? [];
  return (
    <>
      <Card flush title="Host checks" actions={runAgain}>
        <Loaded query={query}>
          {({ checks }) => (
            <Table
              label="Host checks"
              rows={checks}
              columns={CHECK_COLUMNS}
              sortBy="Result"
              rowKey={({ name, detail }) => name + detail}
            />
          )}
        </Loaded>
      </Card>
      {monitors.length > 0 && (
        <Card flush title="VM sandboxes">
          <Table label="VM sandboxes" rows={monitors} columns={SANDBOX_COLUMNS} rowKey={({ pid }) => pid} />
        </Card>
      )}
    </>
  );
}
