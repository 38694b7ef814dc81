// The audit log: who changed what, from where and why.
import { ScrollText } from "lucide-preact";
import { useMemo } from "preact/hooks";
import { useQuery } from "../api/query";
import type { Schema } from "../api/types";
import { capitalize, dateTime } from "../lib/format";
import { queryParameter } from "../lib/router";
import { StateBadge } from "../ui/badge";
import { Button } from "../ui/button";
import { Dialog, openDialog } from "../ui/dialog";
import { FilterInput } from "../ui/form";
import { Card, Page, Properties } from "../ui/layout";
import { Empty, Loaded } from "../ui/states";
import { type Column, Table } from "../ui/table";
import { EventObjects } from "./events/feed";

type Entry = Schema<"AuditView">;

const result = ({ refused }: Entry) =>
  refused ? <StateBadge state="refused" /> : <StateBadge state="accepted" tone="ok" />;

const COLUMNS: Column<Entry>[] = [
  { title: "Time", width: "210px", cell: ({ at }) => <span class="muted">{dateTime(at)}</span> },
  { title: "User", value: ({ actor }) => actor },
  { title: "Call", value: ({ method }) => method, cell: ({ method }) => <code>{method}</code> },
  { title: "Object", value: ({ object }) => object, cell: ({ object }) => <EventObjects objects={[object]} /> },
  { title: "Result", width: "120px", value: ({ refused }) => refused, cell: result },
  { title: "Reason", kind: "text", width: "22%", cell: ({ reason, refused }) => refused || reason },
  {
    title: "Actions",
    kind: "actions",
    width: "96px",
    cell: (entry) => (
      <Button small variant="ghost" onClick={() => openDialog(<EntryDialog entry={entry} />)}>
        Details
      </Button>
    ),
  },
];

export default function Audit() {
  const [actor, setActor] = queryParameter("actor");
  const [text, setText] = queryParameter("q");
  const query = useQuery("AuditList", { query: { actor } });
  const rows = useMemo(
    () =>
      (query.data?.records ?? [])
        .filter((entry) =>
          [entry.method, entry.object, entry.reason, entry.refused, entry.from]
            .join(" ")
            .toLowerCase()
            .includes(text.toLowerCase()),
        )
        .reverse(),
    [query.data, text],
  );
  const filters = (
    <>
      <FilterInput label="Filter entries" value={text} onChange={setText} />
      <FilterInput label="Exact user name" value={actor} onChange={setActor} />
    </>
  );
  return (
    <Page title="Audit log" description="The most recent requests to change the cluster, newest first.">
      <Card flush actions={filters}>
        <Loaded query={query}>
          {() => (
            <Table
              label="Audit log"
              rows={rows}
              columns={COLUMNS}
              rowKey={({ index, at, request }) => [index, at, request].join()}
              empty={<Empty icon={ScrollText} title="No entries match" />}
            />
          )}
        </Loaded>
      </Card>
    </Page>
  );
}

function EntryDialog({ entry }: { entry: Entry }) {
  return (
    <Dialog title={entry.method}>
      <Properties
        items={{
          Time: dateTime(entry.at),
          User: entry.actor,
          From: entry.from,
          Object: entry.object,
          Reason: entry.reason,
          Result: result(entry),
          "Refused because": capitalize(entry.refused) || null,
          "Request ID": <code>{entry.request}</code>,
          "Log entry": entry.index,
        }}
      />
    </Dialog>
  );
}
