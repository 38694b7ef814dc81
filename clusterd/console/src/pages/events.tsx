// The cluster's events, with filters.
import { Bell } from "lucide-preact";
import { useMemo } from "preact/hooks";
import type { ClusterEvent } from "../api/events";
import { capitalize, count, dateTime, label } from "../lib/format";
import { queryParameter } from "../lib/router";
import { StateBadge } from "../ui/badge";
import { Button } from "../ui/button";
import { Dialog, openDialog } from "../ui/dialog";
import { FilterInput, FilterSelect } from "../ui/form";
import { Card, Page, Properties } from "../ui/layout";
import { Message } from "../ui/message";
import { Empty, Loaded } from "../ui/states";
import { type Column, Table } from "../ui/table";
import { eventKey, EventObjects, EVENTS_MAX, useEvents } from "./events/feed";

const SEVERITIES = ["info", "warn", "error"];

const COLUMNS: Column<ClusterEvent>[] = [
  { title: "Time", width: "210px", cell: ({ at }) => <span class="muted">{dateTime(at)}</span> },
  { title: "Severity", width: "96px", cell: ({ severity }) => <StateBadge state={severity} /> },
  { title: "Type", width: "180px", cell: ({ kind }) => <code>{kind}</code> },
  { title: "Object", width: "130px", cell: ({ objects }) => <EventObjects objects={objects.slice(0, 1)} /> },
  {
    title: "Description",
    kind: "text",
    width: "36%",
    cell: ({ detail }) => (
      <span title={detail}>
        <Message>{detail}</Message>
      </span>
    ),
  },
  {
    title: "Actions",
    kind: "actions",
    width: "96px",
    cell: (event) => (
      <Button small variant="ghost" onClick={() => openDialog(<EventDialog event={event} />)}>
        Details
      </Button>
    ),
  },
];

export default function Events() {
  const [object, setObject] = queryParameter("object");
  const [text, setText] = queryParameter("q");
  const [severity, setSeverity] = queryParameter("severity");
  const query = useEvents(object, EVENTS_MAX);
  const rows = useMemo(
    () =>
      (query.data ?? []).filter(
        (event) =>
          SEVERITIES.indexOf(event.severity) >= SEVERITIES.indexOf(severity) &&
          [event.kind, event.detail, event.actor, ...event.objects]
            .join(" ")
            .toLowerCase()
            .includes(text.toLowerCase()),
      ),
    [query.data, severity, text],
  );
  const filters = (
    <>
      <FilterInput label="Filter events" value={text} onChange={setText} />
      <FilterSelect
        label="Severity"
        value={severity}
        onChange={setSeverity}
        options={[
          ["", "All severities"],
          ["warn", "Warnings and errors"],
          ["error", "Errors"],
        ]}
      />
      {object && <Button onClick={() => setObject("")}>Show all, not only {object}</Button>}
      {query.data && <span class="muted">{count(rows.length, "event")}</span>}
    </>
  );
  return (
    <Page title="Events" description="What happened in the cluster, newest first. New events appear as they occur.">
      <Card flush actions={filters}>
        <Loaded query={query}>
          {() => (
            <Table
              label="Events"
              rows={rows}
              columns={COLUMNS}
              rowKey={eventKey}
              empty={<Empty icon={Bell} title="No events match" />}
            />
          )}
        </Loaded>
      </Card>
    </Page>
  );
}

function EventDialog({ event }: { event: ClusterEvent }) {
  const inputs = Object.entries(event.inputs).map(([name, value]) => [`Input: ${label(name)}`, value] as const);
  return (
    <Dialog title={event.kind}>
      <p>
        <Message>{capitalize(event.detail)}</Message>
      </p>
      <Properties
        items={{
          Time: dateTime(event.at),
          Severity: <StateBadge state={event.severity} />,
          Objects: <EventObjects objects={event.objects} />,
          "Caused by": event.actor,
          "Log entry": eventKey(event),
          Rule: event.rule || null,
          ...Object.fromEntries(inputs),
        }}
      />
    </Dialog>
  );
}
