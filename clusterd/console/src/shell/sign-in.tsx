// The sign-in page: a password, an OIDC provider, an access token, or the code of a link.
import { useEffect, useState } from "preact/hooks";
import { ApiError } from "../api/client";
import { useLoad } from "../api/query";
import { loadMethods, type PasswordProof, signIn } from "../api/session";
import { session, sessionEnded } from "../api/state";
import { href, navigate, queryParameter, route } from "../lib/router";
import { Button } from "../ui/button";
import { CodeBlock } from "../ui/dialog";
import { Advanced, TextField, useForm } from "../ui/form";
import { ErrorNotice, Notice } from "../ui/states";
import logo from "./logo.svg?no-inline";
import { advance, type Pending, SecondFactorFields, withCodes } from "./sign-in/second-factor";

const OIDC_ERRORS = new Map([
  ["denied", "The identity provider denied the sign-in."],
  ["no-role", "None of your groups has a role in this cluster. Ask an administrator for access."],
  [
    "too-many-groups",
    "You are in too many groups for the identity provider to send them. Ask an administrator to assign groups or app roles to this application.",
  ],
  ["expired", "The sign-in took too long, or began in another browser. Try again."],
  ["provider", "The identity provider could not be reached, or its reply was not valid. The node's log has details."],
  ["unavailable", "The cluster cannot create a session now. It may have lost its quorum."],
]);

const TOKEN_REFUSED =
  "This access token is incomplete, has expired or was revoked. Paste the whole token, which begins with BT1.";

/** A handover link is often opened just after a node has failed, while the others still elect a leader. */
const HANDOVER_ATTEMPTS = 20;
const HANDOVER_RETRY_MS = 1000;

/** The page that a link from another node leads to. It can only be a page of this console. */
function wantedPage(): string {
  const next = route.peek().query.get("next");
  return next?.startsWith("/") ? `#${next}` : href();
}

/** At any other address, the page that the user wanted appears by itself. */
function leave() {
  if (route.peek().segments[0] === "sign-in") navigate(wantedPage(), { replace: true });
}

const isTemporary = (error: unknown) => error instanceof ApiError && [0, 503, 504].includes(error.status);

async function signInWithLink(code: string) {
  // Even a failed attempt uses up the code of `clusterctl ui`.
  const attempts = route.peek().query.has("next") ? HANDOVER_ATTEMPTS : 1;
  for (let attempt = 1; ; attempt++) {
    try {
      await signIn({ code });
      break;
    } catch (error) {
      if (!isTemporary(error) || attempt === attempts) throw error;
      await new Promise((resolve) => setTimeout(resolve, HANDOVER_RETRY_MS));
    }
  }
  leave();
}

async function signInWithToken(token: string) {
  await signIn({ token }).catch((error: unknown) => {
    // The server's message is written for API clients.
    throw error instanceof ApiError && error.status === 401 ? new Error(TOKEN_REFUSED) : error;
  });
  leave();
}

type Way = "password" | "token" | "link";

