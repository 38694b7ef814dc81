// What the whole console knows about its session and its connection.
import { computed, signal } from "@preact/signals";
import type { Schema } from "./types";

/** The signed-in user: `undefined` until that is known, and `null` if nobody is signed in. */
export const session = signal<Schema<"SessionView"> | null | undefined>(undefined);

/** Whether the server ended the last session, because it expired or was revoked. */
export const sessionEnded = signal(false);

/** How the user signed in, and how the session can continue on another node. */
export interface Handover {
  /** A secret that works once. It is kept only in memory. */
  code: string | null;
  realm: "local" | "directory" | "oidc" | "token" | "socket" | null;
  person: string | null;
  nodes: { name: string; url: string }[];
}

/** It is loaded in advance, because it is needed when the node no longer answers. */
export const handover = signal<Handover | undefined>(undefined);

/** The latest cluster status. */
export const cluster = signal<Schema<"ClusterStatusReply"> | undefined>(undefined);

/** Whether the node that serves the console answered the last request. */
export const reachable = signal(true);

/** Whether a reverse proxy has answered in place of a node. The proxy then chooses the node. */
export const behindProxy = signal(false);

/** When that node last answered a request successfully. */
export const answeredAt = signal(new Date().toISOString());

/** The last known nodes. The list outlasts an outage. */
export const nodes = signal<Schema<"NodeView">[]>([]);

export const quorumLost = computed(() => cluster.value?.quorum === false);
