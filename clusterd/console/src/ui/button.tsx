// Buttons, which disable themselves with a reason if the user cannot call their operation.
import { Check, Copy, LoaderCircle, type LucideIcon } from "lucide-preact";
import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { whyNot } from "../api/session";
import type { Operation } from "../api/types";
import { toastError } from "./toast";

const COPIED_MS = 1500;

export interface ButtonProps {
  /** The operation that it leads to. The role and the quorum then decide whether it is enabled. */
  operation?: Operation;
  /** Why it is disabled, if it is. */
  disabled?: string | false;
  /** If it returns a promise, the button is busy meanwhile, and a rejection is shown as a toast. */
  onClick?: () => unknown;
  variant?: "primary" | "danger" | "ghost";
  icon?: LucideIcon;
  /** The accessible name. Required without children. */
  label?: string;
  small?: boolean;
  submit?: boolean;
  busy?: boolean;
  children?: ComponentChildren;
}

export function Button({ operation, disabled, onClick, variant, icon, label, children, ...props }: ButtonProps) {
  const [running, setRunning] = useState(false);
  const reason = (operation && whyNot(operation)) ?? (disabled || undefined);
  const busy = running || props.busy;
  const Icon = busy ? LoaderCircle : icon;

  const click = (event: Event) => {
    if (reason || busy) {
      event.preventDefault();
      return;
    }
    const result = onClick?.();
    if (!(result instanceof Promise)) return;
    setRunning(true);
    void result.catch(toastError).finally(() => setRunning(false));
  };

  // Unlike `disabled`, `aria-disabled` keeps the button focusable, so that keyboard users learn the reason too.
  return (
    <button
      type={props.submit ? "submit" : "button"}
      class={["button", variant, props.small && "small", !children && "icon"].filter(Boolean).join(" ")}
      aria-label={label}
      aria-disabled={reason ? true : undefined}
      title={reason ?? (children ? undefined : label)}
      onClick={click}
    >
      {Icon && <Icon class={busy ? "spin" : undefined} />}
      {children}
    </button>
  );
}

export function CopyButton({ text, label }: { text: string; label: string }) {
  const [copied, setCopied] = useState(false);
  const copy = async () => {
    await navigator.clipboard.writeText(text);
    setCopied(true);
    setTimeout(() => setCopied(false), COPIED_MS);
  };
  return <Button small variant="ghost" icon={copied ? Check : Copy} label={copied ? "Copied" : label} onClick={copy} />;
}
