// The steps that follow a correct password: a one-time code, the setup of a second factor, and its recovery codes.
import { type PasswordProof, signIn } from "../../api/session";
import { CopyButton } from "../../ui/button";
import { CodeBlock, Dialog, openDialog } from "../../ui/dialog";
import { type Binding, TextField } from "../../ui/form";
import { lazy } from "../../ui/lazy";
import { Notice } from "../../ui/states";

const QrCode = lazy(() => import("../../ui/qr-code"));

/** A proof, and what else the server has asked for. The server keeps nothing, so each step repeats the earlier ones. */
export interface Pending {
  proof: PasswordProof;
  needsCode?: boolean;
  setup?: { secret: string; uri: string };
}

/** Sends the proof. Returns the next step, or nothing once the user is signed in. */
export async function advance(pending: Pending): Promise<Pending | undefined> {
  const reply = await signIn(pending.proof);
  if (reply.step === "code") return { ...pending, needsCode: true };
  if (reply.step === "totp") return { ...pending, setup: { secret: reply.totp_secret, uri: reply.totp_uri } };
  if (reply.recoveryCodes.length > 0) openDialog(<RecoveryCodes codes={reply.recoveryCodes} />);
  return undefined;
}

export function withCodes(pending: Pending, codes: { code: string; totp_code: string }): Pending {
  return { ...pending, proof: { ...pending.proof, ...codes, totp_secret: pending.setup?.secret } };
}

interface FieldsProps {
  pending: Pending;
  /** A code of the second factor that the user has. */
  code: Binding<string>;
  /** A code of the one that is being set up. */
  newCode: Binding<string>;
}

/** To replace a second factor, both codes must be valid at once, so both fields stay editable. */
export function SecondFactorFields({ pending: { needsCode, setup }, code, newCode }: FieldsProps) {
  return (
    <>
      {needsCode && (
        <TextField
          label={setup ? "Code of the old second factor" : "One-time code"}
          hint="The six digits from your authenticator app, or a recovery code."
          autocomplete="one-time-code"
          required
          focused
          {...code}
        />
      )}
      {setup && !needsCode && (
        <>
          <p>Scan this QR code with an authenticator app, or enter the secret there.</p>
          <div class="qr-code">
            <QrCode label="QR code of the secret" text={setup.uri} />
          </div>
          <CodeBlock label="Secret" text={setup.secret} />
        </>
      )}
      {setup && (
        <TextField
          label={needsCode ? "Code of the new second factor" : "One-time code"}
          hint="The six digits that the app shows now."
          autocomplete="one-time-code"
          required
          focused={!needsCode}
          {...newCode}
        />
      )}
    </>
  );
}

function RecoveryCodes({ codes }: { codes: string[] }) {
  return (
    <Dialog title="Save your recovery codes">
      <Notice tone="warn" action={<CopyButton text={codes.join("\n")} label="Copy the recovery codes" />}>
        Copy them now: they cannot be shown again.
      </Notice>
      <ul class="recovery-codes mono" aria-label="Recovery codes">
        {codes.map((code) => (
          <li key={code}>{code}</li>
        ))}
      </ul>
      <p>Your second factor is set up. If you lose the device, each of these codes replaces a one-time code once.</p>
    </Dialog>
  );
}
