// Sends typed requests to the REST API.
import { toast } from "../ui/toast";
import { whyDenied } from "./roles";
import { ROUTES } from "./routes.gen";
import { answeredAt, behindProxy, quorumLost, reachable, session, sessionEnded } from "./state";
import type { Operation, Reply, RequestArgument } from "./types";

/** A change whose connection fails is sent this often. Its idempotency key makes that safe. */
const CHANGE_ATTEMPTS = 3;
const RETRY_DELAY_MS = 500;
/** A proxy answers with one of these if it cannot reach a node. */
const GATEWAY_STATUSES = [502, 503, 504];

/** A refusal by the server or, with status 0, a connection failure. */
export class ApiError extends Error {
  constructor(
    readonly status: number,
    readonly code: string,
    message: string,
  ) {
    super(message);
  }
}

type Scalar = string | number | boolean | null | undefined;

interface AnyRequest {
  path?: Record<string, string | number>;
  query?: Record<string, Scalar | Scalar[]>;
  body?: unknown;
  ifMatch?: number;
  signal?: AbortSignal;
}

/** Dispatches `change` after each successful change, so that visible data can be reloaded. */
export const changes = new EventTarget();

const warnings = new WeakMap<object, string>();

/** Returns the server's warning about a reply. A page shows that of a read beside the data. */
export const warningOf = (reply: unknown) => (reply instanceof Object ? warnings.get(reply) : undefined);

/** Calls an operation. Shows the server's warning about a change, and throws an `ApiError` on failure. */
export async function call<Op extends Operation>(operation: Op, ...[typed]: RequestArgument<Op>): Promise<Reply<Op>> {
  const request = (typed ?? {}) as AnyRequest;
  const method = ROUTES[operation][0];
  if (method === "GET") return (await read(operation, request)) as Reply<Op>;

  const headers = new Headers({ "Idempotency-Key": crypto.randomUUID() });
  if (request.ifMatch !== undefined) headers.set("If-Match", `"${request.ifMatch}"`);
  if (method !== "DELETE") headers.set("Content-Type", "application/json");
  const body = method === "DELETE" ? undefined : JSON.stringify(request.body ?? {});
  for (let attempt = 1; ; attempt++) {
    try {
      const reply = await send(address(operation, request), { method, headers, body, signal: request.signal });
      if (!(request.body as { dry_run?: boolean } | undefined)?.dry_run) changes.dispatchEvent(new Event("change"));
      const warning = warningOf(reply);
      if (warning) toast(warning, "warn");
      return reply as Reply<Op>;
    } catch (error) {
      if (!(error instanceof ApiError) || error.status !== 0 || attempt === CHANGE_ATTEMPTS) throw error;
      await new Promise((resolve) => setTimeout(resolve, RETRY_DELAY_MS));
    }
  }
}

/** Without a quorum, reads return the node's last known state. The shell then shows a banner that says so. */
async function read(operation: Operation, request: AnyRequest) {
  // The cluster status must ask for a quorum, or the console would never learn that it is back.
  const stale = quorumLost.peek() && operation !== "ClusterStatus";
  const query = stale ? { ...request.query, stale_ok: true } : request.query;
  try {
    return await send(address(operation, { ...request, query }), { signal: request.signal });
  } catch (error) {
    // The server's refusal names an API call, which means nothing to someone who opened a page.
    const denied = whyDenied(operation);
    if (denied && error instanceof ApiError && error.status === 403) throw new ApiError(403, error.code, `${denied}.`);
    throw error;
  }
}

/** Returns an operation's URL, for event streams, WebSockets and uploads. */
export function url<Op extends Operation>(operation: Op, ...[request]: RequestArgument<Op>): string {
  return address(operation, request ?? {});
}

function address(operation: Operation, { path = {}, query = {} }: AnyRequest): string {
  const search = new URLSearchParams();
  for (const [name, values] of Object.entries(query)) {
    for (const value of [values].flat()) {
      if (value !== undefined && value !== null && value !== "") search.append(name, String(value));
    }
  }
  const filled = ROUTES[operation][1].replace(/\{(\w+)\}/g, (_, name: string) => encodeURIComponent(path[name] ?? ""));
  return search.size > 0 ? `${filled}?${search.toString()}` : filled;
}

/** Settles when the latest sign-in has finished. */
let signingIn: Promise<unknown> = Promise.resolve();

/** Runs a sign-in. A new password ends the old session before the new cookie arrives, which must not sign the user out. */
export function replaceSession<Result>(signIn: () => Promise<Result>): Promise<Result> {
  const result = signIn();
  signingIn = result.catch(() => undefined);
  return result;
}

/** Sends a request to any path, and returns its JSON. Status 401 ends the session. */
export async function send(path: string, init?: RequestInit): Promise<unknown> {
  const sentAs = session.peek();
  try {
    return await exchange(path, init);
  } catch (error) {
    if (!sentAs || !(error instanceof ApiError) || error.status !== 401) throw error;
    await signingIn;
    const current = session.peek();
    if (current === sentAs) {
      sessionEnded.value = true;
      session.value = null;
    } else if (current?.user === sentAs.user) return send(path, init);
    throw error;
  }
}

/** Like `send`, but a refusal leaves the session as it is. */
export async function exchange(path: string, init?: RequestInit): Promise<unknown> {
  let response: Response;
  let text: string;
  try {
    response = await fetch(path, init);
    text = await response.text();
  } catch (error) {
    if (error instanceof DOMException && error.name === "AbortError") throw error;
    reachable.value = false;
    throw new ApiError(0, "", "The node that serves this console does not respond.");
  }
  const failure = response.ok ? undefined : parseError(response.status, text);
  if (failure?.status === 0) behindProxy.value = true;
  reachable.value = failure?.status !== 0;
  if (failure) throw failure;
  answeredAt.value = new Date().toISOString();
  const warning = response.headers.get("Baton-Warning");
  const reply: unknown = text ? JSON.parse(text) : undefined;
  if (warning && reply instanceof Object) warnings.set(reply, warning);
  return reply;
}

/** Converts the body of an error response. */
export function parseError(status: number, text: string): ApiError {
  try {
    const { code, message } = (JSON.parse(text) as { error: Record<string, unknown> }).error;
    if (typeof code === "string" && typeof message === "string") return new ApiError(status, code, message);
  } catch {
    // A proxy in front of the node answers in its own format.
  }
  return GATEWAY_STATUSES.includes(status)
    ? new ApiError(0, "", `The proxy cannot reach a node (HTTP status ${status}).`)
    : new ApiError(status, "", `The server answered with HTTP status ${status}.`);
}

/** Collects all pages of a list. `page` receives the page token and returns the items and `next_page`. */
export async function allPages<Item>(page: (token: string) => Promise<[Item[], string]>): Promise<Item[]> {
  const all: Item[] = [];
  let token = "";
  do {
    const [items, next] = await page(token);
    all.push(...items);
    token = next;
  } while (token);
  return all;
}
