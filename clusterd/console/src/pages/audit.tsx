// The audit log: who changed or accessed what, from where and why, and who was refused.
import { ScrollText } from "lucide-preact";
import { useMemo, useState } from "preact/hooks";
import { useQuery } from "../api/query";
import type { Schema } from "../api/types";
import { capitalize, count, dateTime, NONE, number } from "../lib/format";
import { queryParameter } from "../lib/router";
import { StateBadge } from "../ui/badge";
import { Button } from "../ui/button";
import { Dialog, openDialog } from "../ui/dialog";
import { FilterInput, FilterSelect } from "../ui/form";
import { Card, Page, Properties } from "../ui/layout";
import { Message } from "../ui/message";
import { Empty, Loaded } from "../ui/states";
import { type Column, Table } from "../ui/table";
import { EventObjects } from "./events/feed";
import "./audit.css";

type Entry = Schema<"AuditView">;
type Change = Schema<"FieldChange">;

const KINDS = [
  ["", "All entries"],
  ["change", "Changes"],
  ["access", "Sign-ins and access"],
  ["refusal", "Refusals"],
] as const;

/** A row shows this many changed fields. The details have the others. */
const CHANGES_SHOWN = 2;

/** Only the actor is unique: a local and a directory user can have the same name. */
const who = ({ person, actor }: Entry) => (actor.endsWith(person) ? actor : `${actor} (${person})`);

const withoutPort = (from: string) => from.replace(/^([\d.]+|\[.*\]):\d+$/, "$1");

const result = ({ refused }: Entry) =>
  refused ? <StateBadge state="refused" /> : <StateBadge state="accepted" tone="ok" />;

const describe = ({ field, old, new: value }: Change) => `${field}: ${old && `${old} → `}${value || NONE}`;

function summary({ refused, reason, changes, changes_omitted, count: repeats }: Entry): string {
  const shown = changes.slice(0, CHANGES_SHOWN).map(describe);
  const more = changes.length - shown.length + changes_omitted;
  const parts = refused ? [refused] : [reason, ...shown, more > 0 && `${number(more)} more`];
  return parts.filter(Boolean).join("; ") + (repeats > 1 ? ` (${count(repeats, "time")})` : "");
}

function matches(entry: Entry, text: string): boolean {
  const { person, actor, token, from, method, object, reason, refused, changes } = entry;
  const words = [person, actor, token, from, method, object, reason, refused, ...changes.map(describe)];
  return words.join(" ").toLowerCase().includes(text.toLowerCase());
}

const COLUMNS: Column<Entry>[] = [
  { title: "Time", width: "224px", cell: ({ at }) => <span class="muted">{dateTime(at)}</span> },
  { title: "Person", value: who },
  { title: "From", value: ({ from }) => withoutPort(from) || NONE },
  { title: "Call", value: ({ method }) => method, cell: ({ method }) => <code>{method}</code> },
  { title: "Object", value: ({ object }) => object, cell: ({ object }) => <EventObjects objects={[object]} /> },
  {
    title: "Summary",
    kind: "text",
    width: "22%",
    cell: (entry) => (
      <>
        {entry.refused && result(entry)} <Message>{summary(entry)}</Message>
      </>
    ),
  },
  {
    title: "Actions",
    kind: "actions",
    width: "100px",
    cell: (entry) => (
      <Button small variant="ghost" onClick={() => openDialog(<EntryDialog entry={entry} />)}>
        Details
      </Button>
    ),
  },
];

export default function Audit() {
  const [actor, setActor] = queryParameter("actor");
  const [person, setPerson] = queryParameter("person");
  const [kind, setKind] = queryParameter("kind");
  const [text, setText] = queryParameter("q");
  // The pages that led to this one. Other filters start again with the newest entries.
  const filter = JSON.stringify([actor, person, kind]);
  const [visited, setVisited] = useState({ filter, pages: [] as string[] });
  const pages = visited.filter === filter ? visited.pages : [];
  const query = useQuery("AuditList", { query: { actor, person, kind, page_token: pages.at(-1) } });
  const rows = useMemo(
    () =>
      (query.data?.records ?? [])
        .map((entry, key) => ({ ...entry, key }))
        .filter((entry) => matches(entry, text))
        .reverse(),
    [query.data, text],
  );
  const filters = (
    <>
      <FilterInput label="Filter entries" value={text} onChange={setText} />
      <FilterSelect label="Kind" options={KINDS} value={kind} onChange={setKind} />
      <FilterInput label="Exact person" value={person} onChange={setPerson} />
      <FilterInput label="Exact user name" value={actor} onChange={setActor} />
    </>
  );
  const older = query.data?.next_page ?? "";
  const paging = (pages.length > 0 || older) && (
    <>
      <Button
        disabled={pages.length === 0 && "These are the newest entries"}
        onClick={() => setVisited({ filter, pages: pages.slice(0, -1) })}
      >
        Newer
      </Button>
      <Button
        disabled={!older && "These are the oldest entries"}
        onClick={() => setVisited({ filter, pages: [...pages, older] })}
      >
        Older
      </Button>
    </>
  );
  return (
    <Page
      title="Audit log"
      description="Changes, sign-ins, access to VMs and refused requests, newest first."
      actions={paging}
    >
      <Card flush actions={filters}>
        <Loaded query={query}>
          {() => (
            <Table<(typeof rows)[number]>
              label="Audit log"
              rows={rows}
              columns={COLUMNS}
              rowKey={({ key }) => key}
              empty={<Empty icon={ScrollText} title="No entries match" />}
            />
          )}
        </Loaded>
      </Card>
    </Page>
  );
}

/** Not a `Message`, because backticks in a value are part of it. */
const value = (text: string) => (text ? <code>{text}</code> : NONE);

const CHANGE_COLUMNS: Column<Change>[] = [
  { title: "Field", cell: ({ field }) => value(field) },
  { title: "Old value", kind: "text", cell: (change) => value(change.old) },
  { title: "New value", kind: "text", cell: (change) => value(change.new) },
];

function EntryDialog({ entry }: { entry: Entry }) {
  const { changes, changes_omitted } = entry;
  return (
    <Dialog title={entry.method} wide={changes.length > 0}>
      <Properties
        items={{
          Time: dateTime(entry.at),
          Repeated: entry.count > 1 && count(entry.count, "time"),
          Person: entry.person || null,
          User: entry.actor,
          Token: entry.token ? <code>{entry.token}</code> : null,
          From: entry.from,
          Object: entry.object,
          Reason: entry.reason,
          Result: result(entry),
          "Refused because": capitalize(entry.refused) || null,
          "Reported by": entry.node || null,
          "Request ID": value(entry.request),
          "Log entry": entry.index,
        }}
      />
      {changes.length > 0 && (
        <div class="changed-fields">
          <Table label="Changed fields" rows={changes} columns={CHANGE_COLUMNS} rowKey={({ field }) => field} />
        </div>
      )}
      {changes_omitted > 0 && (
        <p class="muted">The entry has no room for {count(changes_omitted, "more changed field")}.</p>
      )}
    </Dialog>
  );
}
