// What the screen and serial consoles have in common: their state, their address and when they reconnect.
import { url } from "../../../api/client";
import type { Key } from "./keyboard";

export interface LinkState {
  phase: "connecting" | "connected" | "reconnecting";
  /** Why the server refused the last attempt. */
  reason?: string;
}

export interface Session {
  focus(): void;
  /** Holds the keys together, and releases them. Returns false if it is not connected. */
  press?(keys: readonly Key[]): boolean;
  close(): void;
}

/** The first retry hides a migration; the later ones spare a node that is down. */
const RETRY_DELAYS_MS = [100, 300, 600, 1000, 1000, 2000];

/** The server closes a refused connection with this code plus an HTTP status. */
const REFUSAL_BASE = 4000;

export function openSocket(operation: "VmConsole" | "VmScreen", vm: string): WebSocket {
  const socket = new WebSocket(`wss://${location.host}${url(operation, { path: { vm } })}`);
  socket.binaryType = "arraybuffer";
  return socket;
}

export function afterClose(event: CloseEvent): LinkState {
  return event.code >= REFUSAL_BASE ? { phase: "reconnecting", reason: event.reason } : { phase: "reconnecting" };
}

/** Schedules connection attempts. */
export class Retry {
  private failures = 0;
  private timer: number | undefined;

  constructor(private readonly connect: () => void) {}

  succeeded(): void {
    this.failures = 0;
  }

  schedule(): void {
    this.cancel();
    const delay = RETRY_DELAYS_MS[Math.min(this.failures++, RETRY_DELAYS_MS.length - 1)];
    this.timer = window.setTimeout(this.connect, delay);
  }

  cancel(): void {
    clearTimeout(this.timer);
  }
}
