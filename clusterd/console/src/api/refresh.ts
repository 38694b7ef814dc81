// Decides when data is reloaded: after events, after the user's changes, and periodically.
import { computed } from "@preact/signals";
import { changes } from "./client";
import { type ClusterEvent, onEvent } from "./events";
import { quorumLost, reachable } from "./state";

/** Events of one commit arrive together, and cause one reload. */
const BATCH_MS = 20;
/** The least time between reloads, so that a burst of events does not flood the node. */
const PAUSE_MS = 100;
const DEFAULT_EVERY_MS = 5000;

const connection = computed(() => `${String(reachable.value)} ${String(quorumLost.value)}`);

export interface RefreshOptions {
  /** Reload only after events whose kind or object has one of these prefixes, such as `vm/`. Default: all events. */
  on?: readonly string[];
  /** The interval of periodic reloads. 0 disables them, and reloads after the user's changes too. */
  everyMs?: number;
}

export function concerns(event: ClusterEvent, prefixes: readonly string[] | undefined): boolean {
  if (!prefixes || (prefixes.length > 0 && event.kind === "events.gap")) return true;
  return [event.kind, ...event.objects].some((name) => prefixes.some((prefix) => name.startsWith(prefix)));
}

/** Runs `load`, which must not throw, now and whenever its data may have changed. Runs never overlap. */
export function keepFresh(load: (signal: AbortSignal) => Promise<void>, options: RefreshOptions = {}) {
  const { on, everyMs = DEFAULT_EVERY_MS } = options;
  const stopped = new AbortController();
  let timer: number | undefined;
  let dueAt = Infinity;
  let running = false;
  let again = false;

  const schedule = (delayMs: number) => {
    if (stopped.signal.aborted || performance.now() + delayMs >= dueAt) return;
    clearTimeout(timer);
    dueAt = performance.now() + delayMs;
    timer = window.setTimeout(() => {
      dueAt = Infinity;
      // A hidden tab stops polling, and catches up when it becomes visible.
      if (!document.hidden || everyMs === 0) void run();
    }, delayMs);
  };
  const run = async () => {
    running = true;
    await load(stopped.signal);
    running = false;
    if (again) schedule(PAUSE_MS);
    else if (everyMs > 0) schedule(everyMs);
    again = false;
  };
  const refresh = () => {
    if (running) again = true;
    else schedule(BATCH_MS);
  };

  const stopEvents = onEvent((event) => {
    if (concerns(event, on)) refresh();
  });
  let lastConnection = connection.peek();
  const stopConnection = connection.subscribe((now) => {
    if (now !== lastConnection && everyMs > 0) refresh();
    lastConnection = now;
  });
  if (everyMs > 0) {
    changes.addEventListener("change", refresh, { signal: stopped.signal });
    document.addEventListener("visibilitychange", refresh, { signal: stopped.signal });
  }
  void run();

  const stop = () => {
    stopped.abort();
    clearTimeout(timer);
    stopEvents();
    stopConnection();
  };
  return { refresh, stop };
}
