// Signs in and out, and decides which operations the user can call.
import { ApiError, changes, exchange, replaceSession, send } from "./client";
import { whyDenied } from "./roles";
import { ROUTES } from "./routes.gen";
import { type Handover, quorumLost, reachable, session, sessionEnded } from "./state";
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

/** A password. The further fields answer the server's steps, or change the password or the second factor. */
export interface PasswordProof {
  user: string;
  password: string;
  code?: string;
  new_password?: string;
  set_up_totp?: boolean;
  totp_secret?: string;
  totp_code?: string;
}

/** The result of a correct proof: a session, or what else the server needs. */
export type Step =
  | { step: "done"; recoveryCodes: string[] }
  | { step: "code" }
  | { step: "totp"; totp_secret: string; totp_uri: string };

type SignInReply = Exclude<Step, { step: "done" }> | (Schema<"SessionView"> & { recovery_codes?: string[] });

export function signIn(proof: { token: string } | { code: string } | PasswordProof): Promise<Step> {
  const init = { method: "POST", headers: { "Content-Type": "application/json" }, body: JSON.stringify(proof) };
  return replaceSession(async (): Promise<Step> => {
    const reply = (await exchange(SESSION, init)) as SignInReply;
    if ("step" in reply) return reply;
    const { recovery_codes: recoveryCodes = [], ...view } = reply;
    session.value = view;
    sessionEnded.value = false;
    // The new session has a new handover code.
    changes.dispatchEvent(new Event("change"));
    return { step: "done", recoveryCodes };
  });
}

export async function signOut() {
  await send(SESSION, { method: "DELETE" });
  session.value = null;
  sessionEnded.value = false;
}

/** Returns the label of the OIDC provider, if there is one, and whether anyone can sign in with a password. */
export async function loadMethods(signal: AbortSignal) {
  return (await send(`${SESSION}/methods`, { signal })) as { oidc: string | null; password: boolean };
}

export async function loadHandover(signal: AbortSignal) {
  return (await send(`${SESSION}/handover`, { signal })) as Handover;
}

/** Returns why the user cannot call an operation now, or `undefined` if they can. The server checks again. */
export function whyNot(operation: Operation): string | undefined {
  const denied = whyDenied(operation);
  if (denied || ROUTES[operation][0] === "GET") return denied;
  if (!reachable.value) return "Unavailable while the node is unreachable";
  if (quorumLost.value) return "Unavailable without a quorum";
  return undefined;
}
