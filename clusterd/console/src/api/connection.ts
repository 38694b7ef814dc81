// Keeps the cluster status, the node list, the handover code and the event stream current while a user is signed in.
import { call } from "./client";
import { streamEvents } from "./events";
import { keepFresh } from "./refresh";
import { loadHandover } from "./session";
import { cluster, handover, nodes, reachable } from "./state";

const STATUS_EVERY_MS = 3000;
/** A node that has lost power sends no reset, so only a timeout detects it. Longer than the wait for a quorum. */
const STATUS_TIMEOUT_MS = 12_000;
/** Events report most changes of the node list sooner. */
const NODES_EVERY_MS = 60_000;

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
  const nodeList = keepFresh(
    async (signal) => {
      // The last list stays after a failure, which is when it is needed.
      const reply = await call("NodeList", { signal }).catch(() => undefined);
      if (reply && !signal.aborted) nodes.value = reply.nodes;
    },
    { on: ["node."], everyMs: NODES_EVERY_MS },
  );
  const handoverCode = keepFresh(
    async (signal) => {
      const reply = await loadHandover(signal).catch(() => undefined);
      if (reply && !signal.aborted) handover.value = reply;
    },
    { on: ["node."], everyMs: NODES_EVERY_MS },
  );
  return () => {
    status.stop();
    nodeList.stop();
    handoverCode.stop();
    stopEvents?.();
    cluster.value = undefined;
    nodes.value = [];
    handover.value = undefined;
  };
}
