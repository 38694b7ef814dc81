// Simulates the loss of chosen nodes or fault domains.
import { useQuery } from "../../api/query";
import type { Schema } from "../../api/types";
import { clusterctl } from "../../lib/command";
import { capitalize, count, duration, list, NONE } from "../../lib/format";
import { ObjectLink, StateBadge, toneOf } from "../../ui/badge";
import { CodeBlock } from "../../ui/dialog";
import { ChoicesField, FieldRow, useForm } from "../../ui/form";
import { Card } from "../../ui/layout";
import { Loaded, Notice } from "../../ui/states";
import { type Column, Table } from "../../ui/table";

type Outcome = Schema<"VmOutcome">;

const WORDS: Record<string, string | undefined> = { impossible: "no-placement", "not-found": "no-placement-found" };
const PAST_WORDS: typeof WORDS = { ...WORDS, restarts: "restarted", migrates: "migrated" };

export function Outcomes({ label, outcomes, past }: { label: string; outcomes: readonly Outcome[]; past?: boolean }) {
  const words = past ? PAST_WORDS : WORDS;
  const columns: Column<Outcome>[] = [
    { title: "VM", value: ({ vm }) => vm, cell: ({ vm }) => <ObjectLink kind="vm" name={vm} /> },
    {
      title: "Outcome",
      value: ({ outcome }) => outcome,
      cell: ({ outcome }) => <StateBadge state={words[outcome] ?? outcome} tone={toneOf(outcome)} />,
    },
    { title: "New node", value: ({ node }) => node, cell: ({ node }) => <ObjectLink kind="node" name={node} /> },
    {
      title: "Detail",
      kind: "text",
      cell: ({ reason, after_ms }) => capitalize(reason) || (after_ms ? `After ${duration(after_ms)}` : NONE),
    },
  ];
  return <Table label={label} rows={outcomes} columns={columns} rowKey={({ vm }) => vm} />;
}

export function WhatIf({ armed }: { armed: boolean }) {
  const nodes = useQuery("NodeList", {}, { on: ["node."], everyMs: 0 }).data?.nodes ?? [];
  const domains = [...new Set(nodes.flatMap(({ labels }) => labels["fault-domain"] ?? []))].sort();
  const { values, field } = useForm({ nodes: [] as string[], domains: [] as string[] });
  const chosen = values.nodes.length + values.domains.length > 0;
  const query = useQuery("HaSimulate", chosen ? { query: values } : null);
  return (
    <Card
      title="What if nodes fail?"
      description="Select nodes to see what their simultaneous loss would do. Nothing is changed."
    >
      <FieldRow>
        <ChoicesField label="Nodes" options={nodes.map(({ name }) => name)} {...field("nodes")} />
        {domains.length > 0 && <ChoicesField label="Fault domains" options={domains} {...field("domains")} />}
      </FieldRow>
      {chosen && (
        <>
          {!armed && (
            <Notice tone="warn">The simulation assumes that failover is armed. Until it is, no VM restarts.</Notice>
          )}
          <Loaded query={query}>{(result) => <Result result={result} />}</Loaded>
          <CodeBlock
            label="Equivalent command"
            text={clusterctl("ha simulate", [], { lose: values.nodes.join(), "lose-domain": values.domains.join() })}
          />
        </>
      )}
    </Card>
  );
}

function Result({ result }: { result: Schema<"HaSimulateReply"> }) {
  const { nodes, tolerated, quorum_lost, storage_problem, vms } = result;
  const problem = [quorum_lost, storage_problem].filter(Boolean).join("; ");
  const restarts = vms.filter(({ outcome }) => outcome === "restarts").length;
  return (
    <>
      <Notice
        tone={tolerated ? "ok" : "bad"}
        title={`The cluster would ${tolerated ? "" : "not "}tolerate the loss of ${list(nodes)}`}
      >
        {problem ? capitalize(problem) : `The quorum remains, and ${count(restarts, "VM")} would restart.`}
      </Notice>
      {vms.length > 0 && <Outcomes label="Simulated outcome" outcomes={vms} />}
    </>
  );
}
