// The sign-in page: an access token, the code of a one-time link, or an OIDC provider.
import { useEffect, useState } from "preact/hooks";
import { ApiError } from "../api/client";
import { ONCE, useLoad } from "../api/query";
import { oidcLabel, signIn } from "../api/session";
import { session, sessionEnded } from "../api/state";
import { href, navigate, route } from "../lib/router";
import { Button } from "../ui/button";
import { CodeBlock } from "../ui/dialog";
import { TextField } from "../ui/form";
import { ErrorNotice, Notice } from "../ui/states";
import logo from "./logo.svg?no-inline";

const OIDC_ERRORS = new Map([
  ["denied", "The identity provider denied the sign-in."],
  ["no-role", "None of your groups has a role in this cluster. Ask an administrator for access."],
  ["expired", "The sign-in took too long, or began in another browser. Try again."],
  ["provider", "The identity provider could not be reached, or its reply was not valid. The node's log has details."],
  ["unavailable", "The cluster cannot create a session now. It may have lost its quorum."],
]);

const TOKEN_REFUSED =
  "This access token is incomplete, has expired or was revoked. Paste the whole token, which begins with BT1.";

/** At any other address, the page that the user wanted appears by itself. */
function leave() {
  if (route.peek().segments[0] === "sign-in") navigate(href(), { replace: true });
}

export function SignIn() {
  const [token, setToken] = useState("");
  const [busy, setBusy] = useState(false);
  const [error, setError] = useState<Error>();
  const provider = useLoad("oidc", oidcLabel, ONCE).data;
  const code = route.value.query.get("code");
  const oidcError = route.value.query.get("error");

  const attempt = (credential: Parameters<typeof signIn>[0]) => {
    setBusy(true);
    setError(undefined);
    void signIn(credential)
      .then(leave, (error: unknown) => {
        // The server's message is written for API clients.
        const refused = "token" in credential && error instanceof ApiError && error.status === 401;
        setError(refused ? new Error(TOKEN_REFUSED) : (error as Error));
      })
      .finally(() => setBusy(false));
  };

  useEffect(() => {
    document.title = "Sign in · Baton";
    if (session.peek() && !route.peek().query.size) leave();
  }, []);
  useEffect(() => {
    if (!code) return;
    // The code is a secret, so it must not stay in the browser's history.
    navigate(href("sign-in"), { replace: true });
    attempt({ code });
  }, [code]);

  return (
    <main class="sign-in">
      <form
        class="card"
        onSubmit={(event) => {
          event.preventDefault();
          attempt({ token: token.trim() });
        }}
      >
        <img src={logo} alt="" width={44} height={44} />
        <div>
          <h1>Sign in to Baton</h1>
          <p class="muted">{location.host}</p>
        </div>
        {error && <ErrorNotice error={error} />}
        {!error && oidcError && <Notice tone="bad">{OIDC_ERRORS.get(oidcError) ?? "The sign-in failed."}</Notice>}
        {!error && sessionEnded.value && (
          <Notice tone="warn">Your session has expired or was revoked. Sign in again to continue.</Notice>
        )}
        {session.value && !busy && (
          <a class="button" href={href()}>
            Continue as {session.value.user}
          </a>
        )}
        {provider && (
          <>
            <a class="button primary" href="/v1/session/oidc">
              Sign in with {provider}
            </a>
            <p class="divider">or</p>
          </>
        )}
        <TextField label="Access token" secret required placeholder="BT1.…" value={token} onChange={setToken} />
        <Button submit variant={provider ? undefined : "primary"} busy={busy}>
          Sign in
        </Button>
        <CodeBlock label="Or get a one-time sign-in link" text="clusterctl ui" />
      </form>
    </main>
  );
}
