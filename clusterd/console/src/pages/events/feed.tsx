// Loads past events, adds new ones from the stream, and shows them as a timeline.
import { Bell } from "lucide-preact";
import { useEffect, useMemo, useState } from "preact/hooks";
import { call } from "../../api/client";
import { type ClusterEvent, onEvent } from "../../api/events";
import { type Query, useLoad } from "../../api/query";
import { cluster, quorumLost } from "../../api/state";
import { ObjectLink, Time, toneOf } from "../../ui/badge";
import { Message } from "../../ui/message";
import { Empty, Loaded } from "../../ui/states";
import "./feed.css";

/** A page that stays open for weeks must not grow without limit. */
export const EVENTS_MAX = 10_000;
/** A short feed first looks at this many Raft log entries, to avoid downloading all retained events. */
const RECENT_ENTRIES = 200;

export const eventKey = ({ index, sequence }: ClusterEvent) => `${index}.${sequence}`;

async function loadPast(object: string, limit: number, signal: AbortSignal) {
  const list = async (after_index?: number) => {
    const { events } = await call("EventList", { query: { object, after_index }, signal });
    return events.filter(({ kind }) => kind !== "events.gap");
  };
  const recentFrom = (cluster.peek()?.applied_index ?? 0) - RECENT_ENTRIES;
  const recent = recentFrom > 0 && limit < RECENT_ENTRIES && !object ? await list(recentFrom) : [];
  return recent.length >= limit ? recent : list();
}

/** Returns the events about an object such as `vm/db-1`, or about all if it is empty. Newest first. */
export function useEvents(object: string, limit: number): Query<ClusterEvent[]> {
  const [live, setLive] = useState<ClusterEvent[]>([]);
  // The stream starts at the first cluster status. Loading the past any earlier could leave a gap.
  const key = cluster.value ? `${object} ${String(quorumLost.value)}` : null;
  const past = useLoad(key, (signal) => loadPast(object, limit, signal), { on: ["events.gap"], everyMs: 0 });

  useEffect(() => {
    setLive([]);
    return onEvent((event) => {
      if (event.kind === "events.gap" || (object && !event.objects.includes(object))) return;
      setLive((old) => [...old.slice(1 - limit), event]);
    });
  }, [object, limit]);

  const data = useMemo(() => {
    if (!past.data) return undefined;
    const unique = new Map([...past.data, ...live].map((event) => [eventKey(event), event]));
    return [...unique.values()].sort((a, b) => b.index - a.index || b.sequence - a.sequence).slice(0, limit);
  }, [past.data, live, limit]);
  return { ...past, data };
}

/** The latest events, for a flush card. */
export function EventFeed({ object = "", limit = 10 }: { object?: string; limit?: number }) {
  return <Loaded query={useEvents(object, limit)}>{(events) => <EventList events={events} />}</Loaded>;
}

export function EventList({ events }: { events: readonly ClusterEvent[] }) {
  if (events.length === 0) return <Empty icon={Bell} title="No events" />;
  return (
    <ol class="feed">
      {events.map((event) => (
        <li key={eventKey(event)} class={toneOf(event.severity)}>
          <p>
            {event.severity !== "info" && <span class="visually-hidden">{event.severity}: </span>}
            <Message>{event.detail}</Message>
          </p>
          <small>
            <EventObjects objects={event.objects.slice(0, 1)} />
            <span>{event.kind}</span>
            <Time at={event.at} />
          </small>
        </li>
      ))}
    </ol>
  );
}

export function EventObjects({ objects }: { objects: readonly string[] }) {
  return (
    <span class="row">
      {objects.map((object) => {
        const [kind = "", name = kind] = object.split("/");
        return <ObjectLink key={object} kind={object.includes("/") ? kind : ""} name={name} />;
      })}
    </span>
  );
}
