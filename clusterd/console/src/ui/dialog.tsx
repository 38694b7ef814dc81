// Modal dialogs. A form dialog shows the equivalent clusterctl command and the server's refusal.
import { signal } from "@preact/signals";
import { X } from "lucide-preact";
import { type ComponentChildren, Fragment, type VNode } from "preact";
import { useId, useLayoutEffect, useRef, useState } from "preact/hooks";
import type { Operation } from "../api/types";
import { Button, CopyButton } from "./button";
import { ErrorNotice, Notice } from "./states";
import { toastError } from "./toast";

const current = signal<{ content: VNode; key: number } | undefined>(undefined);
let opened = 0;

/** Shows a `Dialog` or `FormDialog`, in place of the one that is open. */
export function openDialog(content: VNode) {
  current.value = { content, key: ++opened };
}

export function closeDialog() {
  current.value = undefined;
}

addEventListener("hashchange", closeDialog);

export function DialogHost() {
  return current.value ? <Fragment key={current.value.key}>{current.value.content}</Fragment> : null;
}

interface DialogProps {
  title: string;
  wide?: boolean;
  children?: ComponentChildren;
}

function Frame({ title, wide, children }: DialogProps) {
  const dialog = useRef<HTMLDialogElement>(null);
  const titleId = useId();
  useLayoutEffect(() => {
    const element = dialog.current;
    element?.showModal();
    element?.querySelector<HTMLElement>(".dialog-body :is(input, select, textarea):enabled, footer button")?.focus();
    // Closing returns the focus to the button that opened the dialog.
    return () => element?.close();
  }, []);
  return (
    <dialog ref={dialog} class={wide ? "dialog wide" : "dialog"} aria-labelledby={titleId} onCancel={closeDialog}>
      <header>
        <h2 id={titleId}>{title}</h2>
        <Button small variant="ghost" icon={X} label="Close dialog" onClick={closeDialog} />
      </header>
      {children}
    </dialog>
  );
}

/** A dialog that only shows something. */
export function Dialog({ children, ...frame }: DialogProps) {
  return (
    <Frame {...frame}>
      <div class="dialog-body">{children}</div>
      <footer>
        <Button onClick={closeDialog}>Close</Button>
      </footer>
    </Frame>
  );
}

interface FormDialogProps extends DialogProps {
  /** Unset if every role can submit it. */
  operation?: Operation;
  /** The equivalent command, from `clusterctl()`. Unset if there is none. */
  command?: string;
  /** The text of the submit button. */
  action: string;
  danger?: boolean;
  /** Choices beside the buttons, which stay in view while the form scrolls. */
  options?: ComponentChildren;
  /** A consequence that the user may not intend. It stays in view too. */
  warning?: string | false;
  /** Why the form cannot be submitted, if it cannot. */
  disabled?: string | false;
  /** The dialog closes when this resolves, unless it has opened another one. A rejection is shown in the dialog. */
  onSubmit: () => Promise<unknown>;
}

export function FormDialog({
  title,
  wide,
  command,
  action,
  danger,
  options,
  warning,
  onSubmit,
  children,
  ...props
}: FormDialogProps) {
  const [busy, setBusy] = useState(false);
  const [error, setError] = useState<Error>();

  const submit = async () => {
    const self = current.peek();
    setBusy(true);
    setError(undefined);
    try {
      await onSubmit();
      if (current.peek() === self) closeDialog();
    } catch (error) {
      if (current.peek() === self) setError(error as Error);
      else toastError(error);
    }
    setBusy(false);
  };

  return (
    <Frame title={title} wide={wide}>
      <form
        onSubmit={(event) => {
          event.preventDefault();
          void submit();
        }}
      >
        <div class="dialog-body">{children}</div>
        <div class="dialog-result">
          {warning && <Notice tone="warn">{warning}</Notice>}
          {error && <ErrorNotice error={error} />}
          {command && <CodeBlock label="Equivalent command" text={command} />}
        </div>
        <footer>
          {options && <div class="dialog-options">{options}</div>}
          <Button onClick={closeDialog}>Cancel</Button>
          <Button submit variant={danger ? "danger" : "primary"} busy={busy} {...props}>
            {action}
          </Button>
        </footer>
      </form>
    </Frame>
  );
}

/** A command or secret, with a button that copies it. Its flags are not broken at their hyphens. */
export function CodeBlock({ label, text }: { label: string; text: string }) {
  return (
    <figure class="code-block" aria-label={label}>
      <figcaption>{label}</figcaption>
      <div>
        <code tabIndex={0}>
          {text.split(/(?<= )(--[\w-]+)/).map((part, index) => (index % 2 ? <span key={index}>{part}</span> : part))}
        </code>
        <CopyButton text={text} label="Copy" />
      </div>
    </figure>
  );
}
