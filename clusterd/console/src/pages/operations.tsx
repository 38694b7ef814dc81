// Open and recent operations, or one of them.
import { ListChecks } from "lucide-preact";
import { call } from "../api/client";
import { useQuery } from "../api/query";
import type { Schema } from "../api/types";
import { clusterctl } from "../lib/command";
import { bytes, capitalize, dateTime, duration, label } from "../lib/format";
import { href, type PageProps } from "../lib/router";
import { Meter, ObjectLink, StateBadge, Time } from "../ui/badge";
import { Button } from "../ui/button";
import { confirm } from "../ui/confirm";
import { Card, Page, Properties } from "../ui/layout";
import { Empty, Loaded, Notice } from "../ui/states";
import { type Column, Table } from "../ui/table";

type Operation = Schema<"OperationView">;

/** Progress has no events. */
const REFRESH = { everyMs: 2000 };

const isOpen = ({ state }: Operation) => state === "queued" || state === "running";

/** Migrations and drains have more detailed pages. */
function pageOf({ id, kind }: Operation) {
  if (kind === "migration") return href("migrations", id);
  return kind === "drain" ? href("nodes", id.replace(/^drain-/, "")) : href("operations", id);
}

/** A running operation is in transition, unlike a running VM. */
function State({ operation: { state } }: { operation: Operation }) {
  return <StateBadge state={state} tone={state === "running" ? "info" : undefined} />;
}

export function Progress({ operation: { id, done_bytes, total_bytes } }: { operation: Operation }) {
  return (
    <Meter
      progress
      label={`Progress of ${id}`}
      value={done_bytes}
      max={total_bytes}
      text={`${bytes(done_bytes)} of ${bytes(total_bytes)}`}
    />
  );
}

function Cancel({ operation, small }: { operation: Operation; small?: boolean }) {
  const { id, description } = operation;
  const cancel = () =>
    confirm({
      title: `Cancel ${id}`,
      text: `${capitalize(description)}: this stops, and its temporary snapshots and files are removed.`,
      action: "Cancel operation",
      danger: true,
      operation: "OperationCancel",
      command: clusterctl("operation cancel", [id]),
      run: () => call("OperationCancel", { path: { id } }),
    });
  return isOpen(operation) ? (
    <Button small={small} operation="OperationCancel" onClick={cancel}>
      Cancel
    </Button>
  ) : null;
}

const COLUMNS: Column<Operation>[] = [
  { title: "ID", width: "110px", value: ({ id }) => id, cell: (row) => <a href={pageOf(row)}>{row.id}</a> },
  { title: "State", width: "130px", value: ({ state }) => state, cell: (row) => <State operation={row} /> },
  { title: "Description", kind: "text", value: ({ description }) => description },
  {
    title: "Result",
    kind: "text",
    cell: (row) =>
      isOpen(row) && row.total_bytes > 0 ? (
        <Progress operation={row} />
      ) : (
        <span class="muted">{row.error || row.summary}</span>
      ),
  },
  { title: "User", width: "110px", value: ({ actor }) => actor },
  // Queued operations have not started, and sort as the newest.
  {
    title: "Started",
    width: "110px",
    value: ({ started_at }) => (started_at ? Date.parse(started_at) : Number.MAX_VALUE),
    cell: (row) => <Time at={row.started_at} />,
  },
  { title: "Actions", kind: "actions", width: "96px", cell: (row) => <Cancel operation={row} small /> },
];

export default function Operations({ path: [id] }: PageProps) {
  return id ? <OperationPage id={id} /> : <OperationList />;
}

function OperationList() {
  const query = useQuery("OperationList", {}, REFRESH);
  const empty = (
    <Empty icon={ListChecks} title="No operations">
      Clones, backups, restores, migrations and drains appear here. They continue when you close the browser.
    </Empty>
  );
  return (
    <Page title="Operations" description="Work that the cluster is doing or has recently done.">
      <Card flush>
        <Loaded query={query}>
          {({ operations }) => (
            <Table
              label="Operations"
              rows={operations}
              columns={COLUMNS}
              rowKey={({ id }) => id}
              sortBy="Started"
              descending
              empty={empty}
            />
          )}
        </Loaded>
      </Card>
    </Page>
  );
}

function OperationPage({ id }: { id: string }) {
  const query = useQuery("OperationGet", { path: { id } }, REFRESH);
  const { data } = query;
  return (
    <Page
      title={id}
      parent={["Operations", href("operations")]}
      description={data && capitalize(data.description)}
      badge={data && <State operation={data} />}
      actions={data && <Cancel operation={data} />}
    >
      <Loaded query={query}>{(operation) => <Details operation={operation} />}</Loaded>
    </Page>
  );
}

function Details({ operation }: { operation: Operation }) {
  const { state, summary, error, started_at, ended_at } = operation;
  return (
    <>
      {summary && <Notice tone="ok">{capitalize(summary)}</Notice>}
      {error && (
        <Notice
          tone={state === "failed" ? "bad" : "warn"}
          title={isOpen(operation) ? "Retrying after an error" : undefined}
        >
          {capitalize(error)} <code>{operation.error_code}</code>
        </Notice>
      )}
      <Card title="Details">
        <Properties
          items={{
            Type: label(operation.kind),
            Progress: isOpen(operation) && operation.total_bytes > 0 && <Progress operation={operation} />,
            VM: operation.vm !== "" && <ObjectLink kind="vm" name={operation.vm} />,
            Backup: operation.backup || null,
            Node: <ObjectLink kind="node" name={operation.node} />,
            "Started by": operation.actor,
            Started: dateTime(started_at),
            Duration: started_at && ended_at && duration(Date.parse(ended_at) - Date.parse(started_at)),
            Attempts: operation.attempts > 1 && operation.attempts,
          }}
        />
      </Card>
    </>
  );
}
