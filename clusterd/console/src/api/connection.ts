// Keeps the cluster status and the event stream running while a user is signed in.
import { call } from "./client";
import { streamEvents } from "./events";
import { keepFresh } from "./refresh";
import { cluster, reachable } from "./state";

const STATUS_EVERY_MS = 3000;
/** A node that has lost power sends no reset, so only a timeout detects it. Longer than the wait for a quorum. */
const STATUS_TIMEOUT_MS = 12_000;

/** Connects until the returned function is called. */
export function connect(): () => void {
  let stopEvents: (() => void) | undefined;
  const status = keepFresh(
    async (stopped) => {
      try {
        const signal = AbortSignal.any([stopped, AbortSignal.timeout(STATUS_TIMEOUT_MS)]);
        cluster.value = await call("ClusterStatus", { signal });
        stopEvents ??= streamEvents(cluster.value.applied_index, status.refresh);
      } catch {
        if (!stopped.aborted) reachable.value = false;
      }
    },
    { everyMs: STATUS_EVERY_MS },
  );
  return () => {
    status.stop();
    stopEvents?.();
    cluster.value = undefined;
  };
}
