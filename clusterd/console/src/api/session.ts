// Signs in and out, and decides which operations the user can call.
import { ApiError, send } from "./client";
import { whyDenied } from "./roles";
import { ROUTES } from "./routes.gen";
import { quorumLost, reachable, session, sessionEnded } from "./state";
import type { Operation, Schema } from "./types";

const SESSION = "/v1/session";

/** Asks the server who is signed in. */
export async function loadSession() {
  try {
    session.value = (await send(SESSION)) as Schema<"SessionView">;
  } catch (error) {
    if (!(error instanceof ApiError) || error.status !== 401) throw error;
    session.value = null;
  }
}

export async function signIn(credential: { token: string } | { code: string }) {
  const init = { method: "POST", headers: { "Content-Type": "application/json" }, body: JSON.stringify(credential) };
  session.value = (await send(SESSION, init)) as Schema<"SessionView">;
  sessionEnded.value = false;
}

export async function signOut() {
  await send(SESSION, { method: "DELETE" });
  session.value = null;
  sessionEnded.value = false;
}

/** Returns the label of the OIDC provider, if one is configured. */
export async function oidcLabel() {
  return ((await send(`${SESSION}/methods`)) as { oidc: string | null }).oidc;
}

/** Returns why the user cannot call an operation now, or `undefined` if they can. The server checks again. */
export function whyNot(operation: Operation): string | undefined {
  const denied = whyDenied(operation);
  if (denied || ROUTES[operation][0] === "GET") return denied;
  if (!reachable.value) return "Unavailable while the node is unreachable";
  if (quorumLost.value) return "Unavailable without a quorum";
  return undefined;
}
