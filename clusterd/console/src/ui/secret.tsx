// Shows a token or key that the server returns only once.
import type { ComponentChildren } from "preact";
import { dateTime } from "../lib/format";
import { CodeBlock, Dialog } from "./dialog";
import { Notice } from "./states";

interface SecretProps {
  title: string;
  label: string;
  secret: string;
  expiresAt?: string | null;
  children?: ComponentChildren;
}

export function SecretDialog({ title, label, secret, expiresAt, children }: SecretProps) {
  return (
    <Dialog title={title}>
      <Notice tone="warn">
        Copy it now: it cannot be shown again.{expiresAt && ` It expires on ${dateTime(expiresAt)}.`}
      </Notice>
      <CodeBlock label={label} text={secret} />
      {children}
    </Dialog>
  );
}
