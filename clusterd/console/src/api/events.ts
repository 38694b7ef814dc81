// Shares one stream of cluster events among all pages, and resumes it after a disconnection.
import { url } from "./client";
import { reachable } from "./state";
import type { Schema } from "./types";

export type ClusterEvent = Schema<"EventView">;

const RECONNECT_MS = 1000;
const LAST_SEQUENCE = 0xffff_ffff;

const listeners = new Set<(event: ClusterEvent) => void>();

/** Calls `listener` for each new event, in order and once. The kind `events.gap` means that events were lost. */
export function onEvent(listener: (event: ClusterEvent) => void): () => void {
  listeners.add(listener);
  return () => listeners.delete(listener);
}

/** Streams the events after a Raft log index until the returned function is called. */
export function streamEvents(afterIndex: number, onInterrupted: () => void): () => void {
  let position = { after_index: afterIndex, after_sequence: LAST_SEQUENCE };
  let source: EventSource;
  let timer: number | undefined;

  // EventSource stops retrying after an HTTP error, which a restarting node can send, so this reconnects instead.
  const reconnect = () => {
    source.close();
    clearTimeout(timer);
    timer = window.setTimeout(connect, RECONNECT_MS);
    onInterrupted();
  };
  const connect = () => {
    source = new EventSource(url("EventWatch", { query: position }));
    source.onmessage = (message: MessageEvent<string>) => {
      const event = JSON.parse(message.data) as ClusterEvent;
      if (event.kind !== "events.gap") position = { after_index: event.index, after_sequence: event.sequence };
      for (const listener of listeners) listener(event);
    };
    for (const name of ["error", "failure", "end"]) source.addEventListener(name, reconnect);
  };

  connect();
  // A stream from a node that has lost power stays open and silent, while a proxy already uses another node.
  const stopWatching = reachable.subscribe((isReachable) => {
    if (!isReachable) reconnect();
  });
  return () => {
    stopWatching();
    clearTimeout(timer);
    source.close();
  };
}

/** Follows the `watch` stream of a migration or operation until it ends or the returned function is called. */
// eslint-disable-next-line @typescript-eslint/no-unnecessary-type-parameters -- the URL determines the type
export function watch<View>(address: string, onView: (view: View) => void): () => void {
  const source = new EventSource(address);
  source.onmessage = (message: MessageEvent<string>) => onView(JSON.parse(message.data) as View);
  for (const name of ["failure", "end"]) source.addEventListener(name, () => source.close());
  return () => source.close();
}
