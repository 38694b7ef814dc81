// What the whole console knows about its session and its connection.
import { computed, signal } from "@preact/signals";
import type { Schema } from "./types";

/** The signed-in user: `undefined` until that is known, and `null` if nobody is signed in. */
export const session = signal<Schema<"SessionView"> | null | undefined>(undefined);

/** Whether the server ended the last session, because it expired or was revoked. */
export const sessionEnded = signal(false);

/** The latest cluster status. */
export const cluster = signal<Schema<"ClusterStatusReply"> | undefined>(undefined);

/** Whether the node that serves the console answered the last request. */
export const reachable = signal(true);

/** When that node last answered a request successfully. */
export const answeredAt = signal(new Date().toISOString());

/** The last known nodes. The list outlasts an outage, so that the other nodes' consoles can be offered. */
export const nodes = signal<Schema<"NodeView">[]>([]);

export const quorumLost = computed(() => cluster.value?.quorum === false);