export function SignIn() {
  const [busy, setBusy] = useState<Way>();
  const [error, setError] = useState<Error>();
  const [pending, setPending] = useState<Pending>();
  const methods = useLoad("methods", loadMethods);
  const code = route.value.query.get("code");
  const oidcError = route.value.query.get("error");

  const attempt = (way: Way, run: () => Promise<void>) => {
    setBusy(way);
    setError(undefined);
    void run()
      .catch((error: unknown) => setError(error as Error))
      .finally(() => setBusy(undefined));
  };
  const prove = (next: Pending) =>
    attempt("password", async () => {
      const more = await advance(next);
      if (more) setPending(more);
      else leave();
    });
  const restart = () => {
    setPending(undefined);
    setError(undefined);
  };

  useEffect(() => {
    document.title = "Sign in · Baton";
    const { query } = route.peek();
    if (session.peek() && !query.has("code") && !query.has("error")) leave();
  }, []);
  useEffect(() => {
    if (!code) return;
    // The code is a secret, so it must not stay in the address bar or the browser's history.
    const [, setCode] = queryParameter("code");
    setCode("");
    attempt("link", () => signInWithLink(code));
  }, [code]);

  const { password = false, oidc } = methods.data ?? {};
  const tokenForm = (
    <>
      <TokenForm
        action={password ? "Sign in with token" : "Sign in"}
        primary={!password && !oidc}
        busy={busy === "token"}
        onSubmit={(token) => attempt("token", () => signInWithToken(token))}
      />
      <CodeBlock label="Or get a one-time sign-in link" text="clusterctl ui" />
    </>
  );
  const choices = (methods.data ?? methods.error) && (
    <>
      {session.value && (
        <a class="button" href={wantedPage()}>
          Continue as {session.value.user}
        </a>
      )}
      {password && <PasswordForm busy={busy === "password"} onSubmit={(proof) => prove({ proof })} />}
      {password && oidc && <p class="divider">or</p>}
      {oidc && (
        <a class={password ? "button" : "button primary"} href="/v1/session/oidc">
          Sign in with {oidc}
        </a>
      )}
      {!password && oidc && <p class="divider">or</p>}
      {password ? <Advanced title="Use an access token">{tokenForm}</Advanced> : tokenForm}
    </>
  );
  const failure = error ?? methods.error;
  const isFirstTry = !failure && !busy && !pending;
  return (
    <main class="sign-in">
      <div class="card">
        <div class="sign-in-title">
          <img src={logo} alt="" width={44} height={44} />
          <div>
            <h1>Sign in to Baton</h1>
            <p class="muted">{pending ? `as ${pending.proof.user}` : location.host}</p>
          </div>
        </div>
        {failure && <ErrorNotice error={failure} />}
        {isFirstTry && oidcError && <Notice tone="bad">{OIDC_ERRORS.get(oidcError) ?? "The sign-in failed."}</Notice>}
        {isFirstTry && sessionEnded.value && (
          <Notice tone="warn">Your session has expired or was revoked. Sign in again to continue.</Notice>
        )}
        {busy === "link" && <Notice tone="info">Signing in…</Notice>}
        {pending && <StepForm pending={pending} busy={busy === "password"} onSubmit={prove} onBack={restart} />}
        {!pending && busy !== "link" && choices}
      </div>
    </main>
  );
}

const submitting = (run: () => void) => (event: Event) => {
  event.preventDefault();
  run();
};

interface FormProps<Value> {
  busy: boolean;
  onSubmit: (value: Value) => void;
}

function PasswordForm({ busy, onSubmit }: FormProps<PasswordProof>) {
  const { values, field } = useForm({ user: "", password: "" });
  return (
    <form class="stack" onSubmit={submitting(() => onSubmit({ ...values, user: values.user.trim() }))}>
      <TextField label="User" autocomplete="username" required focused {...field("user")} />
      <TextField label="Password" autocomplete="current-password" secret required {...field("password")} />
      <Button submit variant="primary" busy={busy}>
        Sign in
      </Button>
    </form>
  );
}

function StepForm({ pending, busy, onSubmit, onBack }: FormProps<Pending> & { pending: Pending; onBack: () => void }) {
  const { values, field } = useForm({ code: "", totp_code: "" });
  return (
    <form class="stack" onSubmit={submitting(() => onSubmit(withCodes(pending, values)))}>
      {pending.setup && <h2>Set up a second factor</h2>}
      <SecondFactorFields pending={pending} code={field("code")} newCode={field("totp_code")} />
      <Button submit variant="primary" busy={busy}>
        Verify
      </Button>
      <Button variant="ghost" onClick={onBack}>
        Back
      </Button>
    </form>
  );
}

function TokenForm({ action, primary, busy, onSubmit }: FormProps<string> & { action: string; primary: boolean }) {
  const [token, setToken] = useState("");
  return (
    <form class="stack" onSubmit={submitting(() => onSubmit(token.trim()))}>
      <TextField label="Access token" secret required placeholder="BT1.…" value={token} onChange={setToken} />
      <Button submit variant={primary ? "primary" : undefined} busy={busy}>
        {action}
      </Button>
    </form>
  );
}
